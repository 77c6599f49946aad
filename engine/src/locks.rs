//! What an operation has for itself while it talks to the kernel and the store, without the state's lock.
//!
//! The order in which a thread may wait: these locks, the outermost, in the order of their ranks; then the right to the
//! peer tables; then the state; then what the parts have for themselves. An operation takes all that it knows of at
//! once. Debug builds check the ranks. Of one rank a thread may wait for a second lock only in one case: for the entry
//! of the departed endpoint whose addresses its own endpoint has, which nobody waits for the other way round.

use model::{EndpointId, LinkName, Network, NetworkId, Owner, Runtime, SandboxId};
use parking_lot::{Condvar, Mutex};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;

/// Something that one operation at a time may change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lock {
    /// The network that stands for this one of an engine.
    EngineNetwork(Runtime, String),
    /// What an engine asks for one of its endpoints: its questions come in order.
    Owner(Owner),
    /// The making of a network that comes with requests, by its name.
    Definition(String),
    /// A process of `trunkline run`.
    Sandbox(SandboxId),
    /// A link that was provisioned as a parent, or is to be.
    Parent(LinkName),
    Network(NetworkId),
    /// An endpoint, and after its end its entry in the outbox.
    Endpoint(EndpointId),
    /// The choice of the egress bridge's prefixes.
    EgressPrefixes,
    /// An overlay's namespace, by its file's name.
    OverlayNamespace(String),
    /// The egress bridge.
    EgressBridge,
    /// The host's own link on a network.
    HostLink(NetworkId),
}

thread_local! {
    /// The places in the order of what this thread holds, in debug builds.
    static HELD_HERE: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

impl Lock {
    /// Its place in the order.
    fn rank(&self) -> u8 {
        match self {
            Self::EngineNetwork(..) => 0,
            Self::Owner(_) => 1,
            Self::Definition(_) => 2,
            Self::Sandbox(_) => 3,
            // Taken together: a network and its parents.
            Self::Parent(_) | Self::Network(_) => 4,
            Self::Endpoint(_) => 5,
            Self::EgressPrefixes => 6,
            Self::OverlayNamespace(_) => 7,
            Self::EgressBridge => 8,
            Self::HostLink(_) => 9,
        }
    }

    /// Of an overlay's namespace.
    pub(crate) fn overlay_namespace(network: &Network) -> Self {
        Self::OverlayNamespace(plan::overlay::namespace_name(network).to_owned())
    }

    /// The same, by its file.
    pub(crate) fn namespace_file(path: &Path) -> Self {
        Self::OverlayNamespace(path.file_name().unwrap_or_default().to_string_lossy().into_owned())
    }
}

/// The locks that are held.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    held: Mutex<BTreeSet<Lock>>,
    released: Condvar,
}

/// Locks that are held until this is dropped.
#[derive(Debug)]
pub(crate) struct LockGuard<'a> {
    held: Vec<Lock>,
    locks: &'a Locks,
}

impl Locks {
    /// Waits until all of these are free, and takes them at once.
    pub(crate) fn take(&self, wanted: impl IntoIterator<Item = Lock>) -> LockGuard<'_> {
        let wanted: Vec<Lock> = wanted.into_iter().collect::<BTreeSet<_>>().into_iter().collect();
        if cfg!(debug_assertions) {
            let latest = HELD_HERE.with_borrow(|held| held.iter().copied().max());
            let early = wanted.iter().find(|lock| latest.is_some_and(|latest| lock.rank() < latest));
            debug_assert!(early.is_none(), "{early:?} is waited for while a later lock is held");
        }
        let mut held = self.held.lock();
        while wanted.iter().any(|lock| held.contains(lock)) {
            self.released.wait(&mut held);
        }
        held.extend(wanted.iter().cloned());
        drop(held);
        self.guard(wanted)
    }

    /// Waits for an endpoint.
    pub(crate) fn endpoint(&self, id: &EndpointId) -> LockGuard<'_> {
        self.take([Lock::Endpoint(id.clone())])
    }

    /// Takes a lock if it is free.
    pub(crate) fn try_take(&self, lock: Lock) -> Option<LockGuard<'_>> {
        let is_free = self.held.lock().insert(lock.clone());
        is_free.then(|| self.guard(vec![lock]))
    }

    fn guard(&self, held: Vec<Lock>) -> LockGuard<'_> {
        if cfg!(debug_assertions) {
            HELD_HERE.with_borrow_mut(|here| here.extend(held.iter().map(Lock::rank)));
        }
        LockGuard { held, locks: self }
    }

    /// An endpoint's, if it is free.
    pub(crate) fn try_endpoint(&self, id: &EndpointId) -> Option<LockGuard<'_>> {
        self.try_take(Lock::Endpoint(id.clone()))
    }
}

impl Drop for LockGuard<'_> {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            HELD_HERE.with_borrow_mut(|here| {
                for lock in &self.held {
                    here.iter().position(|rank| *rank == lock.rank()).map(|at| here.swap_remove(at));
                }
            });
        }
        self.locks.held.lock().retain(|lock| !self.held.contains(lock));
        self.locks.released.notify_all();
    }
}
