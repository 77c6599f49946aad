//! Maps container runtime networks to the Trunkline networks that they use.

use std::collections::BTreeMap;
use std::net::IpAddr;

use model::{Container, Name, Network, Runtime};

use crate::Error;
use crate::registry::addresses::pools::PoolId;
use crate::registry::runtimes::DOCKER_NAME_LABEL;
use crate::registry::{Registry, trust};

/// Returns the name of the runtime's network `id`, which maps to `network`, if it has been recorded.
pub(crate) fn name_in_docker(registry: &Registry, id: &str, network: &Network) -> Option<Name> {
    match registry.runtimes.bindings.get(id) {
        Some(binding) => binding.name.clone(),
        None => Container::field(network.labels.get(DOCKER_NAME_LABEL)?),
    }
}

/// Copies the name of `recorded`, and the labels that describe its use by Docker, to the registry.
///
/// Fails without changing anything if another network has the name.
pub(crate) fn adopt_names(registry: &mut Registry, recorded: &Network) -> Result<(), Error> {
    let Some(known) = registry.networks.get(&recorded.id) else { return Ok(()) };
    if known.name != recorded.name {
        registry.addresses.rename_network(&known.name, &recorded.name)?;
        registry.networks.rename(&recorded.id, &recorded.name);
    }

    if let Some(known) = registry.networks.get_mut(&recorded.id) {
        known.labels.retain(|key, _| !is_docker_label(key));
        known.labels.extend(recorded.labels.clone().into_iter().filter(|(key, _)| is_docker_label(key)));
    }
    Ok(())
}

/// The network label that is set if another IPAM driver than Trunkline's assigns a Docker network's addresses.
pub const DOCKER_IPAM_LABEL: &str = "docker.ipam";

/// The fix for the address conflicts that Docker's own IPAM driver causes.
pub(crate) const DOCKER_IPAM_HINT: &str = "remove the Docker network on every host, and create it again with \
                                           `--ipam-driver trunkline`, which is `ipam: {driver: trunkline}` in Compose";

/// The network label that is set until a Docker network's name decides whether it joins another network. Its value
/// lists the subnets that the user specified, `encrypted` if the user set that option, and the gateways that the user
/// left to Trunkline.
pub const DOCKER_PROVISIONAL_LABEL: &str = "docker.provisional";

/// The network label that lists the placeholder pools that the creating Docker network was given. They stand for the
/// network's DHCP server, or for its own pools, which differ if another host took the same subnets first.
pub(crate) const DEFAULT_POOLS_LABEL: &str = "docker.default_pools";

/// The network label that is set after Docker has removed the network that it was created for. The network is then
/// removed with its last user.
pub(crate) const AUTO_REMOVE_LABEL: &str = "docker.auto_remove";

pub(crate) fn is_docker_label(key: &str) -> bool {
    key.starts_with("docker.")
}

/// Makes `network` independent of the Docker network that it was created for, and lets its last user remove it.
pub(crate) fn mark_for_auto_removal(network: &mut Network) {
    network.labels.retain(|key, _| !is_docker_label(key));
    network.labels.insert(AUTO_REMOVE_LABEL.into(), "true".into());
}

pub(crate) fn is_provisional(network: &Network) -> bool {
    network.labels.contains_key(DOCKER_PROVISIONAL_LABEL)
}

/// Parses a label that holds a list of subnets.
pub(crate) fn listed_pools(network: &Network, label: &str) -> Vec<PoolId> {
    let Some(list) = network.labels.get(label) else { return Vec::new() };
    list.split(' ').filter_map(|id| id.parse().ok()).collect()
}

/// Returns the network that was created for the runtime's network `id`.
pub(crate) fn created_for<'a>(registry: &'a Registry, id: &str) -> Option<&'a Network> {
    let label = Runtime::Docker.network_label();
    let mut candidates = registry.ready_networks().filter(|network| !trust::is_foreign(registry, network));
    candidates.find(|network| network.labels.get(&label).is_some_and(|own| own == id))
}

pub(crate) fn uses_docker_ipam(network: &Network) -> bool {
    network.labels.contains_key(DOCKER_IPAM_LABEL)
}

/// Returns the network that `reference` names, followed by the networks that CNI configurations with that name and
/// other subnets have created.
///
/// # Errors
/// Fails if there are none.
pub(crate) fn with_cni_siblings<'a>(registry: &'a Registry, reference: &str) -> Result<Vec<&'a Network>, Error> {
    let key = Runtime::Cni.network_label();
    let mut networks: Vec<&Network> = registry
        .ready_networks()
        .filter(|network| network.name.as_str() != reference)
        .filter(|network| network.labels.get(&key).is_some_and(|label| label == reference))
        .collect();

    match registry.network(reference) {
        Ok(named) => networks.insert(0, named),
        Err(error) if networks.is_empty() => return Err(error),
        Err(_) => {}
    }
    Ok(networks)
}

/// Returns an error message with a hint if a runtime's network uses `network`.
///
/// `podman_networks` maps Trunkline network names to Podman network names.
pub(crate) fn runtime_usage(
    registry: &Registry,
    network: &Network,
    podman_networks: &BTreeMap<String, String>,
) -> Option<String> {
    let binding = registry.runtimes.bindings.values().find(|binding| binding.network == network.id);
    let (runtime, id, at) = if let Some(binding) = binding {
        (binding.runtime, binding.id.as_str(), String::new())
    } else if let Some(id) = network.labels.get(&Runtime::Docker.network_label()) {
        (Runtime::Docker, id.as_str(), origin_suffix(registry, network))
    } else {
        (Runtime::Podman, podman_networks.get(network.name.as_str())?.as_str(), String::new())
    };

    let known = if runtime == Runtime::Docker { name_in_docker(registry, id, network) } else { None };
    let fallback = if runtime == Runtime::Podman { id } else { id.get(..12).unwrap_or(id) };
    let name = known.as_ref().map_or(fallback, Name::as_str);
    Some(format!(
        "is in use by {product} network {name}{at}; hint: remove it with `{runtime} network rm {name}`, or run \
         `trunkline network rm --force {}` if it no longer exists in {product}",
        network.name,
        product = runtime.product_name()
    ))
}

/// Returns " on host NAME" if another known host created `network`, and an empty string otherwise.
fn origin_suffix(registry: &Registry, network: &Network) -> String {
    let local_host = registry.this_host.as_ref().map(|(id, _)| id);
    let mut origins = network.subnets.iter().filter_map(|subnet| subnet.space.host.as_ref());
    let known = origins.find(|host| Some(*host) != local_host).and_then(|host| registry.hosts.get(host));
    known.map_or_else(String::new, |known| format!(" on host {}", known.host.name))
}

/// Returns whether `address` is a gateway, auxiliary or floating address of `network`.
pub(crate) fn is_reserved(network: &Network, address: IpAddr) -> bool {
    network
        .subnets
        .iter()
        .any(|subnet| subnet.gateway == Some(address) || subnet.aux.values().any(|aux| *aux == address))
        || network.settings.floating_ips.contains(&address)
}
