//! The response of `GET /v1/topology`. Objects refer to each other by ID, and every field is always present.

use std::net::IpAddr;

use ipnet::IpNet;
use model::view::{EndpointPolicy, Event, HostState, MulticastMode, StoreState};
use model::web::WebPort;
use model::{
    Bandwidth, DriverKind, EndpointId, FindingCode, HostId, MacAddr, NetworkId, PublishedPorts, Runtime, Subject,
    Timestamp, Vni,
};
use serde::{Deserialize, Serialize};

use crate::service::Service;
use crate::subnet::Subnet;

/// The hosts, networks and endpoints of a cluster or a standalone host, with their problems.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Topology {
    /// Whether the hosts share a store.
    pub clustered: bool,
    /// Whether the response is for an unprivileged user, and therefore omits interfaces, events, the descriptions of
    /// problems and everything that only other hosts know.
    pub redacted: bool,
    /// Whether some details may be missing or out of date, because a host or the store did not respond.
    pub partial: bool,
    /// The store, as seen from the host that served the request.
    pub store: Store,
    /// Hosts, sorted by name.
    pub hosts: Vec<Host>,
    /// Networks, sorted by name.
    pub networks: Vec<Network>,
    /// Endpoints, sorted by name.
    pub endpoints: Vec<Endpoint>,
    /// The LAN containers of all hosts, including the stopped ones, sorted by name. Only those of the host that served
    /// the request if the response is redacted.
    #[serde(default)]
    pub services: Vec<Service>,
    /// What does not work but raises no alarm, such as an unhealthy container or an internet outage.
    #[serde(default)]
    pub warnings: Vec<Finding>,
    /// The most recent events of all hosts, oldest first.
    pub events: Vec<HostEvent>,
}

/// The store that holds the records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TopologyStore"))]
pub struct Store {
    /// Store type and location. Only the type if the response is redacted.
    pub name: String,
    /// Whether the store is reachable.
    pub state: StoreState,
    /// Problems of the store and its records.
    pub findings: Vec<Finding>,
}

/// A host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TopologyHost"))]
pub struct Host {
    /// Host ID.
    pub id: HostId,
    /// Host name.
    pub name: String,
    /// Whether this is the host that served the request.
    pub this: bool,
    /// Liveness according to the host's lease and direct probes.
    pub state: HostState,
    /// Trunkline version.
    pub version: String,
    /// Address to which other hosts send overlay traffic.
    pub address: Option<IpAddr>,
    /// Why the host could not be queried. If set, the host has no interfaces, and its endpoints come from the store.
    pub unavailable: Option<String>,
    /// NICs, bonds, VLANs and any other interfaces that carry a network, sorted by name.
    pub interfaces: Vec<Interface>,
    /// Problems of the host, and those of its problems that concern no other object in the topology.
    pub findings: Vec<Finding>,
}

/// An interface in a host's own network namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TopologyInterface"))]
pub struct Interface {
    /// Interface name.
    pub name: String,
    /// Interface type, such as `physical`, `vlan`, `bond`, `bridge` or `veth`.
    pub kind: String,
    /// VLAN ID, if this is a VLAN subinterface.
    pub vlan: Option<u16>,
    /// Name of the interface that carries this VLAN subinterface.
    pub lower: Option<String>,
    /// Name of the bond or bridge that this interface is a port of.
    pub master: Option<String>,
    /// Whether the interface is administratively up.
    pub up: bool,
    /// Whether the interface has a carrier.
    pub carrier: bool,
    /// MTU in bytes.
    pub mtu: u32,
    /// Subnets of the interface's IP addresses.
    pub subnets: Vec<IpNet>,
    /// Whether the interface carries the host's overlay traffic.
    pub underlay: bool,
    /// Problems of the interface.
    pub findings: Vec<Finding>,
}

/// A network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TopologyNetwork"))]
pub struct Network {
    /// Network ID.
    pub id: NetworkId,
    /// Network name.
    pub name: String,
    /// Network driver.
    pub driver: DriverKind,
    /// Name of the parent interface. It can differ between hosts; see `hosts`.
    pub parent: Option<String>,
    /// VXLAN network identifier of an overlay.
    pub vni: Option<Vni>,
    /// Whether traffic between hosts is encrypted with WireGuard.
    pub encrypted: bool,
    /// Whether the network has no default route.
    pub internal: bool,
    /// Whether IPv4 addresses come from the LAN's DHCP server.
    pub dhcp: bool,
    /// Addresses of the Trunkline DNS server. Empty if the network does not use it.
    pub dns_servers: Vec<IpAddr>,
    /// Configured MTU in bytes. Null if it is derived from the parent or underlay interface.
    pub mtu: Option<u32>,
    /// Whether hosts have their own addresses on the network. The subnets list them as reserved.
    #[serde(default)]
    pub host_access: bool,
    /// Whether an overlay carries broadcast and multicast between hosts.
    #[serde(default)]
    pub multicast: bool,
    /// The default bandwidth limits of each endpoint.
    #[serde(default)]
    pub bandwidth: Bandwidth,
    /// Subnets and their usage.
    pub subnets: Vec<Subnet>,
    /// The hosts that have an endpoint or a host-access address on the network. A standalone host is always listed.
    pub hosts: Vec<Attachment>,
    /// Problems of the network.
    pub findings: Vec<Finding>,
}

/// A network's presence on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TopologyAttachment"))]
pub struct Attachment {
    /// Host ID.
    pub host: HostId,
    /// Name of the parent interface, or of an overlay's underlay interface. It may be missing from the host's
    /// `interfaces`.
    pub interface: Option<String>,
    /// How the host forwards multicast. Null if multicast is off, or the host has not reported it.
    pub multicast: Option<MulticastMode>,
}

/// The attachment of a container to a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TopologyEndpoint"))]
pub struct Endpoint {
    /// Endpoint ID.
    pub id: EndpointId,
    /// The container's name in its runtime (`NAMESPACE/NAME` for a pod), or else the endpoint's name.
    pub name: String,
    /// Additional DNS names.
    pub aliases: Vec<String>,
    /// The multicast DNS names that the container holds, such as `jellyfin.local`. If its host does not respond, those
    /// that it reported last, if any.
    #[serde(default)]
    pub mdns_names: Vec<String>,
    /// The URLs of the mapped ports that are usually a web server's, such as `http://jellyfin.local`. Only for LAN
    /// networks. The host that serves the request derives them from the other fields.
    #[serde(default)]
    pub urls: Vec<String>,
    /// The container's port to which port 80 or 443 leads.
    #[serde(default)]
    pub web_port: Option<WebPort>,
    /// Whether it is the address of an exposed service whose container has stopped or been removed.
    #[serde(default)]
    pub stopped: bool,
    /// Whether the container is starting or unhealthy.
    #[serde(default)]
    pub not_ready: bool,
    /// Network ID.
    pub network: NetworkId,
    /// Host ID.
    pub host: HostId,
    /// Container runtime. Null for `trunkline run` and `trunkline network connect`.
    pub runtime: Option<Runtime>,
    /// IP addresses in CIDR notation, IPv4 first, including those from SLAAC and DHCPv6.
    pub addresses: Vec<IpNet>,
    /// MAC address.
    pub mac: Option<MacAddr>,
    /// Interface name inside the container.
    pub interface: Option<String>,
    /// MTU in bytes.
    pub mtu: Option<u32>,
    /// Published ports: on the host for an overlay, and on the container's own addresses for macvlan and ipvlan.
    pub published: Vec<PublishedPorts>,
    /// The network's floating IPs that the endpoint holds.
    #[serde(default)]
    pub floating_ips: Vec<IpAddr>,
    /// Bandwidth limits, including those inherited from the network.
    #[serde(default)]
    pub bandwidth: Bandwidth,
    /// The network policies that select the endpoint. Null if there are none, or its host has not reported them.
    pub policy: Option<EndpointPolicy>,
    /// Creation time.
    pub created: Timestamp,
    /// Problems of the endpoint.
    pub findings: Vec<Finding>,
}

/// A problem, attached to the object that it concerns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TopologyFinding"))]
pub struct Finding {
    /// The stable code of the problem.
    pub code: FindingCode,
    /// Object type as reported by `trunkline check`, such as `network`, `link` or `claim`.
    pub object: Subject,
    /// Object name as reported by `trunkline check`.
    pub name: String,
    /// A human-readable description of the problem.
    pub problem: String,
    /// Advice for fixing the problem.
    pub hint: Option<String>,
    /// IDs of the hosts that report the problem.
    pub reported_by: Vec<HostId>,
}

/// An event with the host on which it occurred.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HostEvent {
    /// Host ID.
    pub host: HostId,
    /// The event.
    #[serde(flatten)]
    pub event: Event,
}
