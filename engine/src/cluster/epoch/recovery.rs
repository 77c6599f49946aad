//! Holds back allocations after a restore, until the hosts have rewritten their records.
//!
//! Each host rewrites its records and then confirms that under `host-epoch/`. The first host that finds all known hosts
//! confirmed, or has waited for [`HOLD_LEASES`] lease periods, opens the epoch. Until then every host treats the store
//! as unusable, so it keeps forwarding to the endpoints that it knew before the restore.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use model::HostId;
use store::{Entry, Txn};

use crate::cluster::epoch::epoch_keys::{HOST_EPOCHS, OPEN};
use crate::cluster::epoch::remembered::epoch_changed;
use crate::cluster::epoch::{epoch_keys, resync};
use crate::cluster::outage::detection;
use crate::cluster::outage::local_copies::SNAPSHOT_REVISION;
use crate::cluster::records::ClusterRecords;
use crate::cluster::sync::maintenance::Periodic;
use crate::context::Context;
use crate::error::outage::{Cause, Outage};
use crate::managers::set::Managers;
use crate::registry::in_use;
use crate::schema::access;
use crate::{cluster, schema};

/// Maximum duration of the hold, in lease periods.
const HOLD_LEASES: u32 = 2;
/// Number of checks per lease period in a small cluster. Each check lists one key per host.
const CHECKS_PER_LEASE: u32 = 60;
/// Number of hosts for which the interval between checks grows by one step.
const HOSTS_PER_STEP: usize = 50;
/// Maximum number of hosts that `trunkline status` names.
const MAX_NAMES: usize = 5;

/// Rewrites this host's records, and waits until allocation may resume. The caller must retry on error.
pub(in crate::cluster) fn recover_store(
    cx: &Context,
    managers: &Managers,
    cluster: &ClusterRecords,
) -> Result<(), store::Error> {
    detection::set_outage(cluster, Outage::new(Cause::Recovering, "this host is rewriting its records"));
    cluster.epoch.lock().resyncing = Some(std::thread::current().id());
    let outcome = resync(cx, managers, cluster).and_then(|entries| hold(cx, cluster, &entries));
    cluster.epoch.lock().resyncing = None;
    outcome?;

    resync::reload_revisions(cx, &cx.store.list("")?.0);
    cx.registry.lock().sync.revision = 0;
    cx.local.commit(Txn::new().put(SNAPSHOT_REVISION, "0"))?;
    cluster.epoch.update(cluster.epoch.id(), |known| known.synced = true);
    cluster.epoch.save(&*cx.local)
}

/// Rewrites and confirms this host's records. Returns the store's entries from before that.
fn resync(cx: &Context, managers: &Managers, cluster: &ClusterRecords) -> Result<Vec<Entry>, store::Error> {
    // From here on, no other host writes cached endpoints of this one, so the listing has all the obsolete ones.
    put_own_state(cx, cluster, false)?;
    cx.records.reregister();

    let (entries, _) = cx.store.list("")?;
    resync::reload_revisions(cx, &entries);
    resync::restore_hosts(cx, &entries)?;
    resync::restore_local_records(cx, managers, cluster, &entries)?;
    resync::reconcile_claims(cx)?;
    resync::restore_cached_endpoints(cx, cluster, &entries, &failed_hosts(cx))?;
    put_own_state(cx, cluster, true)?;
    Ok(entries)
}

fn put_own_state(cx: &Context, cluster: &ClusterRecords, confirmed: bool) -> Result<(), store::Error> {
    cluster.epoch.lock().has_confirmed = confirmed;
    let value = epoch_keys::host_value(cluster.epoch.id(), confirmed);
    cx.store.commit(Txn::new().put(epoch_keys::host_key(&cx.this_host.id), value)).map(drop)
}

/// Returns the hosts that had failed before the restore, and are not worth waiting for.
fn failed_hosts(cx: &Context) -> BTreeSet<HostId> {
    let lost = cx.config.store_monitor.as_ref().map(|monitor| monitor.lost_voters()).unwrap_or_default();
    let registry = cx.registry.lock();
    registry.hosts.values().filter(|known| known.has_failed()).map(|known| known.host.id.clone()).chain(lost).collect()
}

/// Waits until the epoch is open. `entries` is the listing that showed which records were lost.
fn hold(cx: &Context, cluster: &ClusterRecords, entries: &[Entry]) -> Result<(), store::Error> {
    let started = Instant::now();
    let limit = cx.config.lease_ttl * HOLD_LEASES;
    let failed = failed_hosts(cx);
    let mut pending = list_hosts(cx, schema::KNOWN_HOSTS, |_| true)?;
    let steps = u32::try_from(1 + pending.len() / HOSTS_PER_STEP).unwrap_or(u32::MAX).min(CHECKS_PER_LEASE / 4);
    let interval = cx.config.lease_ttl / CHECKS_PER_LEASE * steps;
    let mut has_helped = false;
    let value = epoch_keys::host_value(cluster.epoch.id(), true);
    let mut announce = Periodic(started);

    loop {
        if !cluster.epoch.follow(&*cx.store)? {
            return Err(epoch_changed("recover"));
        }

        let open = cx.store.get(OPEN)?;
        let confirmed = list_hosts(cx, HOST_EPOCHS, |entry| entry.value == value.as_bytes())?;
        pending.retain(|host| !confirmed.contains(host));
        if confirmed.first() == Some(&cx.this_host.id) && announce.is_due(cx.config.lease_ttl / 6) {
            cluster::epoch::verify::announce(cx, cluster);
        }

        let is_over = started.elapsed() >= limit;
        if is_over || pending.is_subset(&failed) {
            // The hosts that have confirmed may have added hosts that joined after the backup was made.
            pending = &list_hosts(cx, schema::KNOWN_HOSTS, |_| true)? - &confirmed;
        }

        // Do this halfway, so that it precedes the opening by a host that noticed the restore earlier.
        if !has_helped && (open.is_some() || started.elapsed() >= limit / 2) {
            resync::restore_cached_endpoints(cx, cluster, entries, &pending)?;
            has_helped = true;
        }

        let txn = if let Some(open) = open {
            let mut late = cluster::epoch::verify::late_hosts(&open);
            if !late.remove(&cx.this_host.id) {
                return Ok(());
            }
            Txn::new().unchanged(OPEN, open.revision).put(OPEN, schema::json(&late))
        } else if is_over || pending.is_subset(&failed) {
            Txn::new().absent(OPEN).put(OPEN, schema::json(&pending))
        } else {
            wait_for_hosts(cx, cluster, &(&pending - &failed), interval)?;
            continue;
        };
        match access::unless_conflict(cx.store.commit(txn)) {
            Ok(_) => {}
            // In a managed cluster, only a member opens the epoch.
            Err(store::Error::Denied(_)) => wait_for_hosts(cx, cluster, &(&pending - &failed), interval)?,
            Err(error) => return Err(error),
        }
    }
}

/// Reports that the hold waits for `hosts`, and sleeps for `interval`. Fails on shutdown.
fn wait_for_hosts(
    cx: &Context,
    cluster: &ClusterRecords,
    hosts: &BTreeSet<HostId>,
    interval: Duration,
) -> Result<(), store::Error> {
    detection::set_outage(cluster, Outage::new(Cause::Recovering, describe_wait(cx, hosts)));
    if !cx.threads.signal.wait(cx.threads.signal.wakes(), interval) {
        return Err(store::Error::Closed);
    }
    Ok(())
}

/// Returns the IDs of the hosts whose key under `prefix` satisfies `filter`.
fn list_hosts(cx: &Context, prefix: &str, filter: impl Fn(&Entry) -> bool) -> Result<BTreeSet<HostId>, store::Error> {
    let (entries, _) = cx.store.list(prefix)?;
    Ok(entries
        .into_iter()
        .filter(filter)
        .filter_map(|entry| entry.key.strip_prefix(prefix)?.trim_end_matches('/').parse().ok())
        .collect())
}

fn describe_wait(cx: &Context, hosts: &BTreeSet<HostId>) -> String {
    let registry = cx.registry.lock();
    let names: Vec<String> = hosts
        .iter()
        .take(MAX_NAMES)
        .map(|id| in_use::host_name(&registry, id).unwrap_or_else(|| id.short().into()))
        .collect();
    let more = if hosts.len() > MAX_NAMES { format!(" and {} more", hosts.len() - MAX_NAMES) } else { String::new() };
    format!("waiting for the records of {}{more}", names.join(", "))
}

#[cfg(test)]
mod tests {
    #[test]
    fn attach_outwaits_the_hold_by_default() {
        let config = crate::EngineConfig::new("/run");
        assert!(config.store_recovery_timeout > config.lease_ttl * super::HOLD_LEASES);
    }
}
