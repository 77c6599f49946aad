//! The engine decides the desired state of a host, writes it to the store and configures the kernel to match.
//!
//! [`Engine`] is a thin API over functions that are arranged by topic. Each folder's `mod.rs` explains its topic and
//! names the file to read first:
//!
//! - `diagnosis` reports problems, `cluster` keeps a host in step with a shared store, and `reconcile` repairs the
//!   kernel.
//! - `networks` and `endpoints` create and remove these objects, and `docker` adapts Docker's multi-step protocol to
//!   them. `views` answers read-only requests.
//! - `managers` has one module per feature, such as DHCP, DNS and overlays.
//! - `addresses` chooses IP addresses.
//!
//! They all share a `context`, which holds the `registry` (in-memory state), the `records` (a single host's store or a
//! cluster's), and the `nftables` and `port_filter` layers. Imports point only down this list, and `ARCHITECTURE.md`
//! gives the full order.

#![forbid(unsafe_code)]
#![warn(clippy::missing_errors_doc)]

mod addresses;
mod api;
mod cluster;
mod config;
mod context;
mod diagnosis;
mod docker;
mod endpoints;
mod error;
mod findings;
mod integrity;
mod interfaces;
mod load;
mod managers;
mod networks;
mod nftables;
mod persist;
mod port_filter;
mod reconcile;
mod records;
mod registry;
mod request;
mod schema;
mod start;
mod system;
#[cfg(test)]
mod testing;
mod views;

pub use api::{Engine, Runtimes};
pub use cluster::delegation::commit_for;
pub use cluster::epoch::epoch_keys::{check_store_format, promote_store};
pub use cluster::hosts::eviction::{announce_removal, isolate_host, record_owners, unregister_host};
pub use cluster::transfer;
pub use config::{EngineConfig, HostConfig, StoreMonitor, WireguardConfig};
pub use context::events::{EVENT_LOG_CAPACITY, EventSubscriber, RecvResult};
pub use context::gossip::Gossip;
pub use context::queries::{HostQueries, HostReply, HostRequest};
pub use diagnosis::Diagnosis;
pub use diagnosis::metrics::{Gauges, LeaseCounts, PoolUsage};
pub use diagnosis::peer_tunnels::{Demand, Tunnels};
pub use docker::binding::is_relay_running;
pub use docker::create_network::RuntimeNetwork;
pub use docker::grants::CreationId;
pub use docker::handoff::{JoinedLink, RuntimeEndpoint};
pub use docker::pool::{Pool, PoolRequest, PoolSource};
pub use docker::ranges::DefinedRanges;
pub use docker::runtime_names::{BoundContainer, BoundNetwork};
pub use endpoints::exposed::Exposed;
pub use endpoints::failed_starts::FailedStarts;
pub use endpoints::permission::Caller;
pub use endpoints::rootless::Rootless;
pub use endpoints::target::start_time as process_start_time;
pub use error::code::{ObjectKind, store_error_code};
pub use error::outage::Outage;
pub use error::{Error, Kind};
pub use findings::restarts::CRASH_LOOP_RESTARTS;
pub use integrity::write_guard::validate_write;
pub use interfaces::test_link::TestLink;
pub use managers::bandwidth::drops::LimitDrops;
pub use managers::board::outcome::{Culprit, Fault, Outcome};
pub use managers::board::test_names;
pub use managers::dhcp::lease_keys::is_lease_key;
pub use managers::dns::subscriber::DnsSubscriber;
pub use managers::floating::FloatingIpHolders;
pub use managers::multicast::MulticastStats;
pub use managers::overlay::Counters;
pub use managers::policy::handle::Policies;
pub use managers::probe::duplicates::DuplicateMac;
pub use managers::stats::Traffic;
pub use managers::wireguard::handle::Encryption;
pub use networks::podman::{PodmanFiles, podman_has_net_admin, runtime_instruction};
pub use nftables::store::StoreFirewall;
pub use plan::nft::store::StoreAccess;
pub use reconcile::restored::{STORE_COPY, history_keys, is_in_cluster_snapshot};
pub use records::export::{describe_unique_key, is_in_use, is_shared_record};
pub use registry::addresses::pools::PoolId;
pub use registry::announced::AnnouncedEndpoint;
pub use registry::host_gateway::HostGateway;
pub use registry::runtime_networks::{DOCKER_IPAM_LABEL, DOCKER_PROVISIONAL_LABEL};
pub use schema::gossip_record::GossipKey;
pub use system::Clock;
pub use views::local_view::LocalView;
