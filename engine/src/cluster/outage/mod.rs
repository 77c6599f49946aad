//! Keeps a host working while the shared store is unreachable. Start with [`detection`].
//!
//! [`reachability`] tracks the store's state. This host's endpoints live on in their [`local_copies`]. [`lookups`] asks
//! other hosts for theirs, and [`crate::registry::announced`] holds the answers.

pub(crate) mod detection;
pub(crate) mod local_copies;
pub(crate) mod lookups;
pub(crate) mod reachability;
