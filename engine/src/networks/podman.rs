//! Reads Podman's network definitions and the state of its containers.
//!
//! Podman does not notify plugins when it removes a network, but it does delete the definition file. While that file
//! exists, a stopped container may still need the network.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use model::{ErrorCode, Ipv6Sysctl, Ipv6Sysctls, LinkName, Name};
use serde::{Deserialize, Serialize};

use crate::Error;

/// Podman's default `network_config_dir`; see containers.conf(5).
const NETWORK_CONFIG_DIR: &str = "/etc/containers/networks";
const STORAGE_CONFIG: &str = "/etc/containers/storage.conf";
const DEFAULT_STORAGE_ROOT: &str = "/var/lib/containers/storage";
/// The size of the largest file that is read. Definitions have about 500 bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The fields of a Podman network file that identify the corresponding Trunkline network.
#[derive(Deserialize)]
struct Definition {
    name: String,
    driver: String,
    #[serde(default)]
    options: Option<BTreeMap<String, String>>,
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
    let mut networks = BTreeMap::new();
    let Some(entries) = unless_missing(fs::read_dir(directory))? else { return Ok(networks) };
    for entry in entries {
        let path = entry?.path();
        let contents = unless_missing(read_json(&path))?;
        let Some(text) = contents.flatten() else { continue };
        let Ok(Definition { name, driver, options }) = serde_json::from_slice(&text) else { continue };
        if !driver.starts_with("trunkline-") {
            continue;
        }

        // The `network` option selects an existing Trunkline network. Without it, both have the same name.
        let joined = options.unwrap_or_default().remove("network");
        networks.insert(joined.unwrap_or_else(|| name.clone()), name);
    }
    Ok(networks)
}

/// Reads a regular `*.json` file. Opening a FIFO would block, and a device might never end.
fn read_json(path: &Path) -> io::Result<Option<Vec<u8>>> {
    if path.extension().is_none_or(|extension| extension != "json") {
        return Ok(None);
    }

    let metadata = path.metadata()?;
    if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
        return Ok(None);
    }
    fs::read(path).map(Some)
}

/// Returns `None` if the file does not exist.
fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        // Without root, the engine cannot serve Podman's networks either.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(None),
        result => result.map(Some),
    }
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
    /// it is already running in `namespace`.
    pub(crate) fn before(id: &Name, namespace: &Path) -> Option<Self> {
        let path = oci_config(id)?;
        let Ok(Some(bytes)) = read_json(&path) else { return None };
        let config = String::from_utf8(bytes).ok()?;
        let metadata = path.metadata().ok()?;
        let modified = metadata.modified().ok()?;
        let namespace_path = namespace.to_str()?;
        if config.contains(namespace_path) {
            return None;
        }
        Some(Self { path, modified, failed_namespace: namespace.into() })
    }

    /// Returns whether the container still exists, is stopped and has not started since.
    pub(crate) fn is_latest(&self) -> bool {
        let modified = self.path.metadata().and_then(|metadata| metadata.modified());
        modified.is_ok_and(|modified| modified == self.modified) && !self.failed_namespace.exists()
    }
}

/// Returns whether root's Podman container `id` has `CAP_NET_ADMIN`, or `None` if Podman has yet to start it.
pub fn podman_has_net_admin(id: &Name) -> Option<bool> {
    let bytes = read_json(&oci_config(id)?).ok()??;
    let config: serde_json::Value = serde_json::from_slice(&bytes).ok()?;
    let bounding = config["process"]["capabilities"]["bounding"].as_array();
    Some(bounding.is_some_and(|capabilities| capabilities.iter().any(|name| name == "CAP_NET_ADMIN")))
}

/// Returns the IPv6 sysctls that root's Podman container `id` has configured for its interface `link`, if it has run.
pub(crate) fn link_sysctls(id: &Name, link: &LinkName) -> Option<Ipv6Sysctls> {
    let bytes = read_json(&oci_config(id)?).ok()??;
    let config: serde_json::Value = serde_json::from_slice(&bytes).ok()?;

    let mut sysctls = Ipv6Sysctls::new();
    for sysctl in Ipv6Sysctl::ALL {
        let text = config["linux"]["sysctl"][format!("net.ipv6.conf.{link}.{}", sysctl.key())].as_str();
        if let Some(value) = text.and_then(|text| text.parse().ok()) {
            sysctls.insert(sysctl, value);
        }
    }
    Some(sysctls)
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
