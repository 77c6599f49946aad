//! Periodic work on the shared store that is independent of the watch. Its cost does not depend on the cluster's size.

use std::time::{Duration, Instant};

use ipam::Order;

use crate::cluster::epoch::{remembered, verify};
use crate::cluster::records::ClusterRecords;
use crate::context::Context;
use crate::persist;

/// Number of checks for new writes per lease period. A check reads one key, and only if the store's revision has moved.
const CHECKS_PER_LEASE: u32 = 30;
/// Number of revisions that compaction keeps, which is about 30 MB of history. A host that falls further behind lists
/// the store again.
const RETAINED_REVISIONS: u64 = 20_000;

/// Runs a task at most once per interval.
pub(in crate::cluster) struct Periodic(pub(in crate::cluster) Instant);

impl Periodic {
    pub(in crate::cluster) fn is_due(&mut self, interval: Duration) -> bool {
        let is_due = self.0.elapsed() >= interval;
        if is_due {
            self.0 = Instant::now();
        }
        is_due
    }
}

/// Publishes changed endpoints, tracks how far the store has come, announces its epoch and compacts its history, until
/// shutdown.
pub(crate) fn maintain_store(cx: &Context, cluster: &ClusterRecords) {
    let signal = &cx.threads.signal;
    let ttl = cx.config.lease_ttl;
    let started = Instant::now();
    let mut check = Periodic(started);
    let mut save = Periodic(started);
    let mut announce = Periodic(started);
    let mut compact = Periodic(started);
    let mut publish = Periodic(started);
    let mut revision = None;

    while signal.wait(signal.wakes(), ttl / CHECKS_PER_LEASE) {
        let is_usable = cx.records.outage().is_none();
        if is_usable && check.is_due(ttl / CHECKS_PER_LEASE) {
            follow_writes(cx, cluster, &mut revision);
        }

        // The interval limits the writes that a flapping health check causes.
        let has_unpublished = !cx.registry.lock().endpoints.unpublished().is_empty();
        if is_usable && has_unpublished && publish.is_due(ttl / 3) {
            persist::publish_endpoints(cx);
        }

        if !save.is_due(ttl / 3) {
            continue;
        }
        save_epoch(cx, cluster);
        // Removing a late host does not change the epoch's keys.
        update_allocation_order(cx);

        if !is_usable {
            continue;
        }
        let lead = leads_cluster(cx);
        // The leading host of a managed cluster can be a client, which may not compact.
        if (lead.is_some() || cx.config.is_managed) && compact.is_due(ttl * 4) {
            compact_history(cx);
        }

        let Some(is_complete) = lead else { continue };
        // A host that uses an earlier store is missing from this one.
        if announce.is_due(ttl * 4) || !is_complete {
            verify::announce(cx, cluster);
        }
    }

    save_epoch(cx, cluster);
}

/// Remembers the store's last write, so that its loss is noticed. A watch is not enough, because it covers only some
/// networks and does not report that the store was replaced.
fn follow_writes(cx: &Context, cluster: &ClusterRecords, checked: &mut Option<u64>) {
    let revision = cx.store.health().revision;
    if revision.is_some() && revision == *checked {
        return;
    }

    match cluster.epoch.follow(&*cx.store) {
        Ok(true) => *checked = revision,
        Ok(false) => cx.records.report_failure(&remembered::epoch_changed("read")),
        Err(error) => tracing::debug!(%error, "failed to read the store's last write; will retry"),
    }
}

fn save_epoch(cx: &Context, cluster: &ClusterRecords) {
    if let Err(error) = cluster.epoch.save(&*cx.local) {
        tracing::warn!(%error, "failed to save the store's epoch; will retry");
    }
}

/// Allocates from the top of each range while a host has not rewritten its records. That host's lost addresses are
/// among the lowest free ones, because it allocated them from the bottom.
pub(super) fn update_allocation_order(cx: &Context) {
    let order = if cx.records.late_hosts().is_empty() { Order::Ascending } else { Order::Descending };
    cx.registry.lock().addresses.allocator.set_order(order);
}

/// Returns whether all hosts are registered, or `None` unless this host is the registered one with the lowest ID.
fn leads_cluster(cx: &Context) -> Option<bool> {
    let has_late_hosts = !cx.records.late_hosts().is_empty();
    let registry = cx.registry.lock();
    let lowest = registry.hosts.values().find(|known| known.missing_since.is_none())?;
    if lowest.host.id != cx.this_host.id {
        return None;
    }
    Some(!has_late_hosts && registry.hosts.values().all(|known| known.missing_since.is_none()))
}

fn compact_history(cx: &Context) {
    match compact_if_long(cx) {
        Ok(true) => tracing::info!(retained_revisions = RETAINED_REVISIONS, "compacted the store's history"),
        Ok(false) => {}
        // A user who is limited to a prefix lacks the permission. `trunkline check` reports a history that is too long.
        Err(error) => tracing::debug!(%error, "failed to compact the store's history"),
    }
}

fn compact_if_long(cx: &Context) -> Result<bool, store::Error> {
    let Some(servers) = cx.store.maintenance() else { return Ok(false) };
    // Let the history grow to twice the size first, so that compaction is rare.
    if !servers.retains(2 * RETAINED_REVISIONS)? {
        return Ok(false);
    }
    servers.compact(RETAINED_REVISIONS)
}
