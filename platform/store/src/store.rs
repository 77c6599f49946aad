//! The [`Store`] trait that all backends implement.

use std::fmt;
use std::time::{Duration, Instant};

use crate::{Commit, Entry, Error, LeaseId, Pending, Txn, Watch};

/// A key-value store with a blocking API that can be shared between threads.
pub trait Store: fmt::Debug + Send + Sync {
    /// Returns the entry at `key`, or `None` if it does not exist. Reflects every transaction whose [`Pending::wait`]
    /// has returned, and never part of a transaction.
    fn get(&self, key: &str) -> Result<Option<Entry>, Error>;

    /// Returns all entries under `prefix` in bytewise key order, and the revision of the whole store, which only a
    /// restore lowers. A [`watch`](Store::watch) can resume from it. An empty prefix matches every key.
    fn list(&self, prefix: &str) -> Result<(Vec<Entry>, u64), Error>;

    /// Submits a transaction without blocking. Transactions from one thread are applied in submission order, even if
    /// the [`Pending`] is dropped.
    fn submit(&self, txn: Txn) -> Pending;

    /// Submits a transaction and blocks until it is durable or has failed.
    fn commit(&self, txn: Txn) -> Result<Commit, Error> {
        self.submit(txn).wait()
    }

    /// Watches the keys under `prefix` for changes after revision `after`, or from now on if it is `None`. The revision
    /// comes from a [`list`](Store::list), a [`Commit`] or a [`Batch`](crate::Batch).
    ///
    /// Fails with [`Error::Compacted`] if those changes have been discarded, or with [`Error::RevisionRolledBack`] if
    /// the store was restored to an earlier revision. In both cases the caller must list again.
    fn watch(&self, prefix: &str, after: Option<u64>) -> Result<Watch, Error>;

    /// Creates a lease that expires `ttl` after its last [`keep_alive`](Store::keep_alive). A `ttl` below
    /// [`Capabilities::min_ttl`] is rounded up.
    fn grant(&self, ttl: Duration) -> Result<LeaseId, Error>;

    /// Renews a lease for its full TTL. Fails with [`Error::NoLease`] if it has expired.
    fn keep_alive(&self, lease: LeaseId) -> Result<(), Error>;

    /// Revokes a lease and durably deletes its keys before returning. Fails with [`Error::NoLease`] if it has expired.
    fn revoke(&self, lease: LeaseId) -> Result<(), Error>;

    /// Returns the last known reachability. Never blocks, so callers can check it before each operation to fail fast.
    fn health(&self) -> Health;

    /// Returns the optional features and limits of this backend.
    fn capabilities(&self) -> Capabilities;

    /// Returns the maintenance operations of a store that runs on servers. A wrapper must forward this call.
    fn maintenance(&self) -> Option<&dyn Maintenance> {
        None
    }
}

/// Operations on the servers of a remote store. Those that concern space do nothing on Consul, which has no quota and
/// keeps no history.
pub trait Maintenance {
    /// Fails with [`Error::Full`] if the store rejects writes because of its space quota. Changes no key.
    fn check_space(&self) -> Result<(), Error>;

    /// Returns whether the store still has the history of more than `revisions` revisions.
    fn retains(&self, revisions: u64) -> Result<bool, Error>;

    /// Discards all history except the last `keep` revisions, and returns whether it did.
    ///
    /// Compaction affects every key on the server. It is therefore skipped if a key exists outside this store's prefix,
    /// because the software that wrote it may depend on history.
    fn compact(&self, keep: u64) -> Result<bool, Error>;

    /// Commits a transaction that arrived at a [gateway](crate::gateway). It is not validated, because it has a
    /// condition on an internal key and may exceed the limit on operations.
    fn commit_unchecked(&self, txn: Txn) -> Result<Commit, Error>;

    /// Disconnects from the current server, and prefers the other configured servers from now on.
    fn switch_server(&self);
}

/// The features and limits that differ between backends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities {
    /// Whether watches deliver each transaction separately. If `false` (Consul), rapid changes are coalesced into one
    /// batch with the final state of each key. A transaction is never split across batches.
    pub every_change: bool,
    /// Whether prefixes can be added to a running watch with [`Watch::scope`]. If `false`, the server lists a watch's
    /// whole prefix on each change, and one broad watch is cheaper than several narrow ones.
    pub several_prefixes: bool,
    /// The minimum lease TTL, such as 10 s for Consul sessions.
    pub min_ttl: Duration,
}

/// The last known state of a backend, returned by [`Store::health`](crate::Store::health).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// Whether the last health check succeeded. Remote stores are probed every second.
    pub reachable: bool,
    /// The time at which `reachable` last changed.
    pub since: Instant,
    /// The connected server, all servers if none is reachable, or the path of the store file.
    pub endpoint: String,
    /// The reason the store is unreachable. `None` if it is reachable or the first attempt has not finished.
    pub error: Option<String>,
    /// The store's revision as of the latest response, or `None` if the backend does not track it.
    pub revision: Option<u64>,
}
