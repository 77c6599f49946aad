//! Decides which IP addresses a container gets, and keeps the ledger, the allocator and the stores in step. Start with
//! [`assign`].
//!
//! The [`ledger`] is the only memory that any decision reads. An attach asks it once what the container had
//! ([`previous`]). [`reuse`] gets those addresses back from other hosts, and [`assign::assign`] then decides under the
//! registry lock. Docker asks earlier, through [`crate::docker::offer`]. A detach calls [`removal::remove_endpoint`],
//! and [`obsolete`] deletes the records that an outage has left behind.
//!
//! The store grants an address to a host through a *claim* ([`crate::schema::claim_record`]). [`slots`] turns the
//! stores' records into the ledger's inputs, and [`claims`] performs its effects. When a pool is exhausted, [`recall`]
//! asks other hosts for what they keep.
//!
//! [`crate::registry::addresses`] has the allocator and its pools. [`crate::managers::dhcp`] obtains and renews leases,
//! and hands them to the ledger when their containers stop.

pub(crate) mod allocate;
pub(crate) mod assign;
pub(crate) mod choice;
pub(crate) mod claims;
pub(crate) mod docker_assignments;
pub(crate) mod failover;
pub(crate) mod hints;
pub(crate) mod host_claims;
pub(crate) mod kept;
pub(crate) mod obsolete;
pub(crate) mod previous;
pub(crate) mod recall;
pub(crate) mod removal;
pub(crate) mod repeated;
pub(crate) mod reuse;
pub(crate) mod slots;
