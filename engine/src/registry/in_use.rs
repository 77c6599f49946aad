//! Builds the error message for removing a network that still has endpoints.

use crate::registry::Registry;
use model::{Endpoint, HostId, Network};
use std::collections::BTreeMap;

/// Returns why `network` cannot be removed, or `None` if it has no endpoints.
pub(crate) fn reason(registry: &Registry, network: &Network) -> Option<String> {
    let mut all = registry.endpoints.on(&network.id);
    all.extend(registry.remote.on(&network.id));
    describe(registry, network, &all)
}

/// Lists `endpoints` by host, with hints for removing them. Returns `None` if there are none.
pub(crate) fn describe(registry: &Registry, network: &Network, endpoints: &[&Endpoint]) -> Option<String> {
    let mut by_host: BTreeMap<&HostId, Vec<String>> = BTreeMap::new();
    for endpoint in endpoints {
        by_host.entry(&endpoint.host).or_default().push(endpoint.display_name());
    }
    let local_host = registry.this_host.as_ref().map(|(id, _)| id);
    let (parts, hints): (Vec<String>, Vec<String>) = by_host
        .into_iter()
        .map(|(host, names)| {
            let names = names.join(", ");
            match registry.hosts.get(host) {
                _ if local_host.is_none() || local_host == Some(host) => {
                    (format!("({names})"), "disconnect them first".to_owned())
                }
                Some(known) if known.missing_since.is_none() => {
                    let name = &known.host.name;
                    (format!("on host {name} ({names})"), format!("run `trunkline network disconnect` on {name}"))
                }
                known => {
                    let name = known.map_or(host.short(), |known| known.host.name.as_str());
                    // Until the host is marked as failed, its containers may be running, so `host rm` needs `--force`.
                    let force = if known.is_some_and(|known| !known.failed) { "--force " } else { "" };
                    (
                        format!("on unreachable host {name} ({names})"),
                        format!("if {name} is permanently gone, run `trunkline host rm {force}{name}`"),
                    )
                }
            }
        })
        .unzip();
    (!parts.is_empty()).then(|| {
        format!("network {} has active endpoints {}; hint: {}", network.name, parts.join(" and "), hints.join("; "))
    })
}

pub(crate) fn host_name(registry: &Registry, host: &HostId) -> Option<String> {
    let here = registry.this_host.as_ref().filter(|(id, _)| id == host).map(|(_, name)| name.clone());
    here.or_else(|| registry.hosts.get(host).map(|h| h.host.name.clone()))
}
