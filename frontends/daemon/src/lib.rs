//! The Trunkline daemon. It runs the engine, serves its HTTP API on Unix sockets, follows the container runtimes, and
//! tests the network.
//!
//! Each topic may use only those after it, which `cargo xtask deps` enforces:
//!
//! - `startup` starts and stops everything, and restarts the engine when the host joins or leaves a cluster.
//! - `routes` is the API, for root, other users, rootless containers and other hosts.
//! - `diagnosis` has `check`, `explain`, the map, statistics and captures.
//! - `app` is the state that requests share.
//! - `runtimes` follows Docker and Podman, for their plugins and for `expose`.
//! - `metrics` encodes the Prometheus metrics, and `dns_feed` feeds the DNS server.
//! - `cluster` chooses this host's address, and supervises Serf.
//! - `http`, `system`, [`config`] and `error` are the foundations.

#![forbid(unsafe_code)]

mod app;
mod cluster;
pub mod config;
mod diagnosis;
mod dns_feed;
mod error;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod http;
mod metrics;
mod routes;
mod runtimes;
mod startup;
mod system;

pub use ::cluster::filter_store_log;
pub use config::{Config, Flags, StoreConfig, StoreFlags};
pub use engine::{check_store_format, describe_unique_key, is_in_use, is_shared_record, promote_store, validate_write};
pub use error::Error;
pub use http::serve::{Limits, Server};
pub use routes::router;
pub use runtimes::docker::client::Client as DockerClient;
pub use runtimes::docker::configuration::configured_mac;
pub use runtimes::docker::objects::{ContainerSummary, HostConfig, NetworkSummary};
pub use runtimes::docker::socket::Permit as DockerPermit;
pub use runtimes::docker::status::ContainerStatus;
pub use runtimes::relay::{RelayFlags, run_relay};
pub use startup::failure::serve_startup_error;
pub use startup::run;
pub use system::logs::init_logging;
