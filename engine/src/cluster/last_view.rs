//! The last view of the shared store, kept in the host's own: what a daemon goes by that starts while the shared one is
//! away.

use crate::cluster::own_records::{VIEW, VIEW_REVISION, is_own_shim};
use crate::state::State;
use crate::state::apply::{endpoint_id, network_id};
use crate::{Engine, Error, records};
use model::{HostId, Network};
use std::collections::{BTreeMap, BTreeSet};
use store::{Batch, Entry, Event, EventKind, MAX_BYTES, MAX_OPERATIONS, Txn};

/// How much of the view a transaction takes, in bytes.
const ROOM: usize = MAX_BYTES / 2;

impl Engine {
    /// The entries of the last view, and the shared store's revision at that time; 0 if there is none.
    pub(crate) fn last_view(&self) -> Result<(Vec<Entry>, u64), Error> {
        let kept = self.local.get(VIEW_REVISION).map_err(Error::store("read", VIEW_REVISION))?;
        let kept = kept.and_then(|e| String::from_utf8(e.value).ok()).and_then(|text| text.parse().ok());
        let (entries, _) = self.local.list(VIEW).map_err(Error::store("list", VIEW))?;
        // The revisions of the host's own store mean nothing here.
        let bare = |e: Entry| Entry { key: e.key[VIEW.len()..].to_owned(), revision: 0, ..e };
        Ok((entries.into_iter().map(bare).collect(), kept.unwrap_or_default()))
    }

    /// Writes the whole view to the host's own store.
    pub(crate) fn keep_view(&self, entries: &[Entry], revision: u64) {
        let known: BTreeSet<&str> = entries.iter().map(|e| e.key.as_str()).collect();
        let stale = match self.local.list(VIEW) {
            Ok((kept, _)) => kept,
            Err(error) => return tracing::warn!(%error, "failed to read the cached store snapshot"),
        };
        let stale = stale.into_iter().filter(|e| !e.key.strip_prefix(VIEW).is_some_and(|key| known.contains(key)));
        let deletes = stale.map(|e| Event { key: e.key[VIEW.len()..].to_owned(), kind: EventKind::Delete, revision });
        let puts =
            entries.iter().map(|e| Event { key: e.key.clone(), kind: EventKind::Put(e.value.clone()), revision });
        let events: Vec<Event> = deletes.chain(puts).collect();
        self.keep_changes(&Batch { revision, events });
    }

    /// Writes changes of the view to the host's own store; nobody waits for it.
    pub(crate) fn keep_changes(&self, batch: &Batch) {
        // The last state of each key: a transaction changes a key once.
        let mut last: BTreeMap<&str, Option<Vec<u8>>> = BTreeMap::new();
        {
            let state = self.state();
            for event in &batch.events {
                if let Some(kept) = kept(&state, &self.this_host.id, event) {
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
                drop(self.local.submit(std::mem::take(&mut txn)));
                bytes = 0;
            }
            bytes += more;
            txn = match value {
                Some(value) => txn.put(key, value),
                None => txn.delete(key),
            };
        }
        drop(self.local.submit(txn.put(VIEW_REVISION, batch.revision.to_string())));
    }

    /// Adds a network that this host has just made, because the store may go away before its watch tells of it.
    pub(crate) fn keep_network(&self, network: &Network) {
        let key = format!("{VIEW}{}", records::network_key(&network.id));
        // No wait is needed, because this store commits in order and an attach waits for its own, later record.
        drop(self.local.submit(Txn::new().put(key, records::network_json(network))));
    }

    /// A network's record, to be written again where the shared store lost it: with the fields of a later version, if
    /// it had any when it was last seen.
    pub(crate) fn network_record(&self, network: &Network) -> Vec<u8> {
        let seen = self.local.get(&format!("{VIEW}{}", records::network_key(&network.id)));
        match seen {
            Ok(Some(entry)) => records::rewritten(&entry.value, network),
            _ => records::network_json(network),
        }
    }
}

/// What is kept of a change: the value, none for a key that is gone. None at all: nothing.
fn kept(state: &State, me: &HostId, event: &Event) -> Option<Option<Vec<u8>>> {
    let key = event.key.as_str();
    // What this host knows of itself it writes itself; hosts live or not when it starts again.
    if key.starts_with(records::HOSTS) || is_own_shim(key, me) {
        return None;
    }
    let EventKind::Put(value) = &event.kind else {
        let is_own =
            key.starts_with(records::ENDPOINTS) && endpoint_id(key).is_some_and(|id| state.endpoints.contains_key(&id));
        return (!is_own).then_some(None);
    };
    if key.starts_with(records::ENDPOINTS) {
        let id = endpoint_id(key)?;
        return state.remote.contains_key(&id).then(|| Some(value.clone()));
    }
    // A network stays what it was when this host came to know it, also after a restart: endpoints here are made by it.
    let known = network_id(key).and_then(|id| state.networks.get(&id));
    Some(Some(known.map_or_else(|| value.clone(), |known| records::rewritten(value, known))))
}
