//! API response types, also used for the CLI's JSON output. Field names are stable across versions.

use crate::{
    Container, DriverKind, EndpointId, EndpointRoute, FindingCode, HostId, Lease, Lease6, MacAddr, NamespaceId,
    NetworkId, Owner, Problem, PublishedPorts, Resolver, SandboxId, SandboxStatus, Settings, Subnet, Timestamp, Vni,
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

/// Whether an object is working as configured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Health {
    /// Working as configured.
    Ready,
    /// Not fully working. Recovers automatically once the cause is resolved.
    Degraded {
        /// The stable code of the problem.
        #[serde(default)]
        code: FindingCode,
        /// A human-readable description of the problem.
        reason: String,
        /// Advice for fixing the problem.
        hint: Option<String>,
    },
}

/// How a host chooses the other hosts that get a copy of a multicast packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum MulticastMode {
    /// All hosts on the network, because the kernel is older than Linux 6.4 or the groups' members are not known yet.
    Flood,
    /// Only the hosts that have members of the group, according to the VXLAN multicast database (MDB).
    Mdb,
}

/// A subnet with its IP address usage, counted the same way as in the Docker Engine API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SubnetUse {
    /// The subnet.
    #[serde(flatten)]
    pub subnet: Subnet,
    /// Number of addresses in use, including the network, broadcast, gateway and auxiliary addresses.
    pub ips_in_use: u128,
    /// Number of addresses available for dynamic allocation. Can exceed 64 bits for IPv6.
    pub dynamic_ips_available: u128,
}

/// A network, as shown by `trunkline network inspect`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NetworkView {
    /// Network ID.
    pub id: NetworkId,
    /// Network name.
    pub name: String,
    /// Network driver.
    pub driver: DriverKind,
    /// `local` if the network exists only on this host, `global` if it spans all hosts that share the store.
    pub scope: String,
    /// Name of the parent interface. Empty if there is none.
    pub parent: String,
    /// VXLAN network identifier. Overlay networks only.
    pub vni: Option<Vni>,
    /// This host's VXLAN tunnel endpoint (VTEP) address. Overlay networks only.
    pub vtep: Option<IpAddr>,
    /// Path of the overlay's network namespace, if it currently exists on this host.
    pub netns: Option<PathBuf>,
    /// How this host forwards multicast. Omitted unless the overlay has `multicast` set and is active on this host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub multicast: Option<MulticastMode>,
    /// Path MTU warnings about hosts that full-size overlay packets cannot reach.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Number of endpoints on other hosts.
    pub peers: usize,
    /// Whether Trunkline created the parent interface and will delete it when no network uses it.
    pub parent_provisioned: bool,
    /// Effective settings, with defaults applied.
    pub settings: Settings,
    /// Subnets and their usage.
    pub subnets: Vec<SubnetUse>,
    /// Whether IPv6 is enabled.
    pub ipv6: bool,
    /// Whether the network is internal (has no default route).
    pub internal: bool,
    /// User-defined labels.
    pub labels: BTreeMap<String, String>,
    /// Driver options, as specified at creation.
    pub options: BTreeMap<String, String>,
    /// This host's IP addresses on the network, if `host_access` is enabled.
    pub host_addresses: Vec<IpAddr>,
    /// The other hosts' IP addresses on an overlay with `host_access`, by host ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub remote_host_addresses: BTreeMap<HostId, Vec<IpAddr>>,
    /// IP addresses of the Trunkline DNS server, if `dns` is enabled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub name_servers: Vec<IpAddr>,
    /// Endpoints attached to the network.
    pub endpoints: Vec<EndpointView>,
    /// Current health.
    pub health: Health,
    /// Creation time.
    pub created: Timestamp,
}

/// An endpoint: the attachment of a container or network namespace to a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EndpointView {
    /// Endpoint ID.
    pub id: EndpointId,
    /// Name of the runtime's container (`NAMESPACE/NAME` for a pod) if it is known, or else the endpoint's name.
    pub name: String,
    /// Additional DNS names, such as the container name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// ID and names of the container, as reported by its runtime.
    #[serde(default, skip_serializing_if = "Container::is_empty")]
    pub container: Container,
    /// Labels by which network policies select the endpoint.
    #[serde(default, skip_serializing_if = "crate::Labels::is_empty")]
    pub labels: crate::Labels,
    /// Whether Docker has yet to report the container's name and labels.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub identity_unknown: bool,
    /// Network ID.
    pub network_id: NetworkId,
    /// Network name.
    pub network: String,
    /// IP addresses in CIDR notation, IPv4 first.
    pub addresses: Vec<IpNet>,
    /// The network's floating IPs that the endpoint holds. Reported only by the endpoint's own host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub floating_ips: Vec<IpAddr>,
    /// MAC address assigned to the endpoint. Null if it shares the parent interface's address.
    pub mac: Option<MacAddr>,
    /// ID of the host that the endpoint is on.
    pub host: HostId,
    /// Name of the endpoint's host, if known.
    pub host_name: Option<String>,
    /// VXLAN tunnel endpoint (VTEP) address of the endpoint's host.
    pub locator: Option<IpAddr>,
    /// Path of the network namespace.
    pub path: PathBuf,
    /// Identity of the network namespace.
    pub namespace: NamespaceId,
    /// Sandbox name, if the namespace was created by `trunkline run`.
    pub sandbox: Option<String>,
    /// Container that owns the endpoint, if a container runtime created it.
    pub owner: Option<Owner>,
    /// Gateways of the endpoint's subnets, in the order of `addresses`. Subnets without a gateway are skipped.
    pub gateways: Vec<IpAddr>,
    /// Routes through the endpoint's interface.
    pub routes: Vec<EndpointRoute>,
    /// IP addresses of the Trunkline DNS server, if `dns` is enabled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub name_servers: Vec<IpAddr>,
    /// DNS settings for the container, from the network and its DHCP lease. Reported only by the endpoint's own host.
    #[serde(default, skip_serializing_if = "Resolver::is_empty")]
    pub resolver: Resolver,
    /// Last observed interface name inside the namespace.
    pub link: Option<String>,
    /// Last observed MAC address of the interface, which may be the parent interface's.
    pub link_mac: Option<MacAddr>,
    /// Last observed MTU of the interface, in bytes.
    pub mtu: Option<u32>,
    /// Bandwidth limits, including those inherited from the network.
    #[serde(default, skip_serializing_if = "crate::Bandwidth::is_empty")]
    pub bandwidth: crate::Bandwidth,
    /// Ports published on the host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<PublishedPorts>,
    /// Egress interface, for traffic that leaves the overlay. Overlay networks only.
    #[serde(rename = "way_out", default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<EgressView>,
    /// Network policies that isolate the endpoint. Reported only by the endpoint's own host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<EndpointPolicy>,
    /// DHCPv4 lease. Reported only by the endpoint's own host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<Lease>,
    /// IPv6 addresses obtained through SLAAC or DHCPv6. Reported only by the endpoint's own host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advertised: Vec<IpNet>,
    /// DHCPv6 lease. Reported only by the endpoint's own host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease6: Option<Lease6>,
    /// Current health.
    pub health: Health,
    /// Creation time.
    pub created: Timestamp,
}

/// The effect of network policies on an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EndpointPolicy {
    /// Names of the policies that select the endpoint.
    pub policies: Vec<String>,
    /// Whether connections to the endpoint need a rule.
    pub ingress: bool,
    /// Whether connections from the endpoint need a rule.
    pub egress: bool,
    /// Names of the container's interfaces that the policies do not cover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unprotected: Vec<String>,
}

/// The egress interface of an overlay endpoint, attached to the host's egress bridge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EgressView {
    /// Last observed interface name inside the namespace.
    pub link: Option<String>,
    /// Last observed MAC address.
    pub mac: Option<MacAddr>,
    /// Last observed MTU, in bytes.
    pub mtu: Option<u32>,
    /// IP addresses in CIDR notation, IPv4 first.
    pub addresses: Vec<IpNet>,
    /// Routes through the egress interface.
    pub routes: Vec<EndpointRoute>,
}

/// The DNS names and IP addresses of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NameView {
    /// Endpoint name. Endpoints on different networks can have the same name.
    pub name: String,
    /// Additional DNS names. Several endpoints can share an alias.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// Network name.
    pub network: String,
    /// Name of the endpoint's host, if known.
    pub host: Option<String>,
    /// IP addresses, IPv4 first.
    pub addresses: Vec<IpAddr>,
}

/// A sandbox: a process that `trunkline run` started in its own network namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SandboxView {
    /// Sandbox ID.
    pub id: SandboxId,
    /// Sandbox name.
    pub name: String,
    /// ID of the user who registered the sandbox.
    #[serde(default)]
    pub uid: u32,
    /// Process ID.
    pub pid: u32,
    /// Process start time, in clock ticks since boot (field 22 of `/proc/PID/stat`).
    pub pid_started: u64,
    /// Identity of the network namespace.
    pub namespace: NamespaceId,
    /// Command and arguments.
    pub command: Vec<String>,
    /// Path of the log file, if the sandbox is detached.
    pub log: Option<PathBuf>,
    /// File in which the supervisor records the exit code, in decimal, in case the daemon is not running.
    pub exit_file: PathBuf,
    /// Process state.
    pub status: SandboxStatus,
    /// Endpoints attached to the sandbox.
    pub endpoints: Vec<EndpointView>,
    /// DNS settings from all of the sandbox's networks and DHCP leases.
    #[serde(default, skip_serializing_if = "Resolver::is_empty")]
    pub resolver: Resolver,
    /// Creation time.
    pub created: Timestamp,
}

/// A host interface that can be used as a parent interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ParentView {
    /// Interface name.
    pub name: String,
    /// Interface type, such as `physical`, `vlan`, `bond` or `bridge`.
    pub kind: String,
    /// Whether Trunkline created the interface.
    pub provisioned: bool,
    /// Whether the interface is administratively up.
    pub up: bool,
    /// Whether the interface has a carrier.
    pub carrier: bool,
    /// MTU in bytes.
    pub mtu: u32,
    /// Subnets of the interface's IP addresses.
    pub subnets: Vec<IpNet>,
    /// Gateways of the host's default routes through the interface.
    pub gateways: Vec<IpAddr>,
    /// Names of the networks that use the interface.
    pub networks: Vec<String>,
    /// Known limitations of the interface, with alternatives.
    pub warnings: Vec<String>,
}

/// Version information for the daemon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct VersionView {
    /// Trunkline version.
    pub version: String,
    /// Directory for runtime state, including sandbox logs. Null on the public socket.
    pub run_dir: Option<PathBuf>,
}

/// A summary of the daemon's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Status {
    /// Trunkline version.
    pub version: String,
    /// Store type and location. The public socket reports only the type.
    pub store: String,
    /// Whether the store is reachable.
    pub store_state: StoreState,
    /// The shared store's epoch. `None` with the embedded store, and until the shared store first responds.
    #[serde(default)]
    pub store_epoch: Option<StoreEpoch>,
    /// This host's registration in the store.
    pub host: Option<HostView>,
    /// Gossip members. Empty with the embedded store.
    pub members: Vec<MemberView>,
    /// Number of networks.
    pub networks: usize,
    /// Number of endpoints.
    pub endpoints: usize,
    /// Number of running sandboxes.
    pub sandboxes_running: usize,
    /// Encryption of overlays.
    #[serde(default)]
    pub encryption: crate::encryption::EncryptionView,
    /// Kernel support for each interface type, keyed by module name.
    pub modules: BTreeMap<String, Health>,
    /// Findings for degraded networks and endpoints.
    pub degraded: Vec<Finding>,
}

/// The state of the connection to the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum StoreState {
    /// The store is reachable.
    Reachable {
        /// Time when the store became reachable.
        since: Timestamp,
    },
    /// The store is unreachable. Existing networks and endpoints keep working.
    Unreachable {
        /// Time when the store became unreachable.
        since: Timestamp,
        /// Most recent error.
        reason: String,
    },
    /// The store has reached its space quota. Existing networks and endpoints keep working.
    Full {
        /// Time when this host noticed.
        since: Timestamp,
        /// The store's error message.
        reason: String,
    },
    /// The store was restored. No new IP addresses are allocated until the hosts have rewritten their records.
    Recovering {
        /// Time when this host noticed.
        since: Timestamp,
        /// The step that is in progress.
        reason: String,
    },
    /// A restored copy has replaced the store, so this host neither reads nor changes it.
    Stale {
        /// Time when this host noticed.
        since: Timestamp,
        /// The epochs of both stores.
        reason: String,
    },
}

impl StoreState {
    /// All values of [`Self::name`].
    pub const NAMES: [&'static str; 5] = ["reachable", "unreachable", "full", "recovering", "stale"];

    /// Returns the state's name, as in the `state` field of the API.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Reachable { .. } => "reachable",
            Self::Unreachable { .. } => "unreachable",
            Self::Full { .. } => "full",
            Self::Recovering { .. } => "recovering",
            Self::Stale { .. } => "stale",
        }
    }
}

/// A period in the life of a shared store. Each restore starts a new epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StoreEpoch {
    /// The epoch's number, starting at 1.
    pub number: u64,
    /// Time when the restore was detected, or `None` if the store was never restored.
    pub restored: Option<Timestamp>,
    /// Number of hosts that have not rewritten their records since the restore.
    pub late_hosts: usize,
}

/// The result of one connectivity test between this host and another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PeerCheck {
    /// Name of the remote host.
    pub host: String,
    /// Test name: `gossip-tcp`, `gossip-udp`, `vxlan`, `path-mtu`, `transfer` or `wireguard`.
    pub check: String,
    /// Whether the test passed.
    pub ok: bool,
    /// The stable code of the failure, if the test failed.
    pub code: Option<FindingCode>,
    /// The test result, or the reason for the failure.
    pub detail: String,
    /// Advice for fixing the problem.
    pub hint: Option<String>,
}

/// A problem or cleanup action reported by `check`, `gc` or `status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Finding {
    /// The stable code of the problem.
    #[serde(default)]
    pub code: FindingCode,
    /// Object type, such as `network`, `endpoint`, `link`, `host`, `claim`, `sandbox` or `intent`.
    pub object: String,
    /// Object name.
    pub name: String,
    /// A human-readable description of the problem.
    pub problem: String,
    /// Advice for fixing the problem.
    pub hint: Option<String>,
}

impl Finding {
    /// Creates a finding from a one-line message that may end with a hint (see [`crate::split_hint`]).
    pub fn new(code: FindingCode, object: &str, name: impl ToString, message: impl ToString) -> Self {
        Problem::new(code, message).into_finding(object, name)
    }

    /// Formats the finding as a one-line message: the problem, the code in brackets, and the hint.
    pub fn message(&self) -> String {
        crate::join_hint(&format!("{} [{}]", self.problem, self.code), self.hint.as_deref())
    }
}

/// The result of checking a network and, optionally, one of its endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NetworkCheck {
    /// Current state of the requested endpoint.
    pub endpoint: Option<EndpointView>,
    /// Problems found. Findings for `store`, `network`, `parent`, `pool` and `overlay` objects prevent new attachments.
    /// An `endpoint` finding means that the endpoint differs from its stored configuration.
    pub findings: Vec<Finding>,
}

/// The result of garbage-collecting a container runtime's stale endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collected {
    /// The endpoints that were detached.
    pub gone: Vec<EndpointView>,
    /// One finding for each endpoint that could not be detached.
    pub failed: Vec<Finding>,
}

/// The result of removing unused networks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Pruned {
    /// Names of the removed networks.
    pub removed: Vec<String>,
    /// One message for each network that was kept because a container runtime still uses it.
    pub kept: Vec<String>,
}

/// A state change, as shown by `trunkline events`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Event {
    /// Time of the event.
    pub time: Timestamp,
    /// Object type, such as `network`, `endpoint`, `sandbox`, `host` or `store`.
    pub object: String,
    /// Action, such as `create`, `remove`, `connect`, `disconnect`, `start`, `exit`, `degraded` or `ready`.
    pub action: String,
    /// Object ID.
    pub id: String,
    /// Object name.
    pub name: String,
    /// Additional details, which depend on the action.
    pub attributes: BTreeMap<String, String>,
}

/// The liveness of a host, as seen from this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum HostState {
    /// The host's store lease is current.
    Alive,
    /// The host's store lease has expired. Traffic is still forwarded to its endpoints.
    Unknown,
    /// The host's store lease has expired, and it responds to neither gossip nor VTEP probes. Its endpoints are removed
    /// from the forwarding tables until it recovers.
    Failed,
}

/// A host that shares the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HostView {
    /// Host ID.
    pub id: HostId,
    /// Host name.
    pub name: String,
    /// Whether this is the host that served the request.
    pub this: bool,
    /// Liveness of the host.
    pub status: HostState,
    /// VXLAN tunnel endpoint (VTEP) address.
    pub vtep: Option<IpAddr>,
    /// IP address and port used for gossip.
    pub gossip: Option<SocketAddr>,
    /// MTU of the underlay interface, in bytes.
    pub underlay_mtu: Option<u32>,
    /// Number of endpoints on the host.
    pub endpoints: usize,
    /// Trunkline version on the host.
    pub version: String,
}

/// A member of the gossip cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberView {
    /// Name of the Trunkline host or external Serf agent.
    pub name: String,
    /// Advertised IP address and port.
    pub address: SocketAddr,
    /// `alive`, `leaving`, `left` or `failed`.
    pub status: String,
    /// Serf tags.
    pub tags: BTreeMap<String, String>,
}

/// A remote overlay endpoint, with its state in both the store and the kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PeerView {
    /// Endpoint name. Null if the kernel entry matches no known endpoint.
    pub endpoint: Option<String>,
    /// Name of the endpoint's host, if known.
    pub host: Option<String>,
    /// IP address.
    pub address: Option<IpAddr>,
    /// MAC address.
    pub mac: MacAddr,
    /// VXLAN tunnel endpoint (VTEP) address according to the store.
    pub vtep: Option<IpAddr>,
    /// MAC address in the kernel's neighbor table.
    pub neighbour: Option<MacAddr>,
    /// VTEP address in the kernel's forwarding database.
    pub fdb: Option<IpAddr>,
    /// Description of the mismatch between the store and the kernel. Null if they agree.
    pub drift: Option<String>,
}

/// The result of creating a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NetworkCreated {
    /// ID of the new network.
    pub id: NetworkId,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
}

/// The changes that creating a network would make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DryRun {
    /// Equivalent iproute2 commands.
    pub commands: Vec<String>,
    /// Subnets of the network, including automatically allocated ones.
    pub subnets: Vec<Subnet>,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
}
