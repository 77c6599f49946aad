//! JSON types of the netavark plugin API (`src/network/types.rs` in netavark). Optional fields may also be `null`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The fields of a Podman network definition that this plugin uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The network name.
    pub name: String,
    /// Podman's network ID.
    #[serde(default)]
    pub id: String,
    /// The driver name, which is also the plugin's file name.
    pub driver: String,
    /// Whether the network is internal (has no egress).
    pub internal: Option<bool>,
    /// Whether IPv6 is enabled.
    pub ipv6_enabled: Option<bool>,
    /// Whether DNS is enabled. The stored definition always has `false`, so this matters only to `create`.
    pub dns_enabled: Option<bool>,
    /// The parent interface, from `--interface-name`.
    pub network_interface: Option<String>,
    /// Driver options.
    pub options: Option<BTreeMap<String, String>>,
    /// IPAM options. The `driver` key selects the IPAM driver.
    pub ipam_options: Option<BTreeMap<String, String>>,
    /// The network's subnets.
    pub subnets: Option<Vec<Subnet>>,
    /// Static routes to add in addition to the default route.
    pub routes: Option<Vec<Route>>,
    /// DNS servers configured for the network.
    pub network_dns_servers: Option<Vec<IpAddr>>,
    /// User-defined labels.
    pub labels: Option<BTreeMap<String, String>>,
}

/// A subnet of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    /// The subnet prefix.
    pub subnet: IpNet,
    /// The subnet's gateway address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
    /// The range for dynamically allocated addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_range: Option<LeaseRange>,
}

/// A range for dynamic allocation. A missing bound defaults to the start or end of the subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRange {
    /// The first allocatable address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_ip: Option<IpAddr>,
    /// The last allocatable address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_ip: Option<IpAddr>,
}

/// A static route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The destination prefix.
    pub destination: IpNet,
    /// The next hop.
    pub gateway: Option<IpAddr>,
    /// The route metric.
    pub metric: Option<u32>,
    /// The route type, such as `unicast` (the default) or `blackhole`.
    pub route_type: Option<String>,
}

/// The input to `setup` and `teardown`, which describes one container on one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The container ID.
    pub container_id: String,
    /// The container name.
    #[serde(default)]
    pub container_name: String,
    /// The hostname, if netavark passes it to the plugin.
    pub container_hostname: Option<String>,
    /// Ports to be published.
    pub port_mappings: Option<Vec<PortMapping>>,
    /// The network to attach to or detach from.
    pub network: Network,
    /// The container's settings for this network.
    pub network_options: PerNetworkOptions,
}

/// A contiguous range of ports to publish.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortMapping {
    /// The first port in the container.
    pub container_port: u16,
    /// The host address to publish on, or an empty string for all addresses.
    #[serde(default)]
    pub host_ip: String,
    /// The first port on the host.
    pub host_port: u16,
    /// A comma-separated list of `tcp`, `udp` and `sctp`. An empty string means `tcp`.
    #[serde(default)]
    pub protocol: String,
    /// The number of ports in the range. Zero is treated as one.
    #[serde(default)]
    pub range: u16,
}

/// A container's settings for one network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PerNetworkOptions {
    /// Additional DNS names for the container.
    pub aliases: Option<Vec<String>>,
    /// The interface name inside the container.
    pub interface_name: String,
    /// Requested static IP addresses.
    pub static_ips: Option<Vec<IpAddr>>,
    /// The requested MAC address.
    pub static_mac: Option<String>,
    /// Driver options specific to this attachment.
    pub options: Option<BTreeMap<String, String>>,
}

/// The response to `setup`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// DNS servers for the container to use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns_server_ips: Option<Vec<IpAddr>>,
    /// DNS search domains for the container to use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns_search_domains: Option<Vec<String>>,
    /// The container's interfaces, keyed by name.
    pub interfaces: BTreeMap<String, Interface>,
}

/// A network interface in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interface {
    /// The interface's MAC address.
    pub mac_address: String,
    /// The IP addresses assigned to the interface.
    pub subnets: Vec<Address>,
}

/// An IP address assigned to an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    /// The IP address and its prefix length.
    pub ipnet: IpNet,
    /// The subnet's gateway.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
}
