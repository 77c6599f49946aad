//! The ordered feed of registry changes, which managers and DNS subscribers consume.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use model::{EndpointId, HostId, NetworkId};
use parking_lot::{Condvar, Mutex};

use crate::registry::watch_set::WatchSet;

/// Number of changes that a subscriber may fall behind before it must start over. Managers never miss a change.
const MAX_LAG: usize = 4096;

/// A change to the registry or to a watched store key. Consumers read the current value from the registry.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    /// An endpoint on this host was added, updated or removed.
    LocalEndpoint(EndpointId),
    /// An endpoint on another host was written at store revision `revision`, or removed (revision 0).
    RemoteEndpoint {
        network: NetworkId,
        id: EndpointId,
        revision: u64,
    },
    /// A host changed its underlay address, failed or recovered.
    Host(HostId),
    /// A host may have joined or left the cluster, or changed its record.
    Members,
    NetworkRemoved(NetworkId),
    /// The DNS manager's entries for the Docker containers with these IDs changed.
    DockerContainers(Vec<String>),
    /// A watched key that the registry does not interpret was written or deleted.
    Record(store::Event),
    /// The store was listed again, so deletions may have been missed. The listed records follow as changes.
    Resync(Arc<Listing>),
}

/// The keys that a listing found, among those that the registry does not interpret.
#[derive(Debug)]
pub(crate) struct Listing {
    keys: BTreeSet<String>,
    scope: WatchSet,
}

impl Listing {
    pub(crate) fn new(keys: BTreeSet<String>, scope: WatchSet) -> Self {
        Self { keys, scope }
    }

    /// Returns whether the listing covered `key` and did not find it.
    pub(crate) fn is_missing(&self, key: &str) -> bool {
        self.scope.covers(key) && !self.keys.contains(key)
    }
}

/// A log of recent changes. Changes are published under the registry lock, which defines their order.
#[derive(Debug, Default)]
pub(crate) struct ChangeFeed {
    log: Mutex<ChangeLog>,
    published: Condvar,
}

#[derive(Debug, Default)]
struct ChangeLog {
    recent: VecDeque<Change>,
    /// Number of changes ever published.
    position: u64,
    /// Number of changes at the end of `recent` that the managers have not received.
    undelivered: usize,
    closed: bool,
}

impl ChangeFeed {
    pub(crate) fn publish(&self, change: Change) {
        let mut log = self.log.lock();
        log.recent.push_back(change);
        log.position += 1;
        log.undelivered += 1;

        let excess = log.recent.len().saturating_sub(log.undelivered.max(MAX_LAG));
        log.recent.drain(..excess);
        self.published.notify_all();
    }

    /// Returns the changes that the managers have not received, and marks them as delivered.
    pub(crate) fn take_undelivered(&self) -> Vec<Change> {
        let mut log = self.log.lock();
        let first = log.recent.len() - log.undelivered;
        log.undelivered = 0;
        log.recent.range(first..).cloned().collect()
    }

    /// Returns a cursor that points after the latest change.
    pub(crate) fn cursor(&self) -> u64 {
        self.log.lock().position
    }

    /// Waits up to `timeout` for changes after `cursor`, and advances it.
    ///
    /// Returns `None` if the feed is closed or the subscriber is more than [`MAX_LAG`] changes behind.
    pub(crate) fn read(&self, cursor: &mut u64, timeout: Duration) -> Option<Vec<Change>> {
        let mut log = self.log.lock();
        self.published.wait_while_for(&mut log, |log| log.position == *cursor && !log.closed, timeout);
        let lag = usize::try_from(log.position - *cursor).ok()?;
        if lag > MAX_LAG || log.closed {
            return None;
        }

        *cursor = log.position;
        Some(log.recent.range(log.recent.len() - lag..).cloned().collect())
    }

    /// Ends all subscriptions.
    pub(crate) fn close(&self) {
        self.log.lock().closed = true;
        self.published.notify_all();
    }
}
