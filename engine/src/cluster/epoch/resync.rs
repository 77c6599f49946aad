//! Rewrites this host's records after the shared store was restored or replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ledger::Input;
use model::{EndpointId, HostId, Network};
use store::{Entry, Txn};

use crate::addresses::{claims, obsolete, slots};
use crate::cluster::epoch::{epoch_keys, restore};
use crate::cluster::hosts::eviction;
use crate::cluster::records::ClusterRecords;
use crate::cluster::sync::{apply, snapshot};
use crate::context::Context;
use crate::endpoints::detach;
use crate::managers::set::Managers;
use crate::registry::Registry;
use crate::schema::claim_record::Claim;
use crate::schema::{claim_record, network, rewrite, validate};
use crate::{Error, schema};

/// Maximum time that the store watcher blocks before it checks for shutdown and periodic work.
pub(in crate::cluster) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The entries of a listing, by key.
type Index<'a> = BTreeMap<&'a str, &'a Entry>;

fn index(entries: &[Entry]) -> Index<'_> {
    entries.iter().map(|entry| (entry.key.as_str(), entry)).collect()
}

/// Rewrites this host's missing records and deletes the obsolete ones that a restore brought back. The caller must
/// retry on error.
pub(super) fn restore_local_records(
    cx: &Context,
    managers: &Managers,
    cluster: &ClusterRecords,
    entries: &[Entry],
) -> Result<(), store::Error> {
    let stored = index(entries);
    let registry = cx.registry.lock();
    // An attach in progress holds its endpoint's lock while it waits for the store.
    let ready = registry.endpoints.keys().filter(|id| !registry.endpoints.is_changing(id));
    let endpoints: Vec<EndpointId> = ready.cloned().collect();
    // Every host tries to restore each network, and the first write wins.
    let networks: Vec<_> = registry.ready_networks().cloned().collect();
    let mut stale_records = apply::stale_networks(&registry, entries);
    stale_records.extend(superseded_networks(&registry, entries));
    drop(registry);

    delete_obsolete_endpoints(cx, entries)?;
    for txn in stale_records {
        check_restore("previously deleted record", cx.store.commit(txn))?;
    }
    for network in networks.iter().filter(|n| !stored.contains_key(schema::network_key(&n.id).as_str())) {
        let txn = schema::put_network_record(network, snapshot::network_record(cluster, network), None);
        check_restore(network.name.as_str(), cx.store.commit(txn))?;
    }
    let (restored, _) = cx.store.list(schema::NETWORKS)?;
    for txn in networks.iter().filter_map(|network| restore_update(network, &restored)) {
        check_restore("network update", cx.store.commit(txn))?;
    }

    if eviction::is_removed(cx, cluster, entries)? {
        return Ok(());
    }
    for id in &endpoints {
        if !restore_uncontested(cx, id, &stored)? {
            restore::restore_lost_endpoint(cluster, id, &|id| detach::detach(cx, managers, id));
        }
    }
    restore_kept_claims(cx, &stored)?;
    for txn in managers.host_access.missing_records(cx, &stored.keys().copied().collect()) {
        check_restore("host access addresses", cx.store.commit(txn))?;
    }
    Ok(())
}

fn delete_obsolete_endpoints(cx: &Context, entries: &[Entry]) -> Result<(), store::Error> {
    for entry in entries.iter().filter(|entry| entry.key.starts_with(schema::ENDPOINTS)) {
        let Ok(endpoint) = validate::endpoint(&entry.key, &entry.value) else { continue };
        let mut registry = cx.registry.lock();
        if endpoint.host == cx.this_host.id && !registry.endpoints.contains_key(&endpoint.id) {
            registry.obsolete.insert(endpoint.id.clone(), endpoint);
        }
    }
    obsolete::delete_all(cx).map_err(interrupted)
}

/// Rewrites the missing claims of this host's stopped containers.
fn restore_kept_claims(cx: &Context, stored: &Index<'_>) -> Result<(), store::Error> {
    let missing: Vec<String> = cx
        .registry
        .lock()
        .ledger()
        .slots()
        .filter(|slot| slot.is_held && slot.user.is_none() && !stored.contains_key(slot.place.key.as_str()))
        .map(|slot| slot.place.key.clone())
        .collect();
    for key in missing {
        let txn = Txn::new().absent(&key).put(&key, Claim::new(&cx.this_host.id).value());
        check_restore(&key, cx.store.commit(txn))?;
    }
    Ok(())
}

/// Releases the claims that the backup has brought back, and forgets the addresses that it gives to other hosts.
pub(super) fn reconcile_claims(cx: &Context) -> Result<(), store::Error> {
    let (entries, revision) = cx.store.list(schema::CLAIMS)?;
    slots::observe_all(&mut cx.registry.lock(), &cx.this_host.id, &entries, revision);
    claims::flush(cx).map_err(interrupted)
}

fn interrupted(error: Error) -> store::Error {
    store::Error::Unavailable { operation: "rewrite", object: "this host's records".into(), reason: error.to_string() }
}

/// Returns transactions that delete the networks from the backup whose name or VNI a later network has taken. This
/// needs no tombstone, which a restart would have lost.
fn superseded_networks(registry: &Registry, entries: &[Entry]) -> Vec<Txn> {
    let started = entries.iter().find(|entry| entry.key == epoch_keys::CURRENT).map_or(0, |entry| entry.revision);
    let from_backup = entries.iter().filter(|e| e.key.starts_with(schema::NETWORKS) && e.revision < started);
    let from_backup = from_backup.filter_map(|entry| validate::network(&entry.key, &entry.value).ok());
    from_backup.filter(|old| is_superseded(registry, old)).map(|old| schema::delete_network(&old)).collect()
}

fn is_superseded(registry: &Registry, old: &Network) -> bool {
    let mut colliding =
        registry.ready_networks().filter(|new| new.name == old.name || (new.vni.is_some() && new.vni == old.vni));
    // A network with endpoints cannot have been removed, so it is the later one.
    !registry.networks.contains_key(&old.id) && colliding.any(|new| !registry.endpoints.on(&new.id).is_empty())
}

/// Writes a local endpoint's missing or outdated record. Returns `false` if its name or a claim needs attention.
fn restore_uncontested(cx: &Context, id: &EndpointId, stored: &Index<'_>) -> Result<bool, store::Error> {
    let _guard = cx.locks.endpoint(id);
    let Some((network, endpoint)) = cx.registry.lock().committed_endpoint(id) else { return Ok(true) };
    if cx.registry.lock().ledger().used_by(id).any(|slot| !slot.is_held) {
        return Ok(false);
    }
    let name = endpoint.display_name();
    let endpoint = cx.records.stored_form(&endpoint);
    let Some(record) = stored.get(schema::endpoint_key(&endpoint).as_str()) else {
        return check_restore(&name, cx.store.commit(schema::put_endpoint(&network, &endpoint, None)));
    };

    if validate::endpoint(&record.key, &record.value).is_ok_and(|old| old != *endpoint) {
        // DHCP may have changed the addresses since the backup was made.
        let txn = Txn::new()
            .unchanged(&record.key, record.revision)
            .put(&record.key, rewrite::rewritten(&record.value, &*endpoint));
        check_restore(&name, cx.store.commit(txn))?;
    }

    let is_indexed = schema::endpoint_index_keys(&network, &endpoint)
        .iter()
        .all(|key| stored.get(key.as_str()).is_some_and(|index| index.value == id.as_str().as_bytes()));
    let has_claims = schema::claim_keys(&network, &endpoint).iter().all(|key| {
        stored.get(key.as_str()).is_some_and(|claim| claim_record::belongs_to(&claim.value, &endpoint.host))
    });
    Ok(has_claims && is_indexed)
}

/// Builds the transaction that rewrites `network` if the store was restored to a time before its last update.
fn restore_update(network: &Network, entries: &[Entry]) -> Option<Txn> {
    let key = schema::network_key(&network.id);
    let entry = entries.iter().find(|entry| entry.key == key)?;
    let stored: Network = schema::read(&key, &entry.value).ok()?;
    // A client that is first to restore another host's network is recorded as its creator.
    let has_wrong_creator = stored.client.is_some() && stored.client != network.client;
    if stored.history.generation >= network.history.generation && !has_wrong_creator {
        return None;
    }

    let record = network::updated_network_json(&entry.value, &Network { parent: stored.parent, ..network.clone() });
    Some(Txn::new().unchanged(key.clone(), entry.revision).put(key, record))
}

/// Rewrites the permanent records of the hosts that joined after the backup was made, so that all hosts wait for them.
pub(super) fn restore_hosts(cx: &Context, entries: &[Entry]) -> Result<(), store::Error> {
    let stored = index(entries);
    let hosts: Vec<_> = cx.registry.lock().hosts.values().map(|known| known.host.clone()).collect();
    for host in hosts.iter().filter(|host| !stored.contains_key(schema::known_key(&host.id).as_str())) {
        let key = schema::known_key(&host.id);
        let txn = Txn::new().absent(schema::removed_key(&host.id)).absent(&key).put(key, schema::json(host));
        check_restore(&host.name, cx.store.commit(txn))?;
    }
    Ok(())
}

/// Restores the cached endpoints of those `hosts` that have not started to rewrite their records. Their containers may
/// be running without a connected daemon, so their addresses must stay allocated and reachable.
pub(super) fn restore_cached_endpoints(
    cx: &Context,
    cluster: &ClusterRecords,
    entries: &[Entry],
    hosts: &BTreeSet<HostId>,
) -> Result<(), store::Error> {
    let stored = index(entries);
    let mut lost: BTreeMap<HostId, Vec<Txn>> = BTreeMap::new();
    let registry = cx.registry.lock();
    for endpoint in registry.remote.values() {
        if !hosts.contains(&endpoint.host) || stored.contains_key(schema::endpoint_key(endpoint).as_str()) {
            continue;
        }
        let txns = lost.entry(endpoint.host.clone()).or_default();
        if let Some(network) = registry.networks.get(&endpoint.network) {
            let txn = schema::put_endpoint(network, endpoint, None);
            txns.push(schema::reuse_claims(txn, &endpoint.host, |key| stored.get(key).copied()));
        }
    }
    drop(registry);

    let started = [true, false].map(|confirmed| epoch_keys::host_value(cluster.epoch.id(), confirmed).into_bytes());
    for (host, txns) in lost {
        let key = epoch_keys::host_key(&host);
        let state = cx.store.get(&key)?;
        if state.as_ref().is_some_and(|state| started.contains(&state.value)) {
            continue;
        }

        for txn in txns {
            let txn = match &state {
                Some(state) => txn.unchanged(&key, state.revision),
                None => txn.absent(&key),
            };
            check_restore("container of another host", cx.store.commit(txn.exists(schema::known_key(&host))))?;
        }
    }
    Ok(())
}

/// Replaces the cached revisions with those in `entries`, which is a listing of the restored store.
pub(super) fn reload_revisions(cx: &Context, entries: &[Entry]) {
    let stored = index(entries);
    let mut registry = cx.registry.lock();
    registry.update_ledger(Input::StoreReplaced);
    let Registry { networks, endpoints, addresses, .. } = &mut *registry;

    let revision_of = |key: &str| stored.get(key).map(|entry| entry.revision);
    networks.reset_revisions(|id| revision_of(&schema::network_key(id)));
    endpoints.reset_revisions(|endpoint| revision_of(&schema::endpoint_key(endpoint)));
    addresses.revision = revision_of(schema::ADDRESS_SPACE);
}

/// Logs the outcome of restoring a record. Returns `false` after a conflict.
fn check_restore(record: &str, outcome: Result<store::Commit, store::Error>) -> Result<bool, store::Error> {
    match outcome {
        Ok(commit) => {
            tracing::warn!(record, revision = commit.revision, "resynchronized store record");
            Ok(true)
        }
        Err(error) if error.is_conflict() => {
            tracing::info!(record, "record already exists or has changed in the store");
            Ok(false)
        }
        // The members of a managed cluster restore what its clients may not write.
        Err(store::Error::Denied(_)) => Ok(false),
        Err(error) => {
            tracing::warn!(record, %error, "failed to resynchronize store record");
            Err(error)
        }
    }
}

/// Retries writing the local endpoints whose records are missing from the store.
pub(in crate::cluster) fn restore_lost_endpoints(cx: &Context, managers: &Managers, cluster: &ClusterRecords) {
    let lost = cx.registry.lock().endpoints.lost();
    for id in &lost {
        restore::restore_lost_endpoint(cluster, id, &|id| detach::detach(cx, managers, id));
    }
}
