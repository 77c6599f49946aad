//! Maps container runtime networks to the Trunkline networks that they use.

use crate::registry::Registry;
use model::{Network, NetworkId, Runtime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A persisted mapping from a runtime's network ID to a Trunkline network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binding {
    pub(crate) engine: Runtime,
    pub(crate) id: String,
    pub(crate) network: NetworkId,
}

/// Returns the key of the network label that holds the runtime's network ID.
pub(crate) fn label(engine: Runtime) -> String {
    format!("{engine}.network")
}

/// Returns an error message with a hint if a runtime's network uses `network`.
///
/// `podman_networks` maps Trunkline network names to Podman network names.
pub(crate) fn runtime_usage(
    registry: &Registry,
    network: &Network,
    podman_networks: &BTreeMap<String, String>,
) -> Option<String> {
    let here = |(engine, id): (Runtime, &String)| (engine, id.clone(), String::new());
    let bound =
        registry.runtimes.bindings().iter().find(|(_, id)| **id == network.id).map(|((engine, id), _)| (*engine, id));
    let labeled = || {
        let id = network.labels.get(&label(Runtime::Docker))?;
        Some((Runtime::Docker, id.clone(), origin_suffix(registry, network)))
    };
    let defined = || podman_networks.get(network.name.as_str()).map(|name| here((Runtime::Podman, name)));
    let (engine, id, at) = bound.map(here).or_else(labeled).or_else(defined)?;
    let name = if engine == Runtime::Podman { &id } else { id.get(..12).unwrap_or(&id) };
    Some(format!(
        "is in use by {product} network {name}{at}; hint: remove it with `{engine} network rm {name}`, or run \
         `trunkline network rm --force {}` if it no longer exists in {product}",
        network.name,
        product = engine.product_name()
    ))
}

/// Returns " on host NAME" if another known host created `network`, and an empty string otherwise.
fn origin_suffix(registry: &Registry, network: &Network) -> String {
    let local_host = registry.this_host.as_ref().map(|(id, _)| id);
    let mut origins = network.subnets.iter().filter_map(|subnet| subnet.plan.host.as_ref());
    let known = origins.find(|host| Some(*host) != local_host).and_then(|host| registry.hosts.get(host));
    known.map_or_else(String::new, |known| format!(" on host {}", known.host.name))
}

/// Returns whether `address` is a gateway, auxiliary or host-access address of `network`.
pub(crate) fn is_reserved(network: &Network, address: IpAddr) -> bool {
    let reserves = |s: &model::Subnet| s.gateway == Some(address) || s.aux.values().any(|a| *a == address);
    network.subnets.iter().any(reserves) || network.host_access_addresses.contains(&address)
}
