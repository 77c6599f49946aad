//! Endpoint records. An endpoint attaches a network namespace to a network.

use crate::{
    Container, EndpointId, HostId, LinkName, MacAddr, Name, NamespaceId, NetworkId, Owner, PublishedPorts, SandboxId,
    SandboxProcess, Timestamp,
};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::path::PathBuf;

/// The addresses of an endpoint. Field names match libnetwork's records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointInterface {
    /// IPv4 address with its subnet's prefix length.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<Ipv4Net>,
    /// IPv6 address with its subnet's prefix length.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addrv6: Option<Ipv6Net>,
    /// MAC address, or `None` if the endpoint shares the parent's (ipvlan and macvlan passthru).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<MacAddr>,
}

impl EndpointInterface {
    /// Returns the IP addresses, IPv4 first.
    pub fn addresses(&self) -> impl Iterator<Item = IpNet> {
        self.addr.map(IpNet::V4).into_iter().chain(self.addrv6.map(IpNet::V6))
    }
}

/// A route through an endpoint's interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EndpointRoute {
    /// Destination prefix.
    pub destination: IpNet,
    /// Next hop. Defaults to the subnet's gateway, or to an on-link route if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
    /// Route metric. If omitted, the kernel's default applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metric: Option<u32>,
}

/// The network namespace that contains an endpoint's interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// Path of the namespace file.
    pub path: PathBuf,
    /// The namespace's identity.
    pub namespace: NamespaceId,
    /// The process whose `/proc` entry `path` refers to, if the namespace was specified by PID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<SandboxProcess>,
    /// Sandbox ID, if `trunkline run` created the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<SandboxId>,
}

impl Attachment {
    /// Returns an empty placeholder for an endpoint on another host, whose namespace is not known locally.
    pub fn remote() -> Self {
        let namespace = NamespaceId { device: 0, inode: 0, boot: String::new() };
        Self { path: PathBuf::new(), namespace, process: None, sandbox: None }
    }
}

/// The stored record of an endpoint. It is written in the same transaction as its address claims.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Record schema version.
    pub schema: u32,
    /// Endpoint ID.
    pub id: EndpointId,
    /// Endpoint name, unique within the network.
    pub name: Name,
    /// ID of the endpoint's network.
    pub network: NetworkId,
    /// IP and MAC addresses.
    pub ep_iface: EndpointInterface,
    /// ID of the endpoint's host.
    pub host: HostId,
    /// VTEP address of the endpoint's host. The field name matches libnetwork's records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locator: Option<IpAddr>,
    /// Namespace that contains the interface.
    pub attachment: Attachment,
    /// Container that owns the endpoint, or `None` if it was created directly through the API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Owner>,
    /// Addresses on the host's egress bridge. Overlay endpoints only.
    #[serde(rename = "way_out", default, skip_serializing_if = "Vec::is_empty")]
    pub egress: Vec<IpNet>,
    /// Requested interface name. If `None`, the next free `ethN` is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ifname: Option<LinkName>,
    /// Custom routes. If `None`, the network's routes are used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routes: Option<Vec<EndpointRoute>>,
    /// Priority of the default route among the endpoints in the namespace. 0 is the highest.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub route_priority: u32,
    /// Explicit metric for the default route, which overrides `route_priority`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route_metric: Option<u32>,
    /// MTU from the DHCP lease, in bytes. Used only if the network does not set an MTU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// Ports published on the host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<PublishedPorts>,
    /// Additional DNS names. Several endpoints can share an alias.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<Name>,
    /// ID and names of the container, as reported by its runtime.
    #[serde(default, skip_serializing_if = "Container::is_empty")]
    pub container: Container,
    /// Whether the address is static. During a store outage, the host does not reuse it for dynamic allocation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fixed: bool,
    /// Whether the user chose the MAC address. If so, no later endpoint inherits it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub static_mac: bool,
    /// A hash of the ports that a Docker container exposes, or 0. It tells containers apart that start concurrently.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub fingerprint: u32,
    /// Creation time.
    pub created: Timestamp,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl Endpoint {
    /// The current record schema version.
    pub const SCHEMA: u32 = 1;

    /// The maximum number of DNS aliases per endpoint.
    pub const MAX_ALIASES: usize = 32;

    /// Returns the name to show to users: the name of a runtime's container if it is known, or else the endpoint's.
    ///
    /// A pod is shown as `NAMESPACE/NAME`. Unlike [`Self::name`], the result is not necessarily unique.
    pub fn display_name(&self) -> String {
        match (self.owner.as_ref().and(self.container.name.as_ref()), &self.container.namespace) {
            // Podman's CNI backend passes the container's name as the namespace too.
            (Some(name), Some(namespace)) if namespace != name => format!("{namespace}/{name}"),
            (name, _) => name.unwrap_or(&self.name).to_string(),
        }
    }
}
