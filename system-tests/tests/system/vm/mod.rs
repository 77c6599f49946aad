//! Tests that need ipvlan, 802.1Q or dummy interfaces. `cargo xtask test` runs them in virtual machines with
//! Debian kernels unless the host kernel supports all three.

mod crash;
mod demo;
mod docker;
mod engine_faults;
mod examples;
mod host_access;
mod ipvlan;
mod lab_fixtures;
mod macvlan;
mod trunk;
