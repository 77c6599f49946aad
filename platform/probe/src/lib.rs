//! Sends probes and observes what happens to them, for `trunkline explain` and `trunkline check`.
//!
//! - [`path`] sends a probe from a network namespace, and records on which interfaces its packets appear.
//! - [`firewall`] finds the rule that drops a probe.
//! - [`underlay`] tests whether the network between two hosts can carry an overlay.
//!
//! These modules only observe. The `explain` crate and the daemon's `doctor` module draw the conclusions.

pub mod firewall;
pub mod path;
pub mod underlay;
