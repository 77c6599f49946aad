//! Records this host's clean shutdown, so that the other hosts do not report its absence as a fault.

use std::collections::BTreeSet;

use ledger::Slot;
use model::{Host, NetworkId, Shutdown, Timestamp};
use store::Txn;

use crate::context::Context;
use crate::interfaces::host_ip;
use crate::registry::Registry;
use crate::schema;

/// See [`Engine::record_shutdown`](crate::Engine::record_shutdown).
pub(crate) fn record_shutdown(cx: &Context, began: Option<Timestamp>) {
    let is_member = cx.config.store_monitor.as_ref().is_some_and(|monitor| !monitor.is_client());
    if cx.records.is_standalone() || cx.records.outage().is_some() || is_member {
        return;
    }

    let registry = cx.registry.lock();
    // The registration may be that of a clone.
    if registry.twin.is_some() {
        return;
    }
    let networks = match began {
        Some(began) => networks_used_since(&registry, began),
        None if registry.endpoints.len() == 0 => BTreeSet::new(),
        // Only the daemon stops, and its containers keep running without it.
        None => return,
    };
    drop(registry);

    let host = Host { shutdown: Some(Shutdown { networks }), ..host_ip::local_host_record(cx) };
    let known = schema::known_key(&host.id);
    // The condition keeps a host that was removed from adding itself again.
    let txn = Txn::new().exists(&known).put(&known, schema::json(&host)).delete(schema::host_key(&host.id));
    if let Err(error) = cx.store.commit(txn) {
        tracing::warn!(%error, "failed to record the shutdown, so other hosts will report this host as unreachable");
    }
}

/// Returns the networks of the containers that are running, or that stopped at or after `time`.
fn networks_used_since(registry: &Registry, time: Timestamp) -> BTreeSet<NetworkId> {
    let running = registry.endpoints.values().map(|endpoint| &endpoint.network);
    let stopped = registry.ledger().slots().flat_map(Slot::tenancies).filter(|past| past.assignment.released >= time);
    running.chain(stopped.map(|tenancy| &tenancy.network)).cloned().collect()
}
