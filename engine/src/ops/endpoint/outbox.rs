//! Flushes the endpoint changes that were queued during a store outage.

use crate::context::Context;
use crate::locks::Lock;
use crate::managers::set::Managers;
use crate::ops::endpoint::detach::detach;
use crate::ops::endpoint::offline_ipam::end_loans;
use model::NetworkId;

/// The same, for a network that is to be removed: the store counts such endpoints among the network's.
pub(crate) fn drain_outbox_of(cx: &Context, managers: &Managers, network: &NetworkId) {
    match end_loans(cx, Some(network)) {
        Ok(()) => settle_outbox(cx, managers, network),
        Err(error) => tracing::error!(%error, "failed to release offline address reservations; will retry"),
    }
}

/// Sends what the store missed of a network, if anything. What another thread is sending just now is waited for.
pub(crate) fn settle_outbox(cx: &Context, managers: &Managers, network: &NetworkId) {
    let queued: Vec<Lock> = {
        let registry = cx.registry.lock();
        let entries = registry.outbox.values().filter(|entry| entry.network.id == *network);
        entries.map(|entry| Lock::Endpoint(entry.departed.id.clone())).collect()
    };
    if !queued.is_empty() && cx.records.outage().is_none() {
        drain_outbox(cx, managers);
        drop(cx.locks.take(queued));
    }
}

/// Writes all queued changes to the store.
pub(crate) fn drain_outbox(cx: &Context, managers: &Managers) {
    cx.records.flush_outbox(&|id| detach(cx, managers, id));
}
