//! Rewrites this host's records after the shared store was restored or replaced.

use crate::context::Context;
use crate::managers::host_access::addresses::missing_host_access_records;
use crate::managers::set::Managers;
use crate::ops::cluster::eviction::is_removed;
use crate::ops::endpoint::detach::detach;
use crate::records::cluster::ClusterRecords;
use crate::records::cluster::restore::restore_lost_endpoint;
use crate::records::cluster::snapshot::network_record;
use crate::registry::watch_scope::Listed;
use crate::registry::{Registry, apply};
use crate::schema;
use crate::schema::network::updated_network_json;
use model::{Endpoint, Network};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use store::{Entry, Txn};

/// Maximum time that the store watcher blocks before it checks for shutdown and periodic work.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns whether the store was restored from a backup or replaced.
pub(super) fn is_replaced(cx: &Context, listed: &Listed) -> bool {
    listed.revision < cx.registry.lock().sync.revision() || is_wiped(cx, &listed.entries)
}

/// Returns whether the store was wiped, which shows as the loss of the address space key that is never deleted.
fn is_wiped(cx: &Context, entries: &[Entry]) -> bool {
    cx.registry.lock().addresses.revision().is_some() && !entries.iter().any(|e| e.key == schema::ADDRESS_SPACE)
}

/// Rewrites this host's missing records and deletes the obsolete ones that a restore brought back. Conflicting records
/// from other hosts win. The caller must retry on error.
pub(super) fn restore_local_records(
    cx: &Context,
    managers: &Managers,
    cluster: &ClusterRecords,
    entries: &[Entry],
) -> Result<(), store::Error> {
    let present: BTreeSet<&str> = entries.iter().map(|e| e.key.as_str()).collect();
    let removed = is_removed(cx, cluster, entries)?;
    let (networks, endpoints, stale_records) = {
        let registry = cx.registry.lock();
        let local = registry
            .endpoints
            .values()
            .filter(|e| !registry.endpoints.is_changing(&e.id) && !registry.outbox.is_queued(&e.id));
        let endpoints: Vec<_> =
            local.filter_map(|e| Some((registry.networks.get(&e.network)?.clone(), e.clone()))).collect();
        // Every host tries to restore each network, and the first write wins.
        let networks: Vec<_> = registry.ready_networks().cloned().collect();
        (networks, endpoints, apply::stale_records(&registry, &cx.this_host.id, entries))
    };
    for txn in stale_records {
        check_restore("previously deleted record", cx.store.commit(txn))?;
    }
    for network in networks.iter().filter(|n| !present.contains(schema::network_key(&n.id).as_str())) {
        let txn = schema::put_network_record(network, network_record(cluster, network), None);
        check_restore(network.name.as_str(), cx.store.commit(txn))?;
    }
    for txn in networks.iter().filter_map(|network| restore_update(network, entries)) {
        check_restore("network update", cx.store.commit(txn))?;
    }
    for (network, endpoint) in
        endpoints.iter().filter(|(_, e)| !removed && !present.contains(schema::endpoint_key(e).as_str()))
    {
        let txn = schema::put_endpoint(network, &cx.records.stored_form(endpoint), None);
        check_restore(&endpoint.display_name(), cx.store.commit(txn))?;
    }
    for txn in missing_host_access_records(&managers.host_access, cx, &present).into_iter().filter(|_| !removed) {
        check_restore("host access addresses", cx.store.commit(txn))?;
    }
    if is_wiped(cx, entries) {
        let txn = Txn::new().absent(schema::ADDRESS_SPACE).put(schema::ADDRESS_SPACE, cx.this_host.id.as_str());
        check_restore("address space", cx.store.commit(txn))?;
    }
    Ok(())
}

/// Builds the transaction that rewrites `network` if the store was restored to a time before its last update.
fn restore_update(network: &Network, entries: &[Entry]) -> Option<Txn> {
    let key = schema::network_key(&network.id);
    let entry = entries.iter().find(|entry| entry.key == key)?;
    let stored: Network = schema::read(&key, &entry.value).ok()?;
    let record = || updated_network_json(&entry.value, &Network { parent: stored.parent.clone(), ..network.clone() });
    let is_older = stored.history.generation < network.history.generation;
    is_older.then(|| Txn::new().unchanged(key.clone(), entry.revision).put(key, record()))
}

/// Restores the cached endpoints of hosts that have not registered again since the store was replaced. Their containers
/// may be running without a daemon, so their addresses must stay allocated.
pub(super) fn restore_absent_hosts(cx: &Context) -> Result<(), store::Error> {
    if cx.threads.is_stopping() {
        return Ok(());
    }
    let (entries, _) = cx.store.list("")?;
    let present: BTreeSet<&str> = entries.iter().map(|e| e.key.as_str()).collect();
    let has = |key: String| present.contains(key.as_str());
    let held: Vec<_> = {
        let registry = cx.registry.lock();
        let absent = |id| !has(schema::host_key(id)) && !has(schema::removed_key(id));
        let lost = registry.remote.values().filter(|e| absent(&e.host) && !has(schema::endpoint_key(e)));
        let with_host = |e: &Endpoint| {
            Some((registry.networks.get(&e.network)?.clone(), registry.hosts().get(&e.host)?.host.clone(), e.clone()))
        };
        lost.filter_map(with_host).collect()
    };
    for (network, host, endpoint) in held {
        // `trunkline host rm` needs this record to find the host.
        let key = schema::known_key(&host.id);
        let known = Txn::new().absent(key.clone()).put(key, schema::json(&host));
        check_restore(&host.name, cx.store.commit(known))?;
        let txn = schema::put_endpoint(&network, &endpoint, None);
        check_restore(&endpoint.display_name(), cx.store.commit(txn))?;
    }
    Ok(())
}

/// Replaces the cached revisions with those of the restored store, so that attaches succeed during the resync.
pub(super) fn reload_revisions(cx: &Context) -> Result<(), store::Error> {
    let (entries, _) = cx.store.list("")?;
    let revisions: std::collections::BTreeMap<&str, u64> =
        entries.iter().map(|e| (e.key.as_str(), e.revision)).collect();
    let mut registry = cx.registry.lock();
    let Registry { networks, endpoints, addresses, .. } = &mut *registry;
    let now = |key: String| revisions.get(key.as_str()).copied();
    networks.reset_revisions(|id| now(schema::network_key(id)));
    endpoints.reset_revisions(|endpoint| now(schema::endpoint_key(endpoint)));
    addresses.set_revision(now(schema::ADDRESS_SPACE.to_owned()));
    Ok(())
}

/// Logs the outcome of restoring a record, and treats a conflict as success.
fn check_restore(record: &str, outcome: Result<store::Commit, store::Error>) -> Result<(), store::Error> {
    match outcome {
        Ok(commit) => tracing::warn!(record, revision = commit.revision, "resynchronized store record"),
        Err(error) if error.is_conflict() => {
            tracing::info!(record, "record already exists or has changed in the store; nothing to restore")
        }
        Err(error) => {
            tracing::warn!(record, %error, "failed to resynchronize store record");
            return Err(error);
        }
    }
    Ok(())
}

/// Waits one lease TTL for the other hosts to rewrite their records.
pub(super) fn wait_for_peer_resync(cx: &Context) {
    let until = Instant::now() + cx.this_host.lease_ttl;
    while Instant::now() < until && !cx.threads.is_stopping() {
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Retries writing the local endpoints whose records are missing from the store.
pub(super) fn restore_lost_endpoints(cx: &Context, managers: &Managers, cluster: &ClusterRecords) {
    let lost = cx.registry.lock().endpoints.lost();
    lost.iter().for_each(|id| restore_lost_endpoint(cluster, id, &|id| detach(cx, managers, id)));
}
