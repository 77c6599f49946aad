//! Lets another program commit the transactions that an etcd client has no permission for.

use crate::{Commit, Error, Txn};

/// Commits transactions on behalf of an etcd client, which still orders and fences them.
pub trait Relay: Send + Sync {
    /// Returns whether the client cannot commit `txn` itself. Must not block.
    fn is_needed(&self, txn: &Txn) -> bool;

    /// Commits `txn`, whose first condition is on an internal key. Fails like [`Store::commit`](crate::Store::commit).
    fn commit(&self, txn: Txn) -> Result<Commit, Error>;
}
