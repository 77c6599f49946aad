//! The LANs that this host listens to, and the networks whose next addresses are to be probed.

use crate::managers::probe::lan::Lan;
use model::{LinkName, NetworkId};
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

/// The open LANs, and the work of the thread that probes ahead of time.
#[derive(Default)]
pub(crate) struct Lans {
    inner: Mutex<Inner>,
    changed: Condvar,
}

#[derive(Default)]
struct Inner {
    open: BTreeMap<LinkName, Arc<Lan>>,
    due: VecDeque<NetworkId>,
    stopped: bool,
}

/// What that thread is to do.
pub(crate) enum Task {
    /// Probe the addresses that this network gives out next.
    Probe(NetworkId),
    /// Read what the open LANs have heard, and close the idle ones.
    Review,
}

impl Lans {
    /// The LAN of a parent, if it is open.
    pub(crate) fn get(&self, parent: &LinkName) -> Option<Arc<Lan>> {
        self.inner.lock().open.get(parent).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Lan>> {
        self.inner.lock().open.values().cloned().collect()
    }

    /// Keeps a LAN open. If another thread was quicker, returns that thread's.
    pub(crate) fn keep(&self, lan: Lan) -> Arc<Lan> {
        let kept = Arc::clone(self.inner.lock().open.entry(lan.place.parent.clone()).or_insert_with(|| Arc::new(lan)));
        self.changed.notify_all();
        kept
    }

    /// Closes these LANs, and forgets what was heard there. Returns whether there were any.
    pub(crate) fn close(&self, which: impl Fn(&Lan) -> bool) -> bool {
        let mut inner = self.inner.lock();
        let before = inner.open.len();
        inner.open.retain(|_, lan| !which(lan));
        inner.open.len() < before
    }

    /// Has the thread probe a network's next addresses.
    pub(crate) fn queue(&self, network: &NetworkId) {
        let mut inner = self.inner.lock();
        if !inner.due.contains(network) {
            inner.due.push_back(network.clone());
            self.changed.notify_all();
        }
    }

    /// Ends the thread.
    pub(crate) fn stop(&self) {
        *self.inner.lock() = Inner { stopped: true, ..Inner::default() };
        self.changed.notify_all();
    }

    /// Waits for the thread's next task; none at the end. Without an open LAN there is no review.
    pub(crate) fn next(&self, review_at: Instant) -> Option<Task> {
        let mut inner = self.inner.lock();
        while !inner.stopped {
            let left = review_at.saturating_duration_since(Instant::now());
            if left.is_zero() && !inner.open.is_empty() {
                return Some(Task::Review);
            }
            if let Some(network) = inner.due.pop_front() {
                return Some(Task::Probe(network));
            }
            if inner.open.is_empty() {
                self.changed.wait(&mut inner);
            } else {
                self.changed.wait_for(&mut inner, left);
            }
        }
        None
    }
}
