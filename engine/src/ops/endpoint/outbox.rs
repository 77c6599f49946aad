//! Flushes the endpoint changes that were queued during a store outage.

use crate::context::Context;
use crate::locks::Lock;
use crate::managers::set::Managers;
use crate::ops::endpoint::detach::detach;
use crate::ops::endpoint::offline_ipam::release_offline_reservations;
use model::NetworkId;

/// Releases a network's offline reservations and flushes its queued changes. This must precede the network's removal,
/// because the store still lists the detached endpoints.
pub(crate) fn drain_outbox_for_removal(cx: &Context, managers: &Managers, network: &NetworkId) {
    match release_offline_reservations(cx, Some(network)) {
        Ok(()) => flush_network_outbox(cx, managers, network),
        Err(error) => tracing::error!(%error, "failed to release offline address reservations; will retry"),
    }
}

/// Flushes the outbox if it has changes for `network`, and waits for those that another thread is writing.
pub(crate) fn flush_network_outbox(cx: &Context, managers: &Managers, network: &NetworkId) {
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
