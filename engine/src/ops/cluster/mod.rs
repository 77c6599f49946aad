//! The background work of a cluster member: watching the store, registering this host and checking the others.

pub(crate) mod delegation;
mod epoch;
pub(crate) mod eviction;
pub(crate) mod liveness;
pub(crate) mod lookups;
pub(crate) mod maintenance;
pub(crate) mod migration;
mod recovery;
pub(crate) mod registration;
pub(crate) mod remains;
mod resync;
pub(crate) mod shutdown;
pub(crate) mod sync;
pub mod transfer;
