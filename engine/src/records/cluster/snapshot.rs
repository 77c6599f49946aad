//! The last view of the shared store, kept in the host's own: what a daemon goes by that starts while the shared one is
//! away.

use crate::records::cluster::ClusterRecords;
use crate::records::cluster::local_copies::{VIEW_REVISION, is_own_shim};
use crate::registry::Registry;
use crate::schema;
use crate::schema::VIEW;
use crate::schema::keys::{endpoint_id, network_id};
use crate::schema::network::network_json;
use crate::schema::rewrite::rewritten;
use model::{HostId, Network};
use std::collections::{BTreeMap, BTreeSet};
use store::{Batch, Entry, Event, EventKind, MAX_BYTES, MAX_OPERATIONS, Txn};

/// How much of the view a transaction takes, in bytes.
const ROOM: usize = MAX_BYTES / 2;

/// Writes the whole view to the host's own store.
pub(crate) fn keep_view(cluster: &ClusterRecords, entries: &[Entry], revision: u64) {
    let known: BTreeSet<&str> = entries.iter().map(|e| e.key.as_str()).collect();
    let stale = match cluster.local.list(VIEW) {
        Ok((kept, _)) => kept,
        Err(error) => return tracing::warn!(%error, "failed to read the cached store snapshot"),
    };
    let stale = stale.into_iter().filter(|e| !e.key.strip_prefix(VIEW).is_some_and(|key| known.contains(key)));
    let deletes = stale.map(|e| Event { key: e.key[VIEW.len()..].to_owned(), kind: EventKind::Delete, revision });
    let puts = entries.iter().map(|e| Event { key: e.key.clone(), kind: EventKind::Put(e.value.clone()), revision });
    let events: Vec<Event> = deletes.chain(puts).collect();
    keep_changes(cluster, &Batch { revision, events });
}

/// Writes changes of the view to the host's own store; nobody waits for it.
pub(crate) fn keep_changes(cluster: &ClusterRecords, batch: &Batch) {
    // The last state of each key: a transaction changes a key once.
    let mut last: BTreeMap<&str, Option<Vec<u8>>> = BTreeMap::new();
    {
        let registry = cluster.registry.lock();
        for event in &batch.events {
            if let Some(kept) = kept(&registry, &cluster.this_host.id, event) {
                last.insert(&event.key, kept);
            }
        }
    }
    let (mut txn, mut bytes) = (Txn::new(), 0);
    for (key, value) in last {
        let key = format!("{VIEW}{key}");
        let more = key.len() + value.as_ref().map_or(0, Vec::len);
        // One that the store refuses would take the others of its transaction along.
        if more > ROOM || Txn::new().delete(key.clone()).validate().is_err() {
            tracing::warn!(key, bytes = more, "record does not fit in the cached store snapshot; skipping it");
            continue;
        }
        if bytes + more > ROOM || txn.changes.len() + 1 >= MAX_OPERATIONS {
            // Not waited for: a view that is a moment old serves as well.
            drop(cluster.local.submit(std::mem::take(&mut txn)));
            bytes = 0;
        }
        bytes += more;
        txn = match value {
            Some(value) => txn.put(key, value),
            None => txn.delete(key),
        };
    }
    drop(cluster.local.submit(txn.put(VIEW_REVISION, batch.revision.to_string())));
}

/// Adds a network that this host has just made, because the store may go away before its watch tells of it.
pub(super) fn keep_network(cluster: &ClusterRecords, network: &Network) {
    let key = format!("{VIEW}{}", schema::network_key(&network.id));
    // No wait is needed, because this store commits in order and an attach waits for its own, later record.
    drop(cluster.local.submit(Txn::new().put(key, network_json(network))));
}

/// A network's record, to be written again where the shared store lost it: with the fields of a later version, if
/// it had any when it was last seen.
pub(crate) fn network_record(cluster: &ClusterRecords, network: &Network) -> Vec<u8> {
    let seen = cluster.local.get(&format!("{VIEW}{}", schema::network_key(&network.id)));
    match seen {
        Ok(Some(entry)) => rewritten(&entry.value, network),
        _ => network_json(network),
    }
}

/// What is kept of a change: the value, none for a key that is gone. None at all: nothing.
fn kept(registry: &Registry, me: &HostId, event: &Event) -> Option<Option<Vec<u8>>> {
    let key = event.key.as_str();
    // What this host knows of itself it writes itself; hosts live or not when it starts again.
    if key.starts_with(schema::HOSTS) || is_own_shim(key, me) {
        return None;
    }
    let EventKind::Put(value) = &event.kind else {
        let is_own = key.starts_with(schema::ENDPOINTS)
            && endpoint_id(key).is_some_and(|id| registry.endpoints.contains_key(&id));
        return (!is_own).then_some(None);
    };
    if key.starts_with(schema::ENDPOINTS) {
        let id = endpoint_id(key)?;
        return registry.remote.contains_key(&id).then(|| Some(value.clone()));
    }
    // A network stays what it was when this host came to know it, also after a restart: endpoints here are made by it.
    let known = network_id(key).and_then(|id| registry.networks.get(&id));
    Some(Some(known.map_or_else(|| value.clone(), |known| rewritten(value, known))))
}
