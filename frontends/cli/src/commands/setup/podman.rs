//! Manages the network of root's Podman through its command, which works even if its API is masked.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use model::ErrorCode;
use model::view::NetworkView;
use serde::Deserialize;

use super::runtime::{self, Presence, Runtime, RuntimeNetwork};
use super::{image, service};
use crate::error::Error;

/// The first version that supports netavark plugins.
const MIN_VERSION: (u32, u32) = (4, 6);

#[derive(Deserialize)]
struct Network {
    id: String,
    name: String,
    driver: String,
    options: Option<BTreeMap<String, String>>,
}

pub(super) fn find() -> Presence {
    if !runtime::is_on_path("podman") {
        return Presence::Absent;
    }
    match obstacle() {
        Ok(None) => Presence::Usable(Runtime::Podman),
        Ok(Some(message)) => Presence::Unusable(message),
        Err(error) => Presence::Unusable(error.to_string()),
    }
}

/// Describes why this Podman cannot use network plugins, if that is so.
fn obstacle() -> Result<Option<String>, Error> {
    let version = podman(&["--version"])?;
    if parse_version(&version).is_some_and(|version| version < MIN_VERSION) {
        let (major, minor) = MIN_VERSION;
        return Ok(Some(format!(
            "{version} does not support network plugins; hint: upgrade to {major}.{minor} or later"
        )));
    }

    let backend = podman(&["info", "--format", "{{.Host.NetworkBackend}}"])?;
    if backend != "netavark" {
        return Ok(Some(format!(
            "Podman uses the {backend} network backend, which does not support network plugins; hint: set \
             network_backend to netavark in containers.conf"
        )));
    }
    Ok(None)
}

/// Parses the major and minor version from a line such as `podman version 5.4.2`.
fn parse_version(line: &str) -> Option<(u32, u32)> {
    let mut numbers = line.rsplit(' ').next()?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

pub(super) fn networks() -> Result<Vec<RuntimeNetwork>, Error> {
    let listing = podman(&["network", "ls", "--format", "json"])?;
    let listed: Vec<Network> = serde_json::from_str(&listing).map_err(|error| {
        super::failure(ErrorCode::RuntimeUnavailable, format!("failed to parse Podman's networks: {error}"))
    })?;

    let mut networks = Vec::new();
    for Network { id, name, driver, options } in listed {
        // Podman checks static addresses only for its own IPAM driver.
        let subnets = Vec::new();
        networks.push(RuntimeNetwork { id, name, driver, options: options.unwrap_or_default(), subnets });
    }
    Ok(networks)
}

/// Creates the network `name`, which refers to `network`.
pub(super) fn create_network(name: &str, network: &NetworkView) -> Result<(), Error> {
    // The daemon's unit has not started the socket if Podman was installed later. `check` reports if it stays off.
    let _ = kernel::child::output(Command::new("systemctl").args(["start", "podman.socket"]), &[], TIMEOUT);

    let driver = format!("trunkline-{}", network.driver);
    let option = format!("network={}", network.name);
    match podman(&["network", "create", "--driver", &driver, "--opt", &option, name]) {
        Ok(_) => Ok(()),
        Err(error) if error.to_string().contains("unsupported driver") => {
            let message = format!("{error}; hint: run `trunkline install --podman`");
            Err(super::failure(ErrorCode::RuntimeUnavailable, message))
        }
        Err(error) => Err(error),
    }
}

pub(super) fn remove_network(name: &str) -> Result<(), Error> {
    podman(&["network", "rm", name]).map(drop)
}

/// Imports the test image from `archive`, starts the container `name` from it, and returns its process ID.
pub(super) fn start_service(name: &str, network: &str, archive: &[u8]) -> Result<u32, Error> {
    podman_with_input(&["import", "--quiet", "-", image::NAME], archive)?;
    let network = format!("--network={network}:web_port={}", service::PORT);
    let run = ["run", "--detach", "--replace", "--stop-timeout=0", "--pull=never"];
    podman(&[run, ["--name", name, &network, image::NAME, image::PROGRAM]].concat())?;

    let pid = podman(&["container", "inspect", "--format", "{{.State.Pid}}", name])?;
    pid.parse()
        .map_err(|_| super::failure(ErrorCode::RuntimeUnavailable, format!("Podman reports the process ID {pid:?}")))
}

/// Removes the container `name` and the test image, if they exist.
pub(super) fn remove_service(name: &str) -> Result<(), Error> {
    podman(&["rm", "--force", "--ignore", name])?;
    podman(&["rmi", "--ignore", image::NAME]).map(drop)
}

/// How long Podman may take. Its first command after a boot refreshes the state of all containers.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs Podman, and returns its output.
fn podman(arguments: &[&str]) -> Result<String, Error> {
    podman_with_input(arguments, &[])
}

fn podman_with_input(arguments: &[&str], input: &[u8]) -> Result<String, Error> {
    let reason = match kernel::child::output(Command::new("podman").args(arguments), input, TIMEOUT) {
        Ok(output) if output.status.success() => return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().trim_start_matches("Error: ").to_owned(),
        Err(error) => error.to_string(),
    };
    Err(super::failure(ErrorCode::RuntimeUnavailable, format!("podman {} failed: {reason}", arguments.join(" "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_as_numbers() {
        assert!(parse_version("podman version 4.3.1").unwrap() < MIN_VERSION);
        assert!(parse_version("podman version 4.10.0-dev").unwrap() > MIN_VERSION);
        assert_eq!(parse_version("podman"), None);
    }
}
