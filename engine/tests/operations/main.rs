//! The engine's operations, on a kernel and a store in memory. One program: each one more takes seconds to link.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

#[path = "../rig/mod.rs"]
mod rig;

mod address_plans;
mod cluster;
mod cluster_away;
mod cluster_follows;
mod cluster_hosts;
mod cluster_lost;
mod cluster_mtu;
mod cluster_races;
mod cluster_random;
mod cluster_shims;
mod dhcp;
mod endpoints;
mod engines;
mod faults;
mod handoff;
mod hostile_store;
mod invalid_records;
mod lasting;
mod networks;
mod orders;
mod probes;
mod store_switch;
mod versions;

/// Asserts that an error has the given code, and that its message contains all of `details`.
#[track_caller]
fn assert_error(error: &trunkline_engine::Error, code: model::ErrorCode, details: &[&str]) {
    assert_eq!(error.code(), code, "{error}");
    assert!(details.iter().all(|detail| error.to_string().contains(detail)), "expected {details:?} in: {error}");
}
