//! Networks that Podman has here. Podman does not tell its plugins when a network is removed, but it keeps a file for
//! each network until then. As long as that file is there, a stopped container may need the network again.

use serde::Deserialize;
use std::collections::BTreeMap;

/// Where these files are (containers.conf(5), `network_config_dir`).
const DEFINITIONS: &str = "/etc/containers/networks";

/// Of such a file, what tells whose network it is.
#[derive(Deserialize)]
struct Definition {
    name: String,
    driver: String,
    #[serde(default)]
    options: Option<BTreeMap<String, String>>,
}

/// Podman's networks by the names of ours that they stand on. What cannot be read is not known.
pub(crate) fn networks() -> BTreeMap<String, String> {
    let entries = std::fs::read_dir(DEFINITIONS).into_iter().flatten().flatten();
    let texts = entries.filter_map(|entry| std::fs::read(entry.path()).ok());
    let definitions = texts.filter_map(|text| serde_json::from_slice::<Definition>(&text).ok());
    let ours = definitions.filter(|definition| definition.driver.starts_with("trunkline-"));
    let named = ours.map(|Definition { name, options, .. }| {
        // One that joined a network names it.
        let joined = options.and_then(|mut options| options.remove("network"));
        (joined.unwrap_or_else(|| name.clone()), name)
    });
    named.collect()
}
