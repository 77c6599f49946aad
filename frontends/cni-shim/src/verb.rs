//! Handles one invocation of the CNI plugin.

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{env, fs, io};

use serde_json::json;

use crate::Error;
use crate::call::Call;
use crate::configuration::{Configuration, VERSIONS};
use crate::daemon::{self, Reply};
use crate::delegate::IpamPlugin;

/// Runs the plugin with the environment and standard streams of this process, and returns its exit status.
pub fn run() -> ExitCode {
    let mut call = Call::new(env::vars_os());
    if call.command().is_empty() {
        print_diagnostic(&about());
        return ExitCode::SUCCESS;
    }

    let mut configuration = Configuration::default();
    let reply = match read_configuration(&mut call) {
        Ok(parsed) => {
            configuration = parsed;
            dispatch(&call, &configuration)
        }
        Err(error) => Err(error),
    };
    let Reply { success, mut text } = reply.unwrap_or_else(|error| Reply {
        success: false,
        text: error.json(call.command(), configuration.version()).into_bytes(),
    });

    if !text.is_empty() {
        text.push(b'\n');
    }
    let is_printed = io::stdout().write_all(&text).is_ok();
    if success && is_printed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn read_configuration(call: &mut Call) -> Result<Configuration, Error> {
    call.read_configuration(io::stdin())?;
    if call.command() == "VERSION" && call.configuration.trim_ascii().is_empty() {
        return Ok(Configuration::default());
    }
    Configuration::read(&call.configuration)
}

/// Answers VERSION, or passes the request to the daemon and any third-party IPAM plugin.
fn dispatch(call: &Call, configuration: &Configuration) -> Result<Reply, Error> {
    if call.command() == "VERSION" {
        let versions = json!({ "cniVersion": configuration.version(), "supportedVersions": VERSIONS });
        return Ok(Reply { success: true, text: versions.to_string().into_bytes() });
    }
    let Some(name) = configuration.ipam_plugin() else { return forward(call, configuration) };
    if call.command() == "ADD" {
        return add_delegated(call, configuration, &IpamPlugin::find(name, call)?);
    }

    // The daemon goes first, so that an address is released only after its interface is gone.
    let reply = forward(call, configuration)?;
    if reply.success {
        IpamPlugin::find(name, call)?.call(call.command())?;
    }
    Ok(reply)
}

/// Sends the request to the daemon.
fn forward(call: &Call, configuration: &Configuration) -> Result<Reply, Error> {
    match daemon::send(configuration.socket(), &call.request()) {
        Err(error) if error.is_connection_error() && can_defer_delete(call) => {
            let container = call.variable("CNI_CONTAINERID").display();
            warn(&format!("deferred the cleanup of {container} until the daemon is running: {error}"));
            Ok(Reply { success: true, text: Vec::new() })
        }
        reply => reply,
    }
}

/// Gets addresses from `plugin` and has the daemon attach the container with them. Releases them if that fails.
fn add_delegated(call: &Call, configuration: &Configuration, plugin: &IpamPlugin<'_>) -> Result<Reply, Error> {
    let admitted = forward(&call.with_ipam_result(b""), configuration)?;
    if !admitted.success {
        return Ok(admitted);
    }

    let reply = match plugin.call("ADD") {
        Ok(result) if result.is_empty() => forward(&call.with_ipam_result(b"{}"), configuration),
        Ok(result) => forward(&call.with_ipam_result(&result), configuration),
        Err(error) => Err(error),
    };

    // Without a response, the interface may exist. The container runtime's DEL removes it before its addresses.
    let may_be_attached = matches!(reply, Ok(Reply { success: true, .. }) | Err(Error::ConnectionLost { .. }));
    if !may_be_attached && let Err(error) = plugin.call("DEL") {
        warn(&format!("failed to release the addresses of a failed ADD: {error}"));
    }
    reply
}

/// Returns whether this is a DEL that can succeed without the daemon, because the namespace no longer exists.
///
/// The daemon releases such endpoints when it restarts. While the namespace exists, its address is still in use, so the
/// container runtime must retry.
fn can_defer_delete(call: &Call) -> bool {
    let is_named = ["CNI_CONTAINERID", "CNI_IFNAME"].iter().all(|name| !call.variable(name).is_empty());
    is_named && call.command() == "DEL" && !is_namespace(call.variable("CNI_NETNS").as_ref())
}

/// Returns whether `path` refers to a namespace, rather than to a regular file left behind after an unmount.
fn is_namespace(path: &Path) -> bool {
    let Ok(file) = fs::metadata(path) else { return false };
    // Without /proc there is no way to check, so assume that the namespace exists.
    let Ok(nsfs) = fs::metadata("/proc/self/ns/net") else { return true };
    file.dev() == nsfs.dev()
}

/// Returns the description printed when the plugin is run without `CNI_COMMAND`.
fn about() -> String {
    let program = PathBuf::from(env::args_os().next().unwrap_or_default());
    format!(
        "{} {}: CNI plugin for Trunkline; supported CNI versions: {}",
        program.file_name().unwrap_or("trunkline-cni".as_ref()).display(),
        env!("CARGO_PKG_VERSION"),
        VERSIONS.join(", ")
    )
}

fn warn(message: &str) {
    print_diagnostic(&format!("trunkline-cni: {}", message.replace(char::is_control, " ")));
}

/// Writes a line to standard error. Unlike `eprintln!`, it does not panic if that is a closed pipe.
fn print_diagnostic(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}
