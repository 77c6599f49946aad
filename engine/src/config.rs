//! Engine configuration.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use model::view::Finding;
use store::Store;

use crate::nftables::store::StoreFirewall;
use crate::system::Clock;

/// The settings passed to [`Engine::open`](crate::Engine::open).
#[derive(Debug, Clone)]
pub struct EngineConfig {
    /// Directory for intent files and exit codes. It should be on a tmpfs, because neither is valid after a reboot.
    pub run_dir: PathBuf,
    /// Human-readable name of the store, shown by `trunkline status`.
    pub store_name: String,
    /// Addresses of the shared store's servers. Containers are blocked from reaching them through the egress bridge.
    pub store_servers: Vec<SocketAddr>,
    /// Ports that containers cannot reach on any host through the egress bridge, besides those of gossip and VXLAN.
    pub closed_ports: Vec<u16>,
    /// This host's ports that stay closed to the containers of overlays with `host_access`, besides `closed_ports` and
    /// those of `store_servers`.
    pub closed_host_ports: Vec<u16>,
    /// The pool from which the egress bridge's subnet is allocated. If `None`, the default pools are used.
    pub egress_pool: Option<IpNet>,
    /// The ID of the routing table for the routes of networks with `export_routes`.
    pub route_table: u32,
    /// Subnets in which networks created by other hosts may enable `host_access`, even though this host has no address
    /// in them.
    pub host_access: Vec<IpNet>,
    /// Whether this host also takes part in the `host_access` of other hosts' overlays if their subnets are private.
    /// If `None`, it does unless it is a [client](StoreMonitor::is_client).
    pub auto_host_access: Option<bool>,
    /// The cluster's shared store, or `None` on a standalone host.
    pub shared: Option<Arc<dyn Store>>,
    /// Whether the shared store is that of a managed cluster, which encrypts overlays by default and runs no gossip.
    pub is_managed: bool,
    /// The name and addresses that this host advertises to the cluster.
    pub host: HostConfig,
    /// The address to which one-to-one NAT translates [`HostConfig::vtep`]. If `None`, the two are the same.
    pub local_address: Option<IpAddr>,
    /// The underlay's MTU in bytes when the daemon last saw it. It applies until this host's address is assigned.
    pub last_underlay_mtu: Option<u32>,
    /// Reports on the store's servers, if Trunkline runs them.
    pub store_monitor: Option<Arc<dyn StoreMonitor>>,
    /// Returns the IPv4 addresses that a DNS server has for a name, or none if it does not respond in time.
    pub look_up: fn(IpAddr, &str) -> Vec<IpAddr>,
    /// The table in front of those servers, which the engine repairs and reports.
    pub store_firewall: Option<Arc<StoreFirewall>>,
    /// The [credential](model::Host::credential) that this host publishes in its record.
    pub credential: Option<String>,
    /// The settings for encrypted overlays.
    pub wireguard: WireguardConfig,
    /// Addresses and descriptions of services that this host depends on. They are excluded from dynamic allocation.
    pub services: Vec<(IpAddr, String)>,
    /// The networks that users without privileges may use on this host.
    pub rootless: Vec<model::rootless::Grant>,
    /// The file that the relay for Docker's plugin API locks while it runs, or `None` to assume that it does.
    pub docker_relay_lock: Option<PathBuf>,
    /// Time after which this host's registration in the shared store expires unless it is renewed.
    pub lease_ttl: Duration,
    /// Time after which an unused peer is removed from an overlay that resolves peers on demand.
    pub peer_idle_timeout: Duration,
    /// Time that a container runtime has to use a reserved address or to join a new endpoint. Docker normally takes
    /// milliseconds.
    pub runtime_grace_period: Duration,
    /// How long a running host keeps the addresses of a finished job whose runtime does not report removals.
    pub address_retention: Duration,
    /// How long after startup an attach waits for the first response from the shared store. After a reboot the store
    /// may come up last, and container runtimes do not retry a failed start. This also limits how long an attach waits
    /// for a leader election.
    pub store_startup_timeout: Duration,
    /// How long an attach waits for the recovery from a restore. It must exceed two lease periods, which is how long
    /// the recovery waits for a missing host.
    pub store_recovery_timeout: Duration,
    /// Interval between full comparisons of the records with the kernel, which supplement kernel notifications.
    pub audit_interval: Duration,
    /// How long the DNS server may take to start or reconnect before it counts as not running.
    pub dns_grace_period: Duration,
    /// The wall clock. Timeouts and intervals do not use it.
    pub clock: Clock,
}

impl EngineConfig {
    /// The default of [`Self::route_table`].
    pub const DEFAULT_ROUTE_TABLE: u32 = 242;

    /// Creates a standalone configuration with default settings and the given runtime directory.
    pub fn new(run_dir: impl Into<PathBuf>) -> Self {
        let run_dir = run_dir.into();
        Self {
            wireguard: WireguardConfig::new(&run_dir),
            run_dir,
            store_name: "redb".into(),
            store_servers: Vec::new(),
            closed_ports: Vec::new(),
            closed_host_ports: Vec::new(),
            egress_pool: None,
            route_table: Self::DEFAULT_ROUTE_TABLE,
            host_access: Vec::new(),
            auto_host_access: None,
            shared: None,
            is_managed: false,
            host: HostConfig { name: "localhost".into(), vtep: None, gossip: None },
            local_address: None,
            last_underlay_mtu: None,
            store_monitor: None,
            look_up: |_, _| Vec::new(),
            store_firewall: None,
            credential: None,
            services: Vec::new(),
            rootless: Vec::new(),
            docker_relay_lock: None,
            lease_ttl: Duration::from_secs(15),
            peer_idle_timeout: Duration::from_secs(300),
            runtime_grace_period: Duration::from_secs(60),
            address_retention: Duration::from_hours(1),
            store_startup_timeout: Duration::from_secs(20),
            store_recovery_timeout: Duration::from_secs(45),
            audit_interval: Duration::from_secs(60),
            dns_grace_period: Duration::from_secs(10),
            clock: Clock::default(),
        }
    }
}

/// Reports the problems of the servers of a managed store.
pub trait StoreMonitor: std::fmt::Debug + Send + Sync {
    /// Returns the problems of this host's server, without using the network.
    fn local_findings(&self) -> Vec<Finding>;

    /// Contacts all servers and returns their problems. Blocks for a few seconds if a host is down.
    fn findings(&self) -> Vec<Finding>;

    /// Returns the voters that the operator has just confirmed to be off. A recovery does not wait for them.
    fn lost_voters(&self) -> Vec<model::HostId>;

    /// Returns this host's public address if the servers see it behind NAT.
    fn nat(&self) -> Option<IpAddr>;

    /// Returns whether this host has proof that it was removed from the cluster. It can then no longer read the store.
    fn is_removed(&self) -> bool;

    /// Returns whether this host is a client, or joined as one that cannot become a member.
    fn is_client(&self) -> bool;

    /// Returns whether `host` runs one of the servers.
    fn is_member(&self, host: &model::HostId) -> bool;
}

/// The name and addresses that a host advertises to the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostConfig {
    /// The host's name in the cluster, usually its hostname.
    pub name: String,
    /// The address to which other hosts send VXLAN packets, if known. The daemon defaults to the source address of the
    /// route to the store, or of the default route.
    pub vtep: Option<IpAddr>,
    /// The address on which this host listens for gossip, if its store is an external one.
    pub gossip: Option<SocketAddr>,
}

/// The settings of the WireGuard tunnel that carries a host's encrypted overlays.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WireguardConfig {
    /// The file that holds the private key. It is created on first use.
    pub key_file: PathBuf,
    /// The UDP port to listen on.
    pub port: u16,
    /// The address and port that other hosts send to, if they differ from [`HostConfig::vtep`] and `port`.
    pub endpoint: Option<SocketAddr>,
}

impl WireguardConfig {
    /// Creates the default settings, which keep the key in `directory`.
    pub fn new(directory: &Path) -> Self {
        Self { key_file: directory.join("wireguard.key"), port: plan::wireguard::DEFAULT_PORT, endpoint: None }
    }
}
