//! End-to-end tests of the binaries against real container runtimes, stores, routers and firewalls.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

// The fixture shared with the engine's own tests uses the crate's full name.
extern crate engine as trunkline_engine;

mod announce;
mod background_checks;
mod bad_input;
mod bandwidth;
mod capture;
mod chaos;
mod cluster;
mod cni;
mod crash;
mod daemon;
mod datapath;
mod demo;
mod dhcp;
mod differential;
mod dns;
mod docker;
mod docker_calls;
mod docker_overlay;
mod docs;
mod egress;
mod encryption;
mod enforcement;
mod engine_faults;
mod engine_lazy;
mod explain;
mod fixtures;
mod floating;
mod gossip;
mod host_access;
mod hostile;
mod hosts;
mod idle_cost;
mod kernel_reboot;
mod lifecycle;
mod listings;
mod matrix;
mod multicast;
mod netavark;
mod nftables;
mod overlay;
mod overlay_document;
mod overlay_faults;
mod package;
mod platforms;
mod podman;
mod policy_random;
mod policy_sandbox;
mod power_loss;
mod probes;
mod run;
mod runtimes;
mod runtimes_crash;
mod serf_agent;
mod several_addresses;
mod stats;
mod store_disasters;
mod store_login;
mod underlay;
mod upgrade;
mod users;
mod vm;
mod web;
