//! Tracks whether the shared store is reachable, and the work requested from the store watcher.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};
use store::Scope;

/// The state of the connection to the shared store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConnectionState {
    Reachable {
        since: Instant,
    },
    Unreachable {
        since: Instant,
        /// The most recent error.
        reason: String,
        /// Whether the store has not responded since the daemon started.
        awaiting_first_contact: bool,
    },
}

/// The lock for changing which prefixes are watched.
///
/// Hold it until the listed records are in the registry, so that no thread uses a network with missing endpoints.
pub(crate) type WatchScope<'a> = MutexGuard<'a, Option<Arc<dyn Scope>>>;

/// The shared store's connection state, and flags that request work from the background threads.
#[derive(Debug)]
pub(crate) struct Reachability {
    state: Mutex<ConnectionState>,
    /// Notified when the store becomes reachable and at shutdown.
    connected: Condvar,
    /// The handle for adding prefixes to the active watch, if there is one.
    scope: Mutex<Option<Arc<dyn Scope>>>,
    /// Whether the outbox needs to be flushed.
    pub(crate) flush_pending: AtomicBool,
    /// Whether the store must be listed again, for example because it may have been replaced.
    pub(crate) relist: AtomicBool,
    /// Whether this host must register again.
    pub(crate) unregistered: AtomicBool,
    /// Number of consecutive failures to load a network created on another host.
    pub(crate) load_failures: AtomicU32,
}

impl Reachability {
    pub(crate) fn new() -> Self {
        let reason = "not contacted yet".to_owned();
        Self {
            state: Mutex::new(ConnectionState::Unreachable {
                since: Instant::now(),
                reason,
                awaiting_first_contact: true,
            }),
            connected: Condvar::new(),
            scope: Mutex::default(),
            flush_pending: AtomicBool::new(false),
            relist: AtomicBool::new(false),
            unregistered: AtomicBool::new(false),
            load_failures: AtomicU32::new(0),
        }
    }

    pub(crate) fn state(&self) -> ConnectionState {
        self.state.lock().clone()
    }

    pub(crate) fn scope(&self) -> WatchScope<'_> {
        self.scope.lock()
    }

    pub(crate) fn is_reachable(&self) -> bool {
        matches!(self.state(), ConnectionState::Reachable { .. })
    }

    pub(crate) fn request_flush(&self) {
        self.flush_pending.store(true, Ordering::SeqCst);
    }

    pub(crate) fn request_relist(&self) {
        self.relist.store(true, Ordering::SeqCst);
    }

    /// Returns whether this host must register again, and clears the flag.
    pub(crate) fn take_unregistered(&self) -> bool {
        self.unregistered.swap(false, Ordering::SeqCst)
    }

    /// Marks the store as reachable. If it was unreachable, calls `notify` and returns `true`.
    ///
    /// `notify` runs under the lock, so that events are emitted in the order of the state changes.
    pub(crate) fn mark_reachable(&self, notify: impl FnOnce()) -> bool {
        let mut state = self.state.lock();
        let changed = matches!(*state, ConnectionState::Unreachable { .. });
        if changed {
            *state = ConnectionState::Reachable { since: Instant::now() };
            self.connected.notify_all();
            notify();
        }
        changed
    }

    /// Waits for the store's first response, until `timeout` after startup. Returns whether the store is reachable.
    pub(crate) fn await_first_contact(&self, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        let remaining = match &*state {
            ConnectionState::Unreachable { since, awaiting_first_contact: true, .. } => {
                timeout.saturating_sub(since.elapsed())
            }
            _ => Duration::ZERO,
        };
        let awaiting_first_contact = |state: &mut ConnectionState| {
            matches!(state, ConnectionState::Unreachable { awaiting_first_contact: true, .. })
        };
        self.connected.wait_while_for(&mut state, awaiting_first_contact, remaining);
        matches!(*state, ConnectionState::Reachable { .. })
    }

    /// Wakes the threads that are waiting for the store's first response, for shutdown.
    pub(crate) fn close(&self) {
        if let ConnectionState::Unreachable { awaiting_first_contact, .. } = &mut *self.state.lock() {
            *awaiting_first_contact = false;
        }
        self.connected.notify_all();
    }

    /// Replaces the reason reported for the current outage. Does nothing if the store is reachable.
    pub(crate) fn explain(&self, cause: &str) {
        let mut state = self.state.lock();
        if let ConnectionState::Unreachable { reason, .. } = &mut *state {
            cause.clone_into(reason);
        }
    }

    /// Marks the store as unreachable. If it was reachable, calls `notify` under the lock.
    pub(crate) fn mark_unreachable(&self, cause: &store::Error, notify: impl FnOnce()) {
        let mut state = self.state.lock();
        let (since, awaiting_first_contact, changed) = match &*state {
            ConnectionState::Unreachable { since, awaiting_first_contact, .. } => {
                (*since, *awaiting_first_contact, false)
            }
            ConnectionState::Reachable { .. } => (Instant::now(), false, true),
        };
        *state = ConnectionState::Unreachable { since, reason: cause.to_string(), awaiting_first_contact };
        if changed {
            notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;
    use std::sync::mpsc::channel;

    #[test]
    fn notifications_stay_ordered_when_callback_is_slow() {
        let (shared, events) = (Reachability::new(), Mutex::new(Vec::new()));
        let notify = |event| events.lock().unwrap().push(event);
        assert!(shared.mark_reachable(|| notify("first")));
        assert!(!shared.mark_reachable(|| notify("again")));
        let error = store::Error::Closed;
        let (sender, receiver) = channel();
        std::thread::scope(|scope| {
            let shared = &shared;
            scope.spawn(move || {
                receiver.recv().unwrap();
                shared.mark_reachable(|| notify("reconnected"))
            });
            shared.mark_unreachable(&error, || {
                sender.send(()).unwrap();
                // Give the other thread time to overtake this notification if the lock does not prevent it.
                std::thread::sleep(Duration::from_millis(50));
                notify("unreachable");
            });
        });
        assert_eq!(*events.lock().unwrap(), ["first", "unreachable", "reconnected"]);
        assert!(shared.is_reachable());
    }
}
