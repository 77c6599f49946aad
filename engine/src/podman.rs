//! Reads Podman's network definitions.
//!
//! Podman does not notify plugins when it removes a network, but it does delete the definition file. While that file
//! exists, a stopped container may still need the network.

use serde::Deserialize;
use std::collections::BTreeMap;

/// Podman's default `network_config_dir`; see containers.conf(5).
const NETWORK_CONFIG_DIR: &str = "/etc/containers/networks";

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
    let entries = std::fs::read_dir(NETWORK_CONFIG_DIR).into_iter().flatten().flatten();
    let texts = entries.filter_map(|entry| std::fs::read(entry.path()).ok());
    let definitions = texts.filter_map(|text| serde_json::from_slice::<Definition>(&text).ok());
    let managed = definitions.filter(|definition| definition.driver.starts_with("trunkline-"));
    let named = managed.map(|Definition { name, options, .. }| {
        // The `network` option selects an existing Trunkline network. Without it, both have the same name.
        let joined = options.and_then(|mut options| options.remove("network"));
        (joined.unwrap_or_else(|| name.clone()), name)
    });
    named.collect()
}
