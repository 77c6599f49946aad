//! Implements watches by waiting for a change with a blocking query, then comparing successive list results.

use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::http::Server;
use super::responses::Pair;
use super::{Consul, http, request_error};
use crate::remote::{RequestError, Sender};
use crate::{Batch, Error, Event, EventKind};

/// Number of recent list results that are cached so that a watch can resume from them.
const MAX_CACHED_LISTS: usize = 32;
/// Maximum age of a revision from which a watch may start. Consul drops tombstones after 15 minutes and then reports a
/// lower index, which would hide deletions.
const MAX_RESUME_AGE: Duration = Duration::from_secs(600);
/// Minimum interval between timestamped samples of the store's index.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(20);

/// Maps each listed key, without the store prefix, to the revision of its last change.
type KeyRevisions = Arc<HashMap<String, u64>>;

/// The position of a watch, and the keys that existed at that position.
pub(crate) struct WatchCursor {
    prefix: String,
    /// The Consul index to pass to the next blocking query.
    index: u64,
    /// The last revision delivered to the receiver.
    revision: u64,
    key_revisions: KeyRevisions,
}

/// Recent list results and index samples, cached because Consul keeps no history.
#[derive(Default)]
pub(super) struct ListCache(Mutex<CacheState>);

#[derive(Default)]
struct CacheState {
    lists: VecDeque<(String, u64, KeyRevisions)>,
    indexes: VecDeque<(Instant, u64)>,
}

impl ListCache {
    pub(super) fn insert(&self, prefix: &str, revision: u64, key_revisions: &KeyRevisions) {
        let mut state = self.0.lock();
        state.lists.retain(|(other, at, _)| (other.as_str(), *at) != (prefix, revision));
        state.lists.push_back((prefix.to_owned(), revision, Arc::clone(key_revisions)));
        if state.lists.len() > MAX_CACHED_LISTS {
            state.lists.pop_front();
        }
    }

    fn find(&self, prefix: &str, revision: u64) -> Option<KeyRevisions> {
        let state = self.0.lock();
        let found = state.lists.iter().find(|(other, at, _)| (other.as_str(), *at) == (prefix, revision));
        found.map(|(_, _, key_revisions)| Arc::clone(key_revisions))
    }

    /// Records the current index of the whole KV store.
    pub(super) fn reached(&self, index: u64) {
        let mut state = self.0.lock();
        let now = Instant::now();
        if state.indexes.back().is_none_or(|(at, last)| now - *at >= SAMPLE_INTERVAL || *last > index) {
            state.indexes.push_back((now, index));
        }

        // Keep one expired sample, which covers the period up to the next sample.
        while state.indexes.get(1).is_some_and(|(at, _)| now - *at > MAX_RESUME_AGE) {
            state.indexes.pop_front();
        }
    }

    /// Returns whether Consul still has tombstones for all deletions after `revision`.
    fn is_recent(&self, revision: u64) -> bool {
        let state = self.0.lock();
        let oldest = state.indexes.iter().find(|(at, _)| at.elapsed() <= MAX_RESUME_AGE);
        oldest.is_some_and(|(_, index)| revision >= *index)
    }
}

impl Consul {
    /// Returns the revision of each key in `pairs`, excluding the backend's internal keys.
    pub(super) fn key_revisions(&self, pairs: &[Pair]) -> KeyRevisions {
        let mut revisions = HashMap::new();
        for pair in pairs {
            if let Some(key) = self.prefix.strip(&pair.key) {
                revisions.insert(key, pair.modify_index);
            }
        }
        Arc::new(revisions)
    }

    pub(super) async fn start_watch(
        &self,
        server: &Server,
        prefix: &str,
        after: Option<u64>,
    ) -> Result<WatchCursor, RequestError> {
        let cursor =
            |index, revision, key_revisions| WatchCursor { prefix: prefix.to_owned(), index, revision, key_revisions };
        if let Some(after) = after
            && let Some(key_revisions) = self.lists.find(prefix, after)
        {
            return Ok(cursor(after, after, key_revisions));
        }

        let (pairs, index) = self.list_consistent(server, prefix).await?;
        let key_revisions = self.key_revisions(&pairs);
        let Some(after) = after else { return Ok(cursor(index, index, key_revisions)) };

        if after >= index {
            let current = self.quorum_read(server).await?;
            if after > current {
                return Err(RequestError::Final(Error::RevisionRolledBack { observed: after, current }));
            }
            if after == current || self.lists.is_recent(after) {
                return Ok(cursor(index, after, key_revisions));
            }
        }
        Err(RequestError::Final(Error::Compacted { oldest: index }))
    }

    pub(super) async fn run_watch(
        &self,
        server: &Server,
        cursor: &mut WatchCursor,
        sender: &Sender,
    ) -> Result<Infallible, RequestError> {
        let path = format!("/v1/kv/{}?recurse", http::escape(&self.prefix.full(&cursor.prefix)));
        // List before waiting, so that changes made while disconnected arrive immediately.
        loop {
            let response = server.wait(&path).await?;
            let (mut pairs, mut index) = self.pairs(&response)?;
            sender.connected(true);
            if index < cursor.index {
                // A lower index means a stale leader, dropped tombstones or a restored store. A consistent list and the
                // index of the whole store distinguish these cases.
                (pairs, index) = self.list_consistent(server, &cursor.prefix).await?;
                self.quorum_read(server).await?;
            }

            self.advance(cursor, &pairs, index, sender).await?;
            self.await_change(server, cursor).await?;
        }
    }

    /// Waits until the index of the cursor's prefix changes.
    ///
    /// A blocking query returns its whole result even if it times out. This one therefore requests only the first level
    /// of key names, for which Consul reports the same index as for the recursive list.
    async fn await_change(&self, server: &Server, cursor: &WatchCursor) -> Result<(), RequestError> {
        let prefix = http::escape(&self.prefix.full(&cursor.prefix));
        let index = cursor.index.max(1);
        let wait = http::BLOCKING_QUERY_WAIT.as_secs();
        let query = format!("/v1/kv/{prefix}?keys&separator=/&index={index}&wait={wait}s");

        loop {
            let response = server.wait(&query).await?;
            match response.status {
                200 | 404 if response.index == Some(index) => {}
                200 | 404 => return Ok(()),
                _ => return Err(request_error(&response)),
            }
        }
    }

    /// Sends the differences between `pairs` and the cursor's keys as one batch, then advances the cursor.
    async fn advance(
        &self,
        cursor: &mut WatchCursor,
        pairs: &[Pair],
        index: u64,
        sender: &Sender,
    ) -> Result<(), RequestError> {
        let key_revisions = self.key_revisions(pairs);
        let baseline = self.revisions.baseline();
        if has_regressed(&cursor.key_revisions, &key_revisions) {
            // A key's revision decreases only if the store was restored. Notify all watches.
            self.revisions.replaced(baseline, index);
            return Err(RequestError::Lost("the store was restored from a backup".to_owned()));
        }

        let mut events = Vec::new();
        for pair in pairs {
            let Some(key) = self.prefix.strip(&pair.key) else { continue };
            if cursor.key_revisions.get(&key) != Some(&pair.modify_index) {
                let value = pair.value().map_err(RequestError::Lost)?;
                events.push(Event { key, kind: EventKind::Put(value), revision: pair.modify_index });
            }
        }
        events.sort_by(|a, b| (a.revision, &a.key).cmp(&(b.revision, &b.key)));

        // Revisions must increase even if Consul's index fell because it dropped tombstones.
        let revision = index.max(cursor.revision + 1);
        let mut removed: Vec<&String> =
            cursor.key_revisions.keys().filter(|key| !key_revisions.contains_key(*key)).collect();
        removed.sort();
        for key in removed {
            events.push(Event { key: key.clone(), kind: EventKind::Delete, revision });
        }

        if !events.is_empty() {
            // Queue the batch before advancing the cursor, because a failover may cancel this await.
            sender.push(Batch { revision, events }).await;
            cursor.revision = revision;
            self.revisions.reached(index);
            self.lists.insert(&cursor.prefix, revision, &key_revisions);
        }

        cursor.index = index;
        cursor.key_revisions = key_revisions;
        Ok(())
    }
}

/// Returns whether the revision of any key has decreased.
fn has_regressed(before: &KeyRevisions, after: &KeyRevisions) -> bool {
    before.iter().any(|(key, old)| after.get(key).is_some_and(|new| new < old))
}
