//! The life of a host in a cluster. Start with [`registration`].
//!
//! A host stays registered under a lease, and records its clean [`shutdown`]. When a lease is missing, [`probing`] asks
//! the host itself, and [`crate::registry::liveness`] draws the conclusion. [`eviction`] removes a host, and
//! [`remains`] verifies that. [`clone_detection`] and [`duplicates`] find hosts that cannot be told apart.

pub(crate) mod clone_detection;
pub(crate) mod duplicates;
pub(crate) mod eviction;
pub(crate) mod probing;
pub(crate) mod registration;
pub(crate) mod remains;
pub(crate) mod shutdown;
