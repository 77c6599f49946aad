//! The objects that container runtimes hold on this host.

use crate::registry::pools::{PendingPool, PendingPools};
use model::{EndpointId, Handoff, NetworkId, Runtime};
use std::collections::BTreeMap;

/// Endpoint handoffs, pending address pools and network bindings.
#[derive(Debug, Clone, Default)]
pub(crate) struct RuntimeObjects {
    handoffs: BTreeMap<EndpointId, Handoff>,
    pools: PendingPools,
    bindings: BTreeMap<(Runtime, String), NetworkId>,
}

impl RuntimeObjects {
    /// Returns the progress of each endpoint whose interface a runtime moves and configures.
    pub(crate) fn handoffs(&self) -> &BTreeMap<EndpointId, Handoff> {
        &self.handoffs
    }

    pub(crate) fn put_handoff(&mut self, handoff: Handoff) {
        self.handoffs.insert(handoff.endpoint.clone(), handoff);
    }

    pub(crate) fn remove_handoff(&mut self, id: &EndpointId) {
        self.handoffs.remove(id);
    }

    /// Records that the runtime has released an endpoint's addresses, so that they are freed with the endpoint.
    pub(crate) fn end_lease(&mut self, id: &EndpointId) {
        if let Some(handoff) = self.handoffs.get_mut(id) {
            handoff.leased = false;
        }
    }

    /// Returns the pools that do not belong to a network yet.
    pub(crate) fn pools(&self) -> &PendingPools {
        &self.pools
    }

    pub(crate) fn put_pool(&mut self, pool: PendingPool) {
        self.pools.insert(pool.id.to_string(), pool);
    }

    pub(crate) fn pool_mut(&mut self, id: &str) -> Option<&mut PendingPool> {
        self.pools.get_mut(id)
    }

    pub(crate) fn remove_pool(&mut self, id: &str) -> Option<PendingPool> {
        self.pools.remove(id)
    }

    /// Returns the network that each runtime network ID maps to.
    pub(crate) fn bindings(&self) -> &BTreeMap<(Runtime, String), NetworkId> {
        &self.bindings
    }

    pub(crate) fn bind(&mut self, runtime: Runtime, id: &str, network: NetworkId) {
        self.bindings.insert((runtime, id.to_owned()), network);
    }

    pub(crate) fn unbind(&mut self, runtime: Runtime, id: &str) {
        self.bindings.remove(&(runtime, id.to_owned()));
    }
}
