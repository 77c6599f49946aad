//! Per-object locks that an operation holds across kernel and store calls, when it cannot hold the registry lock.
//!
//! The lock order is: these locks by ascending rank, the peer tables, the registry, then each manager's private state.
//! Debug builds check the ranks. An operation acquires all the locks that it knows it needs in one call.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;

use model::{EndpointId, LinkName, Network, NetworkId, Owner, SandboxId};
use parking_lot::{Condvar, Mutex};

/// A resource that only one operation may change at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lock {
    /// The mapping of a Docker network, by Docker's network ID.
    DockerNetwork(String),
    /// Serializes a container runtime's requests for one endpoint.
    Owner(Owner),
    /// Serializes the attaches of a user without privileges to a network, which count against a quota.
    Quota(NetworkId, u32),
    /// Serializes the creation of the named network from a definition in an attach request.
    Definition(String),
    /// A sandbox started by `trunkline run`.
    Sandbox(SandboxId),
    /// Serializes the attaches of containers that have the same identity on a DHCP network.
    Identity(NetworkId, String),
    /// A parent interface that Trunkline manages or is about to create.
    Parent(LinkName),
    Network(NetworkId),
    Endpoint(EndpointId),
    /// Serializes the allocation of the egress bridge's subnets.
    EgressPrefixes,
    /// An overlay's network namespace, identified by file name.
    OverlayNamespace(String),
    EgressBridge,
    /// A network's host-access interface.
    HostAccessLink(NetworkId),
    /// Serializes the release of claims, so that a caller does not return while another thread does its work.
    Claims,
}

thread_local! {
    /// Ranks of the locks that this thread holds. Tracked only in debug builds.
    static HELD_RANKS: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

impl Lock {
    /// Returns the position in the lock order. Lower ranks must be acquired first.
    fn rank(&self) -> u8 {
        match self {
            Self::DockerNetwork(..) => 0,
            Self::Owner(_) | Self::Quota(..) => 1,
            Self::Definition(_) => 2,
            Self::Sandbox(_) => 3,
            Self::Identity(..) => 4,
            // A network and its parents are locked together.
            Self::Parent(_) | Self::Network(_) => 5,
            Self::Endpoint(_) => 6,
            Self::EgressPrefixes => 7,
            Self::OverlayNamespace(_) => 8,
            Self::EgressBridge => 9,
            Self::HostAccessLink(_) => 10,
            Self::Claims => 11,
        }
    }

    pub(crate) fn overlay_namespace(network: &Network) -> Self {
        Self::OverlayNamespace(plan::overlay::namespace_name(network).to_owned())
    }

    /// Returns the lock for the overlay namespace mounted at `path`.
    pub(crate) fn namespace_file(path: &Path) -> Self {
        Self::OverlayNamespace(path.file_name().unwrap_or_default().to_string_lossy().into_owned())
    }
}

/// The table of currently held locks.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    held: Mutex<BTreeSet<Lock>>,
    released: Condvar,
}

/// Releases its locks when dropped.
#[derive(Debug)]
pub(crate) struct LockGuard<'a> {
    held: Vec<Lock>,
    locks: &'a Locks,
}

impl Locks {
    /// Blocks until all requested locks are free, then acquires them atomically.
    pub(crate) fn take(&self, requested: impl IntoIterator<Item = Lock>) -> LockGuard<'_> {
        let requested: Vec<Lock> = requested.into_iter().collect::<BTreeSet<_>>().into_iter().collect();
        if cfg!(debug_assertions) {
            let highest = HELD_RANKS.with_borrow(|held| held.iter().copied().max());
            let early = requested.iter().find(|lock| highest.is_some_and(|highest| lock.rank() < highest));
            debug_assert!(early.is_none(), "lock order violation: {early:?} requested after a higher rank");
        }

        let mut held = self.held.lock();
        while requested.iter().any(|lock| held.contains(lock)) {
            self.released.wait(&mut held);
        }
        held.extend(requested.iter().cloned());
        drop(held);

        self.guard(requested)
    }

    /// Locks an endpoint, blocking until it is free.
    pub(crate) fn endpoint(&self, id: &EndpointId) -> LockGuard<'_> {
        self.take([Lock::Endpoint(id.clone())])
    }

    /// Acquires `lock`, or returns `None` if it is already held.
    pub(crate) fn try_take(&self, lock: Lock) -> Option<LockGuard<'_>> {
        let is_free = self.held.lock().insert(lock.clone());
        if !is_free {
            return None;
        }
        Some(self.guard(vec![lock]))
    }

    /// Returns whether a container runtime's request for an endpoint is in progress.
    pub(crate) fn is_serving_runtime(&self) -> bool {
        self.held.lock().iter().any(|lock| matches!(lock, Lock::Owner(_)))
    }

    /// Returns whether an operation on any endpoint is in progress.
    pub(crate) fn is_any_endpoint_locked(&self) -> bool {
        self.held.lock().iter().any(|lock| matches!(lock, Lock::Endpoint(_)))
    }

    fn guard(&self, held: Vec<Lock>) -> LockGuard<'_> {
        if cfg!(debug_assertions) {
            HELD_RANKS.with_borrow_mut(|ranks| ranks.extend(held.iter().map(Lock::rank)));
        }
        LockGuard { held, locks: self }
    }

    /// Locks an endpoint, or returns `None` if it is already locked.
    pub(crate) fn try_endpoint(&self, id: &EndpointId) -> Option<LockGuard<'_>> {
        self.try_take(Lock::Endpoint(id.clone()))
    }
}

impl Drop for LockGuard<'_> {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            HELD_RANKS.with_borrow_mut(|ranks| {
                for lock in &self.held {
                    if let Some(index) = ranks.iter().position(|rank| *rank == lock.rank()) {
                        ranks.swap_remove(index);
                    }
                }
            });
        }

        self.locks.held.lock().retain(|lock| !self.held.contains(lock));
        self.locks.released.notify_all();
    }
}
