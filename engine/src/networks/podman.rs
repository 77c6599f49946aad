//! Reads Podman's network definitions and the state of its containers.
//!
//! Podman does not notify plugins when it removes a network, but it does delete the definition file. While that file
//! exists, a stopped container may still need the network.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use model::dns::PODMAN_NAMESPACES;
use model::{Container, ErrorCode, Ipv6Sysctl, Ipv6Sysctls, LinkName, Name, Runtime};
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::interfaces::podman_files::{self, NETWORK_CONFIG_DIR, read_json};

const STORAGE_CONFIG: &str = "/etc/containers/storage.conf";
const DEFAULT_STORAGE_ROOT: &str = "/var/lib/containers/storage";
const DEFAULT_RUN_ROOT: &str = "/run/containers/storage";
/// How long a change counts as being in progress, because Podman writes its files before it lists the container.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The time in which Podman attaches a container with a user namespace, after it has written the configuration.
const CREATION_TIME: Duration = Duration::from_secs(10);
/// The programs that hold a pod's namespaces.
const INFRA_PROGRAMS: [&str; 2] = ["/catatonit", "/pause"];

/// The fields of a Podman network file that concern the corresponding Trunkline network.
#[derive(Deserialize)]
struct Definition {
    name: String,
    driver: String,
    #[serde(default)]
    options: Option<BTreeMap<String, String>>,
    #[serde(default)]
    network_dns_servers: Option<Vec<IpAddr>>,
}

impl Definition {
    /// Returns the name of the Trunkline network. The `network` option selects an existing one, and without it both
    /// have the same name.
    fn trunkline_name(&self) -> &str {
        self.options.as_ref().and_then(|options| options.get("network")).unwrap_or(&self.name)
    }
}

/// Maps Trunkline network names to the Podman networks that use them.
///
/// Fails if a file cannot be read, because the network that it defines must not be mistaken for an unused one.
pub(crate) fn networks() -> Result<BTreeMap<String, String>, Error> {
    networks_in(Path::new(NETWORK_CONFIG_DIR)).map_err(|error| {
        Error::Invalid(ErrorCode::IoError, format!("failed to read Podman's networks in {NETWORK_CONFIG_DIR}: {error}"))
    })
}

fn networks_in(directory: &Path) -> io::Result<BTreeMap<String, String>> {
    let all = definitions_in(directory)?;
    Ok(all.iter().map(|definition| (definition.trunkline_name().to_owned(), definition.name.clone())).collect())
}

/// Returns the DNS servers in Podman's definitions of the Trunkline network `network`, each with the definition's name.
pub(crate) fn added_dns_servers(network: &str) -> Vec<(String, IpAddr)> {
    let mut added = Vec::new();
    for definition in definitions_in(Path::new(NETWORK_CONFIG_DIR)).unwrap_or_default() {
        if definition.trunkline_name() == network {
            let servers = definition.network_dns_servers.iter().flatten();
            added.extend(servers.map(|server| (definition.name.clone(), *server)));
        }
    }
    added
}

/// Reads the definitions of the networks that have one of Trunkline's drivers.
fn definitions_in(directory: &Path) -> io::Result<Vec<Definition>> {
    let files = podman_files::read_all(directory)?;
    let all = files.iter().filter_map(|text| serde_json::from_slice::<Definition>(text).ok());
    Ok(all.filter(|definition| definition.driver.starts_with("trunkline-")).collect())
}

/// A container's OCI configuration, which Podman writes whenever the container starts, after attaching it, and deletes
/// with the container (`saveSpec` in libpod).
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LastRun {
    path: PathBuf,
    modified: SystemTime,
    /// The namespace that could not be attached. Podman deletes it unless the container is running.
    failed_namespace: PathBuf,
}

impl LastRun {
    /// Finds the run of container `id` that preceded the one in `namespace`. Returns `None` if it has never run, or if
    /// it was already running in `namespace` when the attach `began`.
    pub(crate) fn before(id: &Name, namespace: &Path, began: SystemTime) -> Option<Self> {
        let path = oci_config(id)?;
        let config = parse_config(&path)?;
        let modified = path.metadata().ok()?.modified().ok()?;

        let network = config["linux"]["namespaces"].as_array()?.iter().find(|entry| entry["type"] == "network")?;
        let is_running = match network["path"].as_str() {
            Some(configured) => Path::new(configured) == namespace,
            // With `--userns`, Podman writes the configuration first, and the OCI runtime creates the namespace.
            None => modified + CREATION_TIME < began,
        };
        (!is_running).then(|| Self { path, modified, failed_namespace: namespace.into() })
    }

    /// Returns whether the container still exists, is stopped and has not started since.
    pub(crate) fn is_latest(&self) -> bool {
        let modified = self.path.metadata().and_then(|metadata| metadata.modified());
        modified.is_ok_and(|modified| modified == self.modified) && !self.failed_namespace.exists()
    }
}

/// Returns whether root's Podman container `id` has `CAP_NET_ADMIN`, or `None` if Podman has yet to start it.
pub fn podman_has_net_admin(id: &Name) -> Option<bool> {
    let config = parse_config(&oci_config(id)?)?;
    let bounding = config["process"]["capabilities"]["bounding"].as_array();
    Some(bounding.is_some_and(|capabilities| capabilities.iter().any(|name| name == "CAP_NET_ADMIN")))
}

/// Notices that root's Podman creates, starts, renames or removes a container, without starting its service.
#[derive(Debug, Default)]
pub struct PodmanFiles {
    /// The files' latest times of modification, and when those were first seen.
    latest: Option<(Vec<SystemTime>, Instant)>,
}

impl PodmanFiles {
    /// Returns whether the files have changed just now, or since the previous call.
    pub fn are_changing(&mut self) -> bool {
        // Podman's configuration can move its two roots, but not the namespaces.
        let roots = [storage_root(), DEFAULT_RUN_ROOT.into()].into_iter().flat_map(fs::read_dir).flatten().flatten();
        let of_containers = roots.filter(|entry| entry.file_name().to_string_lossy().ends_with("-containers"));
        let directories = of_containers.map(|entry| entry.path()).chain([PODMAN_NAMESPACES.into()]);
        let modified = Vec::from_iter(directories.filter_map(|path| path.metadata().ok()?.modified().ok()));

        self.latest.take_if(|(seen, _)| *seen != modified);
        let (_, since) = self.latest.get_or_insert_with(|| (modified, Instant::now()));
        since.elapsed() < SETTLE_TIME
    }
}

/// Returns the IPv6 sysctls that root's Podman container `id` has configured for its interface `link`, if it has run.
pub(crate) fn link_sysctls(id: &Name, link: &LinkName) -> Option<Ipv6Sysctls> {
    let config = parse_config(&oci_config(id)?)?;

    let mut sysctls = Ipv6Sysctls::new();
    for sysctl in Ipv6Sysctl::ALL {
        let text = config["linux"]["sysctl"][format!("net.ipv6.conf.{link}.{}", sysctl.key())].as_str();
        if let Some(value) = text.and_then(|text| text.parse().ok()) {
            sysctls.insert(sysctl, value);
        }
    }
    Some(sysctls)
}

/// Returns the advice to apply a command of `runtime`, such as `logs`, to a container on this host. `fallback` is used
/// if the container has no name.
pub fn runtime_instruction(runtime: Runtime, verb: &str, container: &Container, fallback: &str) -> String {
    let name = container.name.as_ref().map_or(fallback, Name::as_str);
    // Podman gives plugins the name of a pod in place of that of its infra container.
    let is_pod = runtime == Runtime::Podman && !container.rootless && container.id.as_ref().is_some_and(is_infra);
    let object = if is_pod { " pod" } else { "" };
    container.instruction(&format!("{runtime}{object} {verb} {name}"))
}

fn is_infra(id: &Name) -> bool {
    let Some(config) = oci_config(id).and_then(|path| parse_config(&path)) else { return false };
    INFRA_PROGRAMS.iter().any(|program| config["process"]["args"][0] == *program)
}

fn parse_config(path: &Path) -> Option<serde_json::Value> {
    serde_json::from_slice(&read_json(path).ok()??).ok()
}

fn oci_config(id: &Name) -> Option<PathBuf> {
    // Each storage driver has its own directory, such as `overlay-containers`.
    let drivers = fs::read_dir(storage_root()).ok()?.flatten();
    drivers.map(|driver| driver.path().join(id.as_str()).join("userdata/config.json")).find(|path| path.exists())
}

/// Returns the directory in which Podman keeps containers; see containers-storage.conf(5).
fn storage_root() -> PathBuf {
    let config = fs::read_to_string(STORAGE_CONFIG).unwrap_or_default();
    let setting = config.lines().find_map(parse_graphroot);
    setting.filter(|root| !root.is_empty()).unwrap_or(DEFAULT_STORAGE_ROOT).into()
}

/// Returns the quoted value of a `graphroot = "..."` line.
fn parse_graphroot(line: &str) -> Option<&str> {
    let assignment = line.trim_start().strip_prefix("graphroot")?;
    assignment.split(['"', '\'']).nth(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_json_files_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        for (file, name) in [("lan.json", "lan"), ("old.json.bak", "old")] {
            std::fs::write(at(file), format!(r#"{{"name": "{name}", "driver": "trunkline-macvlan"}}"#)).unwrap();
        }
        assert!(std::process::Command::new("mkfifo").arg(at("fifo.json")).status().unwrap().success());
        std::os::unix::fs::symlink("/dev/zero", at("device.json")).unwrap();
        assert_eq!(Vec::from_iter(networks_in(directory.path()).unwrap().into_keys()), ["lan"]);
    }

    #[test]
    fn unreadable_definition_is_not_a_missing_one() {
        let directory = tempfile::tempdir().unwrap();
        assert!(networks_in(&directory.path().join("absent")).unwrap().is_empty());
        std::os::unix::fs::symlink("lan.json", directory.path().join("lan.json")).unwrap();
        networks_in(directory.path()).unwrap_err();
    }
}
