//! Decides which networks may affect this host. A client's network does so only once this host uses it.

use ipnet::IpNet;
use model::{Network, Subnet};

use crate::registry::Registry;

/// Returns whether another host created `network` as a client, so that its labels prove nothing.
pub(crate) fn is_foreign(registry: &Registry, network: &Network) -> bool {
    registry.this_host.as_ref().is_some_and(|(host, _)| network.is_from_other_client(host))
}

/// Returns whether `network` may affect this host's routes, policies and names.
pub(crate) fn is_accepted(registry: &Registry, network: &Network) -> bool {
    !is_foreign(registry, network)
        || registry.is_on(&network.id)
        || registry.runtimes.bindings.values().any(|binding| binding.network == network.id)
}

/// Returns the subnets of `network` that this host's policies may rely on.
pub(crate) fn accepted_subnets(registry: &Registry, network: &Network) -> Vec<IpNet> {
    if !is_accepted(registry, network) {
        return Vec::new();
    }

    let subnets = network.subnets.iter().filter(|it| !it.space.from_client || is_local(registry, network, it));
    subnets.map(|subnet| subnet.prefix).collect()
}

/// Returns whether this host or one of its containers is in `subnet`.
fn is_local(registry: &Registry, network: &Network, subnet: &Subnet) -> bool {
    if registry.addresses.excluded.connected.iter().any(|own| own.contains(&subnet.prefix)) {
        return true;
    }

    let mut leased = registry.endpoints.on(&network.id).into_iter().flat_map(|it| it.ep_iface.addresses());
    leased.any(|own| own.contains(&subnet.prefix))
}
