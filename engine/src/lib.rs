//! The engine decides the desired state of a host, writes it to the store and configures the kernel to match.
//!
//! [`Engine`] is a thin API over `ops`, whose functions sequence the `registry` (in-memory state), the `records`
//! (a single host's store or a cluster's) and the `managers` (one per feature). See `ARCHITECTURE.md`.

#![forbid(unsafe_code)]
#![warn(clippy::missing_errors_doc)]

mod addresses;
mod api;
mod concurrency;
mod config;
mod context;
mod error;
mod host;
mod machine;
mod managers;
mod messages;
mod nftables;
mod ops;
mod port_filter;
mod records;
mod registry;
mod request;
mod schema;
mod start;
#[cfg(test)]
mod testing;

pub use api::Engine;
pub use config::{EngineConfig, HostConfig, StoreMonitor, WireguardConfig};
pub use error::code::{ObjectKind, store_error_code};
pub use error::outage::Outage;
pub use error::{Error, Kind};
pub use host::test_link::TestLink;
pub use managers::bandwidth::drops::LimitDrops;
pub use managers::board::outcome::{Culprit, Fault, Outcome};
pub use managers::board::test_names;
pub use managers::dns::subscriber::DnsSubscriber;
pub use managers::floating::FloatingIpHolders;
pub use managers::multicast::MulticastStats;
pub use managers::overlay::Counters;
pub use managers::policy::handle::Policies;
pub use managers::stats::Traffic;
pub use managers::wireguard::handle::Encryption;
pub use messages::events::{EVENT_LOG_CAPACITY, EventSubscriber, RecvResult};
pub use messages::gossip::{Gossip, GossipKey};
pub use messages::queries::{AnnouncedEndpoint, HostQueries, HostReply, HostRequest};
pub use nftables::store::StoreFirewall;
pub use ops::cluster::delegation::commit_for;
pub use ops::cluster::eviction::{announce_removal, isolate_host, record_owners, unregister_host};
pub use ops::cluster::transfer;
pub use ops::diagnosis::Diagnosis;
pub use ops::diagnosis::tunnel::{Demand, Tunnels};
pub use ops::docker::binding::is_relay_running;
pub use ops::docker::endpoint::{JoinedLink, RuntimeEndpoint, UnjoinedEndpoint};
pub use ops::docker::network::RuntimeNetwork;
pub use ops::docker::pool::{Pool, PoolRequest, PoolSource};
pub use ops::failed_starts::FailedStarts;
pub use ops::integrity::guard::validate_write;
pub use ops::local_view::LocalView;
pub use ops::metrics::{Gauges, LeaseCounts, PoolUsage};
pub use ops::restored::{STORE_COPY, is_in_cluster_snapshot};
pub use ops::rootless::Rootless;
pub use ops::runtime_names::{BoundContainer, BoundNetwork};
pub use plan::nft::store::StoreAccess;
pub use registry::pools::PoolId;
pub use registry::runtime_networks::{DOCKER_IPAM_LABEL, DOCKER_PROVISIONAL_LABEL};
pub use request::caller::Caller;
pub use schema::epoch::{check_store_format, promote_store};
pub use schema::export::{describe_unique_key, is_in_use, is_shared_record};
