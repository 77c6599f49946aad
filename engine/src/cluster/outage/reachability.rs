//! Tracks whether the shared store is reachable, and the work requested from the store watcher.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use store::Scope;

use crate::error::outage::{Cause, Outage};

/// The state of the connection to the shared store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConnectionState {
    Reachable {
        since: Instant,
    },
    Unreachable {
        since: Instant,
        outage: Outage,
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
    /// The handle for adding prefixes to the active watch, if there is one.
    scope: Mutex<Option<Arc<dyn Scope>>>,
    /// The latest refusal of this host's credentials. A read can succeed although writes are refused, so it stays until
    /// this host has written its registration again.
    pub(crate) refusal: Mutex<Option<Outage>>,
    /// Whether the store must be listed again, for example because it may have been replaced.
    pub(crate) relist: AtomicBool,
    /// Whether this host must register again.
    pub(crate) unregistered: AtomicBool,
    /// Number of consecutive failures to load a network created on another host.
    pub(crate) load_failures: AtomicU32,
}

impl Reachability {
    pub(crate) fn new() -> Self {
        let outage = Outage::new(Cause::Unreachable, "not contacted yet");
        Self {
            state: Mutex::new(ConnectionState::Unreachable {
                since: Instant::now(),
                outage,
                awaiting_first_contact: true,
            }),
            scope: Mutex::default(),
            refusal: Mutex::default(),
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
            notify();
        }
        changed
    }

    /// Returns the cause of the current outage, if there is one.
    pub(crate) fn cause(&self) -> Option<Cause> {
        match &*self.state.lock() {
            ConnectionState::Unreachable { outage, .. } => Some(outage.cause),
            ConnectionState::Reachable { .. } => None,
        }
    }

    /// Marks the store as unusable. Keeps a current cause other than [`Cause::Unreachable`] unless `overrule` is set.
    /// Calls `notify` under the lock if the cause changes.
    pub(crate) fn mark_unreachable(&self, outage: Outage, overrule: bool, notify: impl FnOnce(&Outage)) {
        if outage.is_refusal() {
            *self.refusal.lock() = Some(outage.clone());
        }

        let mut state = self.state.lock();
        if let ConnectionState::Unreachable { outage: current, .. } = &mut *state {
            if !overrule && current.cause != Cause::Unreachable {
                return;
            }
            if current.cause == outage.cause {
                *current = outage;
                return;
            }
        }

        notify(&outage);
        *state = ConnectionState::Unreachable { since: Instant::now(), outage, awaiting_first_contact: false };
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use super::*;

    #[test]
    fn notifications_stay_ordered_when_callback_is_slow() {
        let shared = Reachability::new();
        let events = Mutex::new(Vec::new());
        let notify = |event| events.lock().unwrap().push(event);
        assert!(shared.mark_reachable(|| notify("first")));
        assert!(!shared.mark_reachable(|| notify("again")));
        let outage = Outage::new(Cause::Unreachable, "no response");
        let (sender, receiver) = channel();
        std::thread::scope(|scope| {
            let shared = &shared;
            scope.spawn(move || {
                receiver.recv().unwrap();
                shared.mark_reachable(|| notify("reconnected"))
            });
            shared.mark_unreachable(outage, false, |_| {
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
