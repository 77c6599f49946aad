//! Kernel and records beside each other: at the start, when the kernel tells of a change, now and then, and on request.

pub(crate) mod audit;
pub(crate) mod check;
pub(crate) mod check_network;
mod claims;
pub(crate) mod intents;
pub(crate) mod recover;
pub(crate) mod repair;
pub(crate) mod watch;
