//! Decides which IP addresses a container gets, and keeps the ledger, the allocator and the stores in step. Start with
//! [`assign`].
//!
//! The [`ledger`] is the only memory that any decision reads. An attach asks it once what the container had
//! ([`previous::Previous`]). [`reuse::prepare`] performs the I/O that makes those addresses usable, and
//! [`assign::assign`] then decides under the registry lock. Docker asks earlier, through [`offer`]. A detach calls
//! [`removal::remove_endpoint`].
//!
//! The store grants an address to a host through a *claim* ([`claim_record`]). [`slots`] turns the stores' records into
//! the ledger's inputs, [`claims`] performs its effects, and [`claim_audit`] finds claims that are missing or orphaned.
//! When a pool is exhausted, [`shortage`] looks further, and [`recall`] asks other hosts for what they keep.
//!
//! [`state`] has the allocator and its pools. [`crate::managers::dhcp`] obtains and renews leases, and hands them to
//! the ledger when their containers stop.

pub(crate) mod allocate;
pub(crate) mod assign;
pub(crate) mod choice;
pub(crate) mod claim_audit;
pub(crate) mod claim_record;
pub(crate) mod claims;
pub(crate) mod docker_assignments;
pub(crate) mod failover;
pub(crate) mod hint_record;
pub(crate) mod hints;
pub(crate) mod host_claims;
pub(crate) mod kept;
pub(crate) mod offer;
pub(crate) mod ownership;
pub(crate) mod previous;
pub(crate) mod recall;
pub(crate) mod removal;
pub(crate) mod reuse;
pub(crate) mod shortage;
pub(crate) mod slots;
pub(crate) mod state;
