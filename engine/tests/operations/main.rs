//! Engine integration tests with an in-memory kernel and store. They share one binary to save link time.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

#[path = "../fixture/mod.rs"]
mod fixture;

mod address_spaces;
mod clients;
mod cluster;
mod cluster_boot;
mod cluster_clones;
mod cluster_cost;
mod cluster_data_loss;
mod cluster_duplicates;
mod cluster_host_access;
mod cluster_hosts;
mod cluster_join;
mod cluster_merge;
mod cluster_mtu;
mod cluster_outage;
mod cluster_races;
mod cluster_random;
mod cluster_recovery;
mod cluster_registration;
mod cluster_watch;
mod cluster_watch_scope;
mod containers;
mod copies;
mod definitions;
mod density;
mod dhcp;
mod dhcp_host_access;
mod dhcp_restarts;
mod dhcp_static;
mod dhcp_trust;
mod dns_availability;
mod docker_leases;
mod docker_leftovers;
mod docker_ranges;
mod encryption;
mod endpoints;
mod failover;
mod faults;
mod flapping_store;
mod handoff;
mod hooks;
mod hostile_store;
mod identity;
mod invalid_records;
mod join_by_name;
mod local_parent;
mod lost_parent;
mod moves;
mod network_update;
mod networks;
mod ordering;
mod policy_addresses;
mod policy_records;
mod probes;
mod protections;
mod repeated_addresses;
mod route_export;
mod runtime_plugins;
mod several_addresses;
mod shared_pools;
mod stable_addresses;
mod sticky_addresses;
mod stopgaps;
mod store_switch;
mod versions;
mod via;

/// Asserts that an error has the given code, and that its message contains all of `details`.
#[track_caller]
fn assert_error(error: &trunkline_engine::Error, code: model::ErrorCode, details: &[&str]) {
    assert_eq!(error.code(), code, "{error}");
    assert!(details.iter().all(|detail| error.to_string().contains(detail)), "expected {details:?} in: {error}");
}
