//! The networks of a shared store whose endpoints and claims this host is to know ([`crate::registry::watch_scope`]).

use crate::registry::Registry;
use crate::registry::runtime_networks::label;
use model::{HostId, Network, NetworkId, Runtime};
use std::collections::BTreeSet;

/// Whether a network was made on this host for one of Docker's, which claims addresses before it has an endpoint.
pub(crate) fn is_dockers(network: &Network, me: &HostId) -> bool {
    let made_here = network.subnets.iter().any(|subnet| subnet.plan.host.as_ref() == Some(me));
    made_here && network.labels.contains_key(&label(Runtime::Docker))
}

/// The networks whose endpoints and claims this host is to know.
pub(crate) fn needed_networks(registry: &Registry) -> BTreeSet<NetworkId> {
    let endpoints = registry.endpoints.values().chain(registry.sync.own_endpoints.values()).map(|e| &e.network);
    let left = registry.outbox.values().map(|entry| &entry.departed.network);
    let reserved = registry.addresses.reserved.values().map(|claim| &claim.network);
    let me = registry.this_host.as_ref().map(|(me, _)| me);
    let made = registry.networks.values().filter(|n| me.is_some_and(|me| is_dockers(n, me))).map(|n| &n.id);
    let engines = registry.runtimes.bindings().values().chain(made);
    let needed = endpoints.chain(left).chain(reserved).chain(&registry.sync.pinned).chain(engines);
    needed.chain(registry.sync.followed.recent()).cloned().collect()
}

/// Whether a network is followed that nothing here needs any more.
pub(crate) fn follows_too_much(registry: &Registry) -> bool {
    registry.sync.followed.has_more_than(&needed_networks(registry))
}
