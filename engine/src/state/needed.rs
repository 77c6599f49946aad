//! The networks of a shared store whose endpoints and claims this host is to know ([`crate::state::followed`]).

use crate::state::State;
use crate::state::engine_networks::label;
use model::{HostId, Network, NetworkId, Runtime};
use std::collections::BTreeSet;

/// Whether a network was made on this host for one of Docker's, which claims addresses before it has an endpoint.
pub(crate) fn is_dockers(network: &Network, me: &HostId) -> bool {
    let made_here = network.subnets.iter().any(|subnet| subnet.plan.host.as_ref() == Some(me));
    made_here && network.labels.contains_key(&label(Runtime::Docker))
}

impl State {
    /// The networks whose endpoints and claims this host is to know.
    pub(crate) fn needed_networks(&self) -> BTreeSet<NetworkId> {
        let endpoints = self.endpoints.values().chain(self.sync.own_endpoints.values()).map(|e| &e.network);
        let left = self.outbox.values().map(|entry| &entry.departed.network);
        let reserved = self.addresses.reserved.values().map(|claim| &claim.network);
        let me = self.this_host.as_ref().map(|(me, _)| me);
        let made = self.networks.values().filter(|n| me.is_some_and(|me| is_dockers(n, me))).map(|n| &n.id);
        let engines = self.engines.networks.values().chain(made);
        let needed = endpoints.chain(left).chain(reserved).chain(self.addresses.shims.keys()).chain(engines);
        needed.chain(self.sync.followed.recent()).cloned().collect()
    }

    /// Whether a network is followed that nothing here needs any more.
    pub(crate) fn follows_too_much(&self) -> bool {
        self.sync.followed.has_more_than(&self.needed_networks())
    }
}
