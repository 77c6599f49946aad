//! Detects and reports outages of the shared store, and waits for the short ones to end.

use std::time::{Duration, Instant};

use crate::Error;
use crate::cluster::outage::reachability::ConnectionState;
use crate::cluster::records::ClusterRecords;
use crate::context::events::EventKind;
use crate::error::outage::{Cause, Outage};

/// How long after the start of an outage an attach keeps waiting. This covers an election in etcd, and in Consul with
/// `raft_multiplier = 1`. With its default timing, Consul needs 12 to 21 seconds, so attaches fail meanwhile. A longer
/// wait would delay them in every real outage.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(8);
/// Interval between checks for the end of an outage.
const WAIT_INTERVAL: Duration = Duration::from_millis(25);

/// Returns the state of the connection, which includes outages that only the store client has noticed so far.
fn connection_state(cluster: &ClusterRecords) -> ConnectionState {
    let state = cluster.reachability.state();
    let ConnectionState::Reachable { .. } = state else { return state };

    // The store client probes its servers, so it can detect an outage before an operation times out.
    let health = cluster.store.health();
    if health.reachable {
        return state;
    }
    let outage = Outage::new(Cause::Unreachable, health.error.as_deref().unwrap_or("no response"));
    ConnectionState::Unreachable { since: health.since, outage, awaiting_first_contact: false }
}

/// Returns why the calling thread cannot use the shared store, or `None` if it can.
pub(in crate::cluster) fn store_outage(cluster: &ClusterRecords) -> Option<Outage> {
    match connection_state(cluster) {
        ConnectionState::Unreachable { outage, .. } if !cluster.epoch.is_resyncing_thread() => Some(outage),
        _ => None,
    }
}

/// Waits for the end of an outage that is likely to be short, for an operation that began at `started`. Returns whether
/// the store is usable.
pub(in crate::cluster) fn await_store(cluster: &ClusterRecords, started: Instant) -> bool {
    let timeout = cluster.config.store_startup_timeout;
    let recovery_timeout = cluster.config.store_recovery_timeout;

    while started.elapsed() < timeout.max(recovery_timeout) {
        let ConnectionState::Unreachable { since, outage, awaiting_first_contact } = connection_state(cluster) else {
            return true;
        };

        let is_short = match outage.cause {
            Cause::Unreachable if started.elapsed() >= timeout => false,
            Cause::Unreachable if awaiting_first_contact => since.elapsed() < timeout,
            Cause::Unreachable => since.elapsed() < ELECTION_TIMEOUT,
            Cause::Recovering => true,
            Cause::Full | Cause::Stale => false,
        };
        if !is_short {
            break;
        }

        let is_running = cluster.signal.wait(cluster.signal.wakes(), WAIT_INTERVAL);
        if !is_running {
            break;
        }
    }
    false
}

/// Replaces an error caused by a store outage with one that names `network`. Returns other errors unchanged.
pub(in crate::cluster) fn map_store_error(cluster: &ClusterRecords, network: &str, error: Error) -> Error {
    let Error::Store { source, .. } = &error else { return error };
    let Some(own) = Outage::of(source) else { return error };
    let Some(current) = store_outage(cluster) else { return error };

    let name = cluster.registry.lock().network(network).map_or_else(|_| network.to_owned(), |n| n.name.to_string());
    Error::StoreUnreachable { network: name, reason: if current.cause == Cause::Unreachable { own } else { current } }
}

/// Starts an outage if `error` means that the shared store cannot be used.
///
/// Only the store watcher ends an outage, because the watcher must then run the deferred work.
pub(in crate::cluster) fn store_failed(cluster: &ClusterRecords, error: &store::Error) {
    if let Some(outage) = Outage::of(error) {
        start_outage(cluster, outage);
    }
}

/// Starts an outage. If one is in progress, replaces its reason unless that has a more specific cause.
pub(in crate::cluster) fn start_outage(cluster: &ClusterRecords, outage: Outage) {
    cluster.reachability.mark_unreachable(outage, false, |outage| notify(cluster, outage));
}

/// Starts an outage, or replaces the one in progress. The store watcher calls this with the result of its diagnosis.
pub(crate) fn set_outage(cluster: &ClusterRecords, outage: Outage) {
    cluster.reachability.mark_unreachable(outage, true, |outage| notify(cluster, outage));
}

fn notify(cluster: &ClusterRecords, outage: &Outage) {
    let kind = match outage.cause {
        Cause::Unreachable => EventKind::STORE_UNREACHABLE,
        Cause::Full => EventKind::STORE_FULL,
        Cause::Recovering => EventKind::STORE_RESTORED,
        Cause::Stale => EventKind::STORE_STALE,
    };
    cluster.events.emit(kind, "", &cluster.config.store_name, &[("reason", outage.reason.clone())]);
}
