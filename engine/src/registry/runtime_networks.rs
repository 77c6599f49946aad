//! Engines' networks that stand on ours.

use crate::registry::Registry;
use model::{Network, NetworkId, Runtime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A note that an engine's network stands for one of ours.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binding {
    pub(crate) engine: Runtime,
    pub(crate) id: String,
    pub(crate) network: NetworkId,
}

/// The label that names the engine's network.
pub(crate) fn label(engine: Runtime) -> String {
    format!("{engine}.network")
}

/// Which engine's network stands on one of ours, if any does, and what to do about it. `podmans`: Podman's networks, by
/// the names of ours.
pub(crate) fn stands_under(
    registry: &Registry,
    network: &Network,
    podmans: &BTreeMap<String, String>,
) -> Option<String> {
    let here = |(engine, id): (Runtime, &String)| (engine, id.clone(), String::new());
    let bound =
        registry.runtimes.bindings().iter().find(|(_, id)| **id == network.id).map(|((engine, id), _)| (*engine, id));
    let made = || {
        let id = network.labels.get(&label(Runtime::Docker))?;
        Some((Runtime::Docker, id.clone(), maker(registry, network)))
    };
    let defined = || podmans.get(network.name.as_str()).map(|name| here((Runtime::Podman, name)));
    let (engine, id, at) = bound.map(here).or_else(made).or_else(defined)?;
    let name = if engine == Runtime::Podman { &id } else { id.get(..12).unwrap_or(&id) };
    Some(format!(
        "is in use by {engine} network {name}{at}; hint: remove it with `{engine} network rm {name}`, or run \
         `trunkline network rm --force {}` if it no longer exists in {engine}",
        network.name
    ))
}

/// Where a network was made, if that was another host of the store.
fn maker(registry: &Registry, network: &Network) -> String {
    let me = registry.this_host.as_ref().map(|(id, _)| id);
    let mut makers = network.subnets.iter().filter_map(|subnet| subnet.plan.host.as_ref());
    let known = makers.find(|host| Some(*host) != me).and_then(|host| registry.hosts.get(host));
    known.map_or_else(String::new, |known| format!(" on host {}", known.host.name))
}

/// Whether an address is kept from endpoints by its network itself.
pub(crate) fn is_reserved(network: &Network, address: IpAddr) -> bool {
    let reserves = |s: &model::Subnet| s.gateway == Some(address) || s.aux.values().any(|a| *a == address);
    network.subnets.iter().any(reserves) || network.host_access_addresses.contains(&address)
}
