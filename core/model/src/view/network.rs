//! Views of networks, their parent interfaces and their peers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::check::{Finding, Health};
use super::endpoint::EndpointView;
use crate::{DriverKind, HostId, MacAddr, NetworkId, Settings, Subnet, Timestamp, Vni};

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
    /// Addresses that no endpoint uses, and that this host or an unreachable one keeps for a container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_addresses: Vec<KeptAddress>,
    /// The addresses of this host's removed containers that may return. Others get them only if the pool runs out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remembered_addresses: Vec<KeptAddress>,
    /// Endpoints attached to the network.
    pub endpoints: Vec<EndpointView>,
    /// Current health.
    pub health: Health,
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
    pub neighbor: Option<MacAddr>,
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
    /// Name of the parent interface on this host. Empty if there is none.
    pub parent: String,
    /// The reason that no DHCP server responded. Null if one did, or if none was asked.
    pub dhcp_problem: Option<Finding>,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
}

/// An address that a host keeps for a container that is not running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct KeptAddress {
    /// IP address.
    pub address: IpAddr,
    /// Why it is kept.
    pub reason: KeptFor,
    /// Name of the container, if it is known.
    pub name: Option<String>,
    /// The container's runtime, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime: Option<crate::Runtime>,
    /// The host that keeps it, unless that is the reporting host.
    pub host: Option<HostId>,
}

/// The kind of container for which an address is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum KeptFor {
    /// Docker has requested the address, and has yet to create the endpoint.
    Starting,
    /// A stopped container that is expected to start again.
    Stopped,
    /// A container that ran once and briefly. Its address is the first to be reused.
    Finished,
    /// No container. The host is giving the address back.
    Releasing,
    /// A removed container that may be created again.
    Removed,
}
