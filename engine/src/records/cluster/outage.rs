//! Detects and reports outages of the shared store.

use crate::Error;
use crate::events::EventKind;
use crate::records::cluster::ClusterRecords;
use crate::records::cluster::reachability::ConnectionState;

/// Returns why the shared store is unreachable, or `None` if it is reachable.
pub(super) fn store_outage(cluster: &ClusterRecords) -> Option<String> {
    match cluster.reachability.state() {
        ConnectionState::Unreachable { reason, .. } => Some(reason),
        ConnectionState::Reachable { .. } => {
            // The store client probes its servers, so it can detect an outage before an operation times out.
            let health = cluster.store.health();
            (!health.reachable).then(|| health.error.unwrap_or_else(|| "no response".into()))
        }
    }
}

/// Replaces an error caused by a store outage with one that names `network`. Returns other errors unchanged.
pub(super) fn map_store_error(cluster: &ClusterRecords, network: &str, error: Error) -> Error {
    let Error::Store { source, .. } = &error else { return error };
    let unanswered = matches!(**source, store::Error::Unavailable { .. } | store::Error::Unknown { .. });
    if !unanswered || store_outage(cluster).is_none() {
        return error;
    }
    let name = cluster.registry.lock().network(network).map_or_else(|_| network.to_owned(), |n| n.name.to_string());
    Error::StoreUnreachable { network: name, reason: source.to_string() }
}

/// Marks the shared store as unreachable if `error` means that it did not respond.
///
/// Only the store watcher marks it reachable again, because the watcher must then run the deferred work.
pub(super) fn store_failed(cluster: &ClusterRecords, error: &store::Error) {
    if !matches!(error, store::Error::Unavailable { .. } | store::Error::Unknown { .. }) {
        return;
    }
    cluster.reachability.mark_unreachable(error, || {
        cluster.events.emit(
            EventKind::StoreUnreachable,
            "",
            &cluster.this_host.store_name,
            &[("reason", error.to_string())],
        );
    });
}
