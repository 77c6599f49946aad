//! Handles one invocation of the CNI plugin.

use crate::configuration::{NEWEST, VERSIONS};
use crate::{Error, Stdio, call::Call, configuration::Configuration, stream};
use alloc::format;
use alloc::string::String;
use serde::Serialize;

/// Runs the plugin and returns its exit status. `program` is `argv[0]`, and `variables` yields `NAME=value` entries.
pub fn run<'a>(program: &[u8], variables: impl Iterator<Item = &'a [u8]>, streams: Stdio<'_>) -> u8 {
    let mut call = Call::new(variables);
    if call.variable("CNI_COMMAND").is_empty() {
        streams.print_diagnostic(&about(program));
        return 0;
    }
    let mut version = String::from(NEWEST);
    match execute(&mut call, &mut version, streams) {
        Ok(success) => u8::from(!success),
        Err(error) => {
            let text = error.json(call.variable("CNI_COMMAND"), &version);
            streams.print(format!("{text}\n").as_bytes());
            1
        }
    }
}

/// Executes the request and returns whether it succeeded and its response was printed. Stores the configuration's CNI
/// version in `version` for error reporting.
fn execute(call: &mut Call, version: &mut String, streams: Stdio<'_>) -> Result<bool, Error> {
    let is_version = call.variable("CNI_COMMAND") == b"VERSION";
    let text = call.read_configuration(streams)?;
    let configuration =
        if is_version && text.trim_ascii().is_empty() { Configuration::default() } else { Configuration::read(text)? };
    version.clear();
    version.push_str(configuration.version());
    if is_version {
        return Ok(streams.print(versions(version).as_bytes()));
    }
    match stream::send_request(configuration.socket(), call.request()) {
        Ok((response, mut received)) => {
            received.truncate(response.body.end);
            received.push(b'\n');
            let printed = response.body.is_empty() || streams.print(&received[response.body.start..]);
            Ok(response.success && printed)
        }
        Err(error) if error.is_connection_error() && can_defer_delete(call) => {
            let container = String::from_utf8_lossy(call.variable("CNI_CONTAINERID"));
            let line =
                format!("trunkline-cni: deferred the cleanup of {container} until the daemon is running: {error}");
            streams.print_diagnostic(&(line.replace(char::is_control, " ") + "\n"));
            Ok(true)
        }
        Err(error) => Err(error),
    }
}

/// Returns whether this is a DEL that can succeed without the daemon, because the namespace no longer exists.
///
/// The daemon releases such endpoints when it restarts. While the namespace exists, its address is still in use, so the
/// container runtime must retry.
fn can_defer_delete(call: &Call) -> bool {
    let netns = call.variable("CNI_NETNS");
    let named = ["CNI_CONTAINERID", "CNI_IFNAME"].iter().all(|name| !call.variable(name).is_empty());
    named && call.variable("CNI_COMMAND") == b"DEL" && (netns.is_empty() || !stream::is_namespace(netns))
}

/// Builds the response to VERSION.
fn versions(version: &str) -> String {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct VersionResponse<'a> {
        cni_version: &'a str,
        supported_versions: [&'static str; VERSIONS.len()],
    }
    let response = VersionResponse { cni_version: version, supported_versions: VERSIONS };
    // Serializing strings cannot fail.
    serde_json::to_string(&response).unwrap_or_default() + "\n"
}

/// Returns the description printed when the plugin is run without `CNI_COMMAND`.
fn about(program: &[u8]) -> String {
    let name = program.rsplit(|byte| *byte == b'/').next().filter(|name| !name.is_empty());
    format!(
        "{} {}: CNI plugin for Trunkline; supported CNI versions: {}\n",
        String::from_utf8_lossy(name.unwrap_or(b"trunkline-cni")),
        env!("CARGO_PKG_VERSION"),
        VERSIONS.join(", ")
    )
}
