//! The Trunkline daemon, which serves the engine's HTTP API on Unix sockets.
//!
//! - `service` handles startup and shutdown, using the settings from [`config`] and the sockets from `listen`.
//! - `serve` accepts connections and enforces their limits.
//! - `app` defines the API's routes, and `public` defines the read-only subset for unprivileged users.
//! - `doctor` runs the tests behind `check`, `status` and the metrics.
//! - `topology` builds the map of the cluster, and `viewer` serves it to the holders of the viewer token.
//! - `docker`, `cni` and `rootless` handle requests from container runtimes.
//! - `expose` follows the runtimes' containers, and gives the chosen ones an endpoint on the LAN.
//! - `relay` is the separate process that holds Docker's plugin sockets. It and systemd follow the `heartbeat`.
//! - `cluster` serves the commands of a managed cluster, after which `service` restarts the engine.
//! - `remote` sends typed queries to other hosts, and dispatches theirs. `capture` streams packets through it.
//! - `gossip` carries join and leave events with an external store, and `dns_feed` feeds the DNS server.

#![forbid(unsafe_code)]

mod accounts;
mod address_watch;
mod app;
mod body;
mod capture;
mod cluster;
mod cni;
pub mod config;
mod dns_feed;
mod docker;
mod doctor;
mod document;
mod error;
mod events;
mod explain;
mod expose;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod gossip;
mod heartbeat;
mod listen;
mod listing_cache;
mod logs;
mod memo;
mod metrics;
mod openapi;
mod policies;
mod public;
mod relay;
mod remote;
mod removal;
mod response;
mod rootless;
mod sandbox_logs;
mod serve;
mod service;
mod shutdown;
mod startup_error;
mod stats;
mod topology;
mod viewer;
mod vtep;
mod worker;

pub use app::router;
pub use config::{Config, Flags, StoreConfig, StoreFlags};
pub use docker::client::Client as DockerClient;
pub use docker::objects::{ContainerSummary, NetworkSummary};
pub use engine::{check_store_format, describe_unique_key, is_in_use, is_shared_record, promote_store, validate_write};
pub use error::Error;
pub use relay::{RelayFlags, run_relay};
pub use serve::{Limits, Server};
pub use service::run;
pub use startup_error::serve_startup_error;

/// Initializes logging in the daemon's text format, for other services such as the DNS server.
pub fn init_logging() {
    logs::start(config::LogFormat::Text);
}
