//! State shared with the background probe thread.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use model::{LinkName, NetworkId};
use parking_lot::{Condvar, Mutex};

use crate::managers::probe::lan_listener::LanListener;

/// The open listeners and the work queue of the probe thread.
#[derive(Default)]
pub(crate) struct Listeners {
    inner: Mutex<Inner>,
    changed: Condvar,
}

#[derive(Default)]
struct Inner {
    open: BTreeMap<LinkName, Arc<LanListener>>,
    due: VecDeque<NetworkId>,
    stopped: bool,
}

/// A unit of work for the probe thread.
pub(crate) enum Task {
    /// Probe the addresses that this network will allocate next.
    Probe(NetworkId),
    /// Process the frames that the listeners received, and close idle listeners.
    Review,
}

impl Listeners {
    pub(crate) fn get(&self, parent: &LinkName) -> Option<Arc<LanListener>> {
        self.inner.lock().open.get(parent).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<LanListener>> {
        self.inner.lock().open.values().cloned().collect()
    }

    /// Registers and returns `lan`, or returns the existing listener if another thread registered one first.
    pub(crate) fn insert(&self, lan: LanListener) -> Arc<LanListener> {
        let listener =
            Arc::clone(self.inner.lock().open.entry(lan.interface.parent.clone()).or_insert_with(|| Arc::new(lan)));
        self.changed.notify_all();
        listener
    }

    /// Closes the listeners that match `filter`, discarding their results. Returns whether any matched.
    pub(crate) fn close(&self, filter: impl Fn(&LanListener) -> bool) -> bool {
        let mut inner = self.inner.lock();
        let before = inner.open.len();
        inner.open.retain(|_, lan| !filter(lan));
        inner.open.len() < before
    }

    /// Queues `network` for background probing, unless it is already queued.
    pub(crate) fn queue(&self, network: &NetworkId) {
        let mut inner = self.inner.lock();
        if !inner.due.contains(network) {
            inner.due.push_back(network.clone());
            self.changed.notify_all();
        }
    }

    /// Closes all listeners and makes the probe thread exit.
    pub(crate) fn stop(&self) {
        *self.inner.lock() = Inner { stopped: true, ..Inner::default() };
        self.changed.notify_all();
    }

    /// Blocks until a task is due, or returns `None` on shutdown. Reviews occur only while a listener is open.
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
