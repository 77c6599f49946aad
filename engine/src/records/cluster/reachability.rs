//! The shared store as this host sees it: whether it answers, and what its follower ([`crate::ops::cluster::sync`]) is
//! to look at.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};
use store::Scope;

/// Whether the shared store answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reach {
    /// It does, since then.
    Reachable {
        /// Since when.
        since: Instant,
    },
    /// It does not, since then.
    Away {
        /// Since when.
        since: Instant,
        /// Its last error.
        reason: String,
        /// Whether it has not answered yet since the daemon's start.
        unheard: bool,
    },
}

/// The right to decide what is followed. It is held until what was read is in the state, so that nobody takes a network
/// for known whose endpoints are not there yet.
pub(crate) type WatchScope<'a> = MutexGuard<'a, Option<Arc<dyn Scope>>>;

/// The shared store as this host sees it.
#[derive(Debug)]
pub(crate) struct Reachability {
    reach: Mutex<Reach>,
    /// Told of its first answer, and of the daemon's end.
    heard: Condvar,
    /// By which more of the store is followed; none while there is no watch.
    scope: Mutex<Option<Arc<dyn Scope>>>,
    /// Whether the outbox has something for it.
    pub(crate) owes: AtomicBool,
    /// Whether the store is to be listed: it may be another one.
    pub(crate) relist: AtomicBool,
    /// Whether this host's registration is gone.
    pub(crate) unregistered: AtomicBool,
    /// How often in a row a network could not be taken over.
    pub(crate) refusals: AtomicU32,
    /// Whether this host has looked through all of it for what nobody stands for.
    tidied: AtomicBool,
}

impl Reachability {
    pub(crate) fn new() -> Self {
        let reason = "not contacted yet".to_owned();
        Self {
            reach: Mutex::new(Reach::Away { since: Instant::now(), reason, unheard: true }),
            heard: Condvar::new(),
            scope: Mutex::default(),
            owes: AtomicBool::new(false),
            relist: AtomicBool::new(false),
            unregistered: AtomicBool::new(false),
            refusals: AtomicU32::new(0),
            tidied: AtomicBool::new(false),
        }
    }

    pub(crate) fn reach(&self) -> Reach {
        self.reach.lock().clone()
    }

    pub(crate) fn scope(&self) -> WatchScope<'_> {
        self.scope.lock()
    }

    pub(crate) fn is_reachable(&self) -> bool {
        matches!(self.reach(), Reach::Reachable { .. })
    }

    /// The outbox is to be looked through.
    pub(crate) fn owe(&self) {
        self.owes.store(true, Ordering::SeqCst);
    }

    /// Notes that all of it is looked through. True the first time that it can be.
    pub(crate) fn note_tidied(&self) -> bool {
        self.is_reachable() && !self.tidied.swap(true, Ordering::SeqCst)
    }

    /// The store is to be listed.
    pub(crate) fn look_again(&self) {
        self.relist.store(true, Ordering::SeqCst);
    }

    /// Whether this host is to register again.
    pub(crate) fn take_unregistered(&self) -> bool {
        self.unregistered.swap(false, Ordering::SeqCst)
    }

    /// Notes that the store answered. True if that is news, which `tell` then tells: before anything newer is noted, or
    /// the last event could say the opposite of what is.
    pub(crate) fn note_back(&self, tell: impl FnOnce()) -> bool {
        let mut reach = self.reach.lock();
        let news = matches!(*reach, Reach::Away { .. });
        if news {
            *reach = Reach::Reachable { since: Instant::now() };
            self.heard.notify_all();
            tell();
        }
        news
    }

    /// Waits for the store's first answer, which may come so long after the daemon's start. Whether it answers then.
    pub(crate) fn await_first_answer(&self, patience: Duration) -> bool {
        let mut reach = self.reach.lock();
        let left = match &*reach {
            Reach::Away { since, unheard: true, .. } => patience.saturating_sub(since.elapsed()),
            _ => Duration::ZERO,
        };
        let unheard = |reach: &mut Reach| matches!(reach, Reach::Away { unheard: true, .. });
        self.heard.wait_while_for(&mut reach, unheard, left);
        matches!(*reach, Reach::Reachable { .. })
    }

    /// The daemon ends: nobody is to wait any longer.
    pub(crate) fn close(&self) {
        if let Reach::Away { unheard, .. } = &mut *self.reach.lock() {
            *unheard = false;
        }
        self.heard.notify_all();
    }

    /// While it counts as away: says in words why that is so.
    pub(crate) fn explain(&self, why: &str) {
        let mut reach = self.reach.lock();
        if let Reach::Away { reason, .. } = &mut *reach {
            why.clone_into(reason);
        }
    }

    /// Notes why the store did not answer. If that is news, `tell` tells it, likewise.
    pub(crate) fn note_away(&self, why: &store::Error, tell: impl FnOnce()) {
        let mut reach = self.reach.lock();
        let (since, unheard, news) = match &*reach {
            Reach::Away { since, unheard, .. } => (*since, *unheard, false),
            Reach::Reachable { .. } => (Instant::now(), false, true),
        };
        *reach = Reach::Away { since, reason: why.to_string(), unheard };
        if news {
            tell();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;
    use std::sync::mpsc::channel;

    /// However long it takes to tell that the store is away, that it is back is told later.
    #[test]
    fn the_last_that_is_told_is_what_is() {
        let (shared, told) = (Reachability::new(), Mutex::new(Vec::new()));
        let tell = |word| told.lock().unwrap().push(word);
        assert!(shared.note_back(|| tell("first")));
        assert!(!shared.note_back(|| tell("again")));
        let away = store::Error::Closed;
        let (noted, heard) = channel();
        std::thread::scope(|scope| {
            let shared = &shared;
            scope.spawn(move || {
                heard.recv().unwrap();
                shared.note_back(|| tell("back"))
            });
            shared.note_away(&away, || {
                noted.send(()).unwrap();
                // Time for the other thread to be quicker, if it may.
                std::thread::sleep(Duration::from_millis(50));
                tell("away");
            });
        });
        assert_eq!(*told.lock().unwrap(), ["first", "away", "back"]);
        assert!(shared.is_reachable());
    }
}
