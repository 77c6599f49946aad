//! Decides which IP addresses a container gets, and keeps the ledger, the allocator and the stores in step.
//!
//! The [`ledger`] is the only memory that any decision reads. An attach calls [`reuse::prepare`], which performs the
//! I/O that makes the container's previous addresses usable, and then asks [`assign::assign`] under the registry lock.
//! Docker asks earlier, through [`offer`]. A detach calls [`removal::remove_endpoint`].

pub(crate) mod allocate;
pub(crate) mod assign;
pub(crate) mod choice;
pub(crate) mod claims;
pub(crate) mod docker_assignments;
pub(crate) mod failover;
pub(crate) mod hints;
pub(crate) mod host;
pub(crate) mod kept;
pub(crate) mod offer;
pub(crate) mod previous;
pub(crate) mod recall;
pub(crate) mod removal;
pub(crate) mod reuse;
pub(crate) mod shortage;
pub(crate) mod slots;
