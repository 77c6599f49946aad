//! Detects and reports outages of the shared store.

use crate::Error;
use crate::events::Notice;
use crate::records::cluster::ClusterRecords;
use crate::records::cluster::reachability::Reach;

/// Why the shared store can't be asked now; none: it can, or there is none.
pub(super) fn store_outage(cluster: &ClusterRecords) -> Option<String> {
    match cluster.reachability.reach() {
        Reach::Away { reason, .. } => Some(reason),
        Reach::Reachable { .. } => {
            // A store on servers probes them itself, and knows sooner than an operation that waits for its time.
            let health = cluster.store.health();
            (!health.reachable).then(|| health.error.unwrap_or_else(|| "no response".into()))
        }
    }
}

/// An error of an attach or of a network's making in the words of [`Error::Away`], if it is the shared store that
/// is away.
pub(super) fn map_store_error(cluster: &ClusterRecords, network: &str, error: Error) -> Error {
    let Error::Store { source, .. } = &error else { return error };
    let unanswered = matches!(**source, store::Error::Unavailable { .. } | store::Error::Unknown { .. });
    if !unanswered || store_outage(cluster).is_none() {
        return error;
    }
    let name = cluster.registry.lock().network(network).map_or_else(|_| network.to_owned(), |n| n.name.to_string());
    Error::Away { network: name, reason: source.to_string() }
}

/// Notes that the shared store did not answer, if that is what the error says. That it does again is for the
/// follower alone to say, who then makes up for what was missed.
pub(super) fn store_failed(cluster: &ClusterRecords, error: &store::Error) {
    if !matches!(error, store::Error::Unavailable { .. } | store::Error::Unknown { .. }) {
        return;
    }
    cluster.reachability.note_away(error, || {
        cluster.events.emit(
            Notice::StoreUnreachable,
            "",
            &cluster.this_host.store_name,
            &[("reason", error.to_string())],
        );
    });
}
