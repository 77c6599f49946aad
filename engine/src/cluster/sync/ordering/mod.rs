//! Keeps a late watch event or listing from overwriting newer state.
//!
//! An operation updates this host's state as soon as the store responds, which can be long before the watch gets that
//! far. Every record that this host writes or reads is therefore remembered until the watch has passed its revision,
//! and replaces any older version that arrives meanwhile. Consumers may see a version twice, but never an older one.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use parking_lot::Mutex;
use store::{Change, Entry, Error, Event, EventKind, Layer, Pending, Store, Txn};

use crate::cluster::epoch::remembered::EpochState;
use crate::schema;

/// The records that this host knows ahead of its watch, by watched prefix. Its lock is taken after the registry's.
///
/// Hold the registry lock from a correction until its result is applied, or an operation could overtake it again.
#[derive(Debug, Default)]
pub(crate) struct NewerRecords(Mutex<BTreeMap<String, Prefix>>);

/// One watched prefix. The store orders events only within a prefix.
#[derive(Debug, Default)]
struct Prefix {
    /// The revision that the listing and the watch have reached.
    position: u64,
    /// The latest known version of each key that changed after `position`.
    newer: BTreeMap<String, Event>,
    /// The versions that were passed on ahead of the watch, which has not confirmed them yet.
    unconfirmed: BTreeMap<String, u64>,
}

impl Prefix {
    /// Forgets what the watch has passed, and returns the deletions that it skipped: Consul reports nothing about a key
    /// that was created and deleted between two polls.
    fn prune(&mut self) -> Vec<Event> {
        let position = self.position;
        let mut skipped = Vec::new();
        self.newer.retain(|_, event| event.revision > position);

        for (key, revision) in std::mem::take(&mut self.unconfirmed) {
            if revision > position || self.newer.contains_key(&key) {
                self.unconfirmed.insert(key, revision);
            } else {
                skipped.push(Event { key, kind: EventKind::Delete, revision: position });
            }
        }
        skipped
    }
}

impl NewerRecords {
    /// Starts over before all prefixes are listed again. This also drops the revisions of a store that was replaced.
    pub(super) fn reset(&self) {
        self.0.lock().clear();
    }

    /// Lists a `prefix` that is about to be watched, and remembers its newer records from now on.
    pub(in crate::cluster) fn list(&self, store: &dyn Store, prefix: &str) -> Result<(Vec<Entry>, u64), Error> {
        self.0.lock().insert(prefix.to_owned(), Prefix::default());
        let (entries, revision) = store.list(prefix)?;

        if let Some(listed) = self.0.lock().get_mut(prefix) {
            listed.position = revision;
            listed.prune();
        }
        Ok((entries, revision))
    }

    /// Brings `entries`, which [`Self::list`] returned for the prefixes under `scope`, up to date.
    pub(crate) fn correct_listing(&self, scope: &str, entries: &mut Vec<Entry>) {
        for (name, prefix) in self.0.lock().iter_mut() {
            if !name.starts_with(scope) || prefix.newer.is_empty() {
                continue;
            }

            entries.retain(|entry| !prefix.newer.contains_key(&entry.key));
            for Event { key, kind, revision } in prefix.newer.values() {
                if let EventKind::Put(value) = kind {
                    entries.push(Entry { key: key.clone(), value: value.clone(), revision: *revision });
                    prefix.unconfirmed.insert(key.clone(), *revision);
                }
            }
        }
    }

    /// Replaces each late event of the watch with the latest known version of its key.
    ///
    /// Dropping the event would be wrong, because no other follows if this host deleted a key that was already gone.
    pub(crate) fn correct_events(&self, events: &mut Vec<Event>) {
        let mut prefixes = self.0.lock();
        let mut advanced = BTreeSet::new();
        for event in events.iter_mut() {
            let Some((name, prefix)) = prefix_of(&mut prefixes, &event.key) else { continue };
            advanced.insert(name.clone());
            prefix.position = prefix.position.max(event.revision);
            prefix.unconfirmed.remove(&event.key);

            if let Some(newer) = prefix.newer.get(&event.key)
                && newer.revision > event.revision
            {
                event.clone_from(newer);
                prefix.unconfirmed.insert(event.key.clone(), event.revision);
            }
        }

        for name in advanced {
            if let Some(prefix) = prefixes.get_mut(&name) {
                events.extend(prefix.prune());
            }
        }
    }
}

fn prefix_of<'a>(prefixes: &'a mut BTreeMap<String, Prefix>, key: &str) -> Option<(&'a String, &'a mut Prefix)> {
    // Prefixes do not nest, so only the last one that sorts at or before `key` can match.
    let (name, prefix) = prefixes.range_mut::<str, _>((Unbounded, Included(key))).next_back()?;
    key.starts_with(name.as_str()).then_some((name, prefix))
}

/// Adds the responses of `store` to `records` before their callers see them.
pub(crate) fn wrap(store: Arc<dyn Store>, records: &Arc<NewerRecords>, epoch: &Arc<EpochState>) -> Arc<dyn Store> {
    Recorder { records: Arc::clone(records), epoch: Arc::clone(epoch) }.wrap(store)
}

#[derive(Debug, Clone)]
struct Recorder {
    records: Arc<NewerRecords>,
    epoch: Arc<EpochState>,
}

impl Recorder {
    /// Remembers the response to a request that was sent in `epoch`.
    fn record(&self, epoch: u64, event: Event) {
        let mut prefixes = self.records.0.lock();
        let Some((_, prefix)) = prefix_of(&mut prefixes, &event.key) else { return };
        let known = prefix.newer.get(&event.key).map_or(prefix.position, |newer| newer.revision);

        // The revisions of different epochs cannot be compared.
        if event.revision > known && epoch == self.epoch.id() {
            prefix.newer.insert(event.key.clone(), event);
        }
    }
}

impl Layer for Recorder {
    fn get(&self, store: &Arc<dyn Store>, key: &str) -> Result<Option<Entry>, Error> {
        let epoch = self.epoch.id();
        let found = store.get(key)?;

        // The revision of the address space vouches for all earlier networks, so it must not arrive before them.
        if key != schema::ADDRESS_SPACE
            && let Some(Entry { key, value, revision }) = found.clone()
        {
            self.record(epoch, Event { key, kind: EventKind::Put(value), revision });
        }
        Ok(found)
    }

    fn submit(&self, store: &Arc<dyn Store>, txn: Txn) -> Pending {
        let recorder = self.clone();
        let epoch = self.epoch.id();
        let changes = txn.changes.clone();

        store.submit(txn).then(move |outcome| {
            let commit = outcome?;
            for change in changes {
                let (key, kind) = match change {
                    Change::Put { key, value, .. } => (key, EventKind::Put(value)),
                    Change::Delete(key) => (key, EventKind::Delete),
                };
                recorder.record(epoch, Event { key, kind, revision: commit.revision });
            }
            Ok(commit)
        })
    }
}
