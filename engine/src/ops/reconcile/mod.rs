//! Reconciles the kernel with the records at startup, on kernel events, periodically and on request.

pub(crate) mod audit;
pub(crate) mod check;
pub(crate) mod check_network;
mod check_store;
mod check_underlay;
mod claims;
pub(crate) mod intents;
pub(crate) mod recover;
pub(crate) mod repair;
mod settled;
pub(crate) mod watch;
