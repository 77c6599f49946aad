//! Who uses a network, and what helps against it: endpoints can be disconnected on their own host only, and those of a
//! host that does not come back with the host.

use crate::registry::Registry;
use model::{Endpoint, HostId, Network};
use std::collections::BTreeMap;

/// Why a network cannot be removed; none: it has no endpoints.
pub(crate) fn reason(registry: &Registry, network: &Network) -> Option<String> {
    let mut all = registry.endpoints.on(&network.id);
    all.extend(registry.remote.on(&network.id));
    of(registry, network, &all)
}

/// The same of these endpoints.
pub(crate) fn of(registry: &Registry, network: &Network, endpoints: &[&Endpoint]) -> Option<String> {
    let mut by_host: BTreeMap<&HostId, Vec<&str>> = BTreeMap::new();
    for endpoint in endpoints {
        by_host.entry(&endpoint.host).or_default().push(endpoint.name.as_str());
    }
    let me = registry.this_host.as_ref().map(|(id, _)| id);
    let (parts, hints): (Vec<String>, Vec<String>) = by_host
        .into_iter()
        .map(|(host, names)| {
            let names = names.join(", ");
            match registry.hosts.get(host) {
                _ if me.is_none() || me == Some(host) => (format!("({names})"), "disconnect them first".to_owned()),
                Some(known) if known.missing_since.is_none() => {
                    let name = &known.host.name;
                    (format!("on host {name} ({names})"), format!("run `trunkline network disconnect` on {name}"))
                }
                known => {
                    let name = known.map_or(host.short(), |known| known.host.name.as_str());
                    // Its containers may run, as long as its address answers.
                    let force = if known.is_some_and(|known| !known.withdrawn) { "--force " } else { "" };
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
