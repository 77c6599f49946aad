//! Makes the kernel match the records: at startup, on kernel events, periodically and on request. Start with
//! [`repair`].
//!
//! [`repair`] applies the difference between the desired and the observed state, and touches nothing that already
//! matches. [`watch`] calls it when the kernel reports a change. At startup, [`recover`] first rolls back the
//! operations that a crash interrupted ([`intents`]). [`audit`] removes what is no longer used, also for
//! `trunkline gc`.
//!
//! [`claim_audit`] finds claims that are missing or orphaned. Containers keep running when the store is lost, and
//! [`restored`] adopts them after a restore. [`moves`] recreates the interfaces of a network on a new parent.

pub(crate) mod audit;
pub(crate) mod claim_audit;
pub(crate) mod intents;
pub(crate) mod merged_networks;
pub(crate) mod moves;
pub(crate) mod recover;
pub(crate) mod repair;
pub(crate) mod restored;
pub(crate) mod runtime_checks;
pub(crate) mod watch;
