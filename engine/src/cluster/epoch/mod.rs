//! Recovers from a shared store that was restored or replaced. Start with [`verify`].
//!
//! An *epoch* identifies one unbroken history of the store ([`epoch_keys`]). Each host remembers how far it has come
//! ([`remembered`]), and [`verdict`] compares that with the store. [`epoch_guard`] makes every transaction fail on a
//! store from another epoch.
//!
//! After a restore, each host rewrites its records ([`resync`]), and allocations wait for that ([`recovery`]).
//! [`restore`] puts back missing records of local endpoints, and [`conflict`] decides between two that have the same
//! address or name.

mod conflict;
pub(crate) mod epoch_guard;
pub(crate) mod epoch_keys;
pub(crate) mod recovery;
pub(crate) mod remembered;
pub(crate) mod restore;
pub(crate) mod resync;
pub(crate) mod verdict;
pub(crate) mod verify;
