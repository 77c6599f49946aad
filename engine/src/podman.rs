//! Reads Podman's network definitions.
//!
//! Podman does not notify plugins when it removes a network, but it does delete the definition file. While that file
//! exists, a stopped container may still need the network.

use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;

/// Podman's default `network_config_dir`; see containers.conf(5).
const NETWORK_CONFIG_DIR: &str = "/etc/containers/networks";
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

/// Maps Trunkline network names to the Podman networks that use them. Skips unreadable files.
pub(crate) fn networks() -> BTreeMap<String, String> {
    networks_in(Path::new(NETWORK_CONFIG_DIR))
}

fn networks_in(directory: &Path) -> BTreeMap<String, String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let texts = entries.filter_map(|entry| read_definition(&entry.path()));
    let definitions = texts.filter_map(|text| serde_json::from_slice::<Definition>(&text).ok());
    let managed = definitions.filter(|definition| definition.driver.starts_with("trunkline-"));
    let named = managed.map(|Definition { name, options, .. }| {
        // The `network` option selects an existing Trunkline network. Without it, both have the same name.
        let joined = options.and_then(|mut options| options.remove("network"));
        (joined.unwrap_or_else(|| name.clone()), name)
    });
    named.collect()
}

/// Reads a regular `*.json` file. Opening a FIFO would block, and a device might never end.
fn read_definition(path: &Path) -> Option<Vec<u8>> {
    let metadata = path.metadata().ok()?;
    let is_definition = path.extension()? == "json" && metadata.is_file() && metadata.len() <= MAX_FILE_BYTES;
    is_definition.then(|| std::fs::read(path).ok())?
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
        assert_eq!(Vec::from_iter(networks_in(directory.path()).into_keys()), ["lan"]);
    }
}
