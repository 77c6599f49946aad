//! Tests of the `kernel` crate against a real kernel.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

mod debian_kernel;
mod firewall_trace;
mod fixture;
mod nat;
mod overlay;
mod port_filter;
mod rtnl;
mod vm;
