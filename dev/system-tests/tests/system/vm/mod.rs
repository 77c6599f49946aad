//! Tests that need ipvlan, 802.1Q, dummy or WireGuard interfaces. `cargo xtask test` runs them in virtual machines
//! with Debian kernels unless the host kernel supports all four.

mod crash;
mod demo;
mod docker;
mod encryption;
mod engine_faults;
mod examples;
mod host_access;
mod ipvlan;
mod macvlan;
mod many_vlans;
mod multicast;
mod overlay;
mod policy;
mod policy_ipvlan;
mod rootless;
mod route_export;
mod routed;
mod setup;
mod stacked_parents;
mod trunk;
