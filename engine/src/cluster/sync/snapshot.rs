//! Caches a snapshot of the shared store in the local store, so that the daemon can start during an outage.

use std::collections::{BTreeMap, BTreeSet};

use model::{HostId, Network};
use store::{Batch, Entry, Event, EventKind, MAX_BYTES, MAX_OPERATIONS, Txn};

use crate::cluster::outage::local_copies;
use crate::cluster::outage::local_copies::SNAPSHOT_REVISION;
use crate::cluster::records::ClusterRecords;
use crate::registry::Registry;
use crate::schema;
use crate::schema::{SNAPSHOT, keys, network, rewrite};

/// Maximum total size of the keys and values in one snapshot transaction, which leaves room for its revision.
const MAX_TXN_BYTES: usize = MAX_BYTES - 1024;

/// Replaces the cached snapshot with `entries`.
pub(crate) fn save_snapshot(cluster: &ClusterRecords, entries: &[Entry], revision: u64) {
    let known: BTreeSet<&str> = entries.iter().map(|e| e.key.as_str()).collect();
    let cached = match cluster.local.list(SNAPSHOT) {
        Ok((cached, _)) => cached,
        Err(error) => {
            tracing::warn!(%error, "failed to read the cached store snapshot");
            return;
        }
    };

    let mut events = Vec::new();
    for entry in &cached {
        if let Some(key) = entry.key.strip_prefix(SNAPSHOT)
            && !known.contains(key)
        {
            events.push(Event { key: key.to_owned(), kind: EventKind::Delete, revision });
        }
    }
    for entry in entries {
        events.push(Event { key: entry.key.clone(), kind: EventKind::Put(entry.value.clone()), revision });
    }
    update_snapshot(cluster, &Batch { revision, events });
}

/// Applies `batch` to the cached snapshot without waiting for the commit.
pub(crate) fn update_snapshot(cluster: &ClusterRecords, batch: &Batch) {
    // Use only the last value of each key, because a transaction can change a key only once.
    let mut last: BTreeMap<&str, Option<Vec<u8>>> = BTreeMap::new();
    {
        let registry = cluster.registry.lock();
        for event in &batch.events {
            if let Some(cached) = value_to_cache(&registry, &cluster.this_host.id, event) {
                last.insert(&event.key, cached);
            }
        }
    }

    let mut txn = Txn::new();
    let mut bytes = 0;
    for (key, value) in last {
        let key = format!("{SNAPSHOT}{key}");
        let size = key.len() + value.as_ref().map_or(0, Vec::len);
        // An oversized record or invalid key would fail the whole transaction.
        if size > MAX_TXN_BYTES || Txn::new().delete(key.clone()).validate().is_err() {
            tracing::warn!(key, bytes = size, "record does not fit in the cached store snapshot; skipping it");
            continue;
        }

        if bytes + size > MAX_TXN_BYTES || txn.changes.len() + 1 >= MAX_OPERATIONS {
            // Do not wait for the commit, because a slightly stale snapshot is acceptable.
            drop(cluster.local.submit(std::mem::take(&mut txn)));
            bytes = 0;
        }
        bytes += size;
        txn = match value {
            Some(value) => txn.put(key, value),
            None => txn.delete(key),
        };
    }

    drop(cluster.local.submit(txn.put(SNAPSHOT_REVISION, batch.revision.to_string())));
}

/// Caches a network that this host just created, in case an outage starts before the watch reports it.
pub(in crate::cluster) fn cache_network(cluster: &ClusterRecords, network: &Network) {
    let key = format!("{SNAPSHOT}{}", schema::network_key(&network.id));
    // No wait is needed, because this store commits in order and an attach waits for its own, later record.
    drop(cluster.local.submit(Txn::new().put(key, network::network_json(network))));
}

/// Serializes a network to restore its shared record, preserving unknown fields from the cached copy.
pub(crate) fn network_record(cluster: &ClusterRecords, network: &Network) -> Vec<u8> {
    let cached = cluster.local.get(&format!("{SNAPSHOT}{}", schema::network_key(&network.id)));
    match cached {
        Ok(Some(entry)) => rewrite::rewritten(&entry.value, network),
        _ => network::network_json(network),
    }
}

/// Returns the value to cache for `event`, `Some(None)` to delete the key, or `None` to ignore the event.
fn value_to_cache(registry: &Registry, local_host: &HostId, event: &Event) -> Option<Option<Vec<u8>>> {
    let key = event.key.as_str();
    // Host liveness would be stale after a restart, and local copies are never taken from the shared store.
    if key.starts_with(schema::HOSTS) || local_copies::is_local_host_access_key(key, local_host) {
        return None;
    }

    let EventKind::Put(value) = &event.kind else {
        let is_own = key.starts_with(schema::ENDPOINTS)
            && keys::endpoint_id(key).is_some_and(|id| registry.endpoints.contains_key(&id));
        return if is_own { None } else { Some(None) };
    };
    if key.starts_with(schema::ENDPOINTS) {
        let id = keys::endpoint_id(key)?;
        return registry.remote.contains_key(&id).then(|| Some(value.clone()));
    }

    // Cache the definition that this host loaded, because its endpoints were configured from it.
    let record = match keys::network_id(key).and_then(|id| registry.networks.get(&id)) {
        Some(known) => rewrite::rewritten(value, known),
        None => value.clone(),
    };
    Some(Some(record))
}
