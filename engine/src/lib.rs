//! The engine owns every change: it decides what must be, writes it to the store, and makes the
//! kernel follow.
//!
//! One path for all: a plan (crate `plan`) minus what the kernel shows is a list of changes, and an
//! attach, a restart, a repair and a parent's return all apply such a list. One way out for all, too:
//! a detach, a failed attach and an operation that a crash cut short end in the same withdrawal.

#![forbid(unsafe_code)]
#![warn(clippy::missing_errors_doc)]

mod caller;
mod cluster;
mod config;
mod docker;
mod driver;
mod endpoint;
mod engine;
mod error;
mod integrity;
mod network;
mod parts;
mod place;
mod records;
mod reference;
mod repair;
mod sandbox;
mod start;
mod state;
mod system;
#[cfg(test)]
mod test_host;
mod view;

pub use caller::Caller;
pub use parts::gossip::{Gossip, GossipKey, PEER_LOOKUP};

pub use cluster::export::{is_in_use, is_shared_record, sole_owner};
pub use config::{EngineConfig, HostConfig};
pub use docker::endpoint::{EngineEndpoint, JoinedLink};
pub use docker::network::EngineNetwork;
pub use docker::pool::{Pool, PoolRequest};
pub use driver::test_link::TestLink;
pub use engine::Engine;
pub use error::{Error, Kind, ObjectKind, store_error_code};
pub use integrity::guard::validate_write;
pub use parts::events::{Follower, KEPT as EVENTS_KEPT, News};
pub use state::pools::PoolId;
pub use view::metrics::{Counters, Gauges};
pub use view::names::NameFollower;
