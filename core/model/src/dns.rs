//! Messages from the daemon to the DNS server (`trunkline dns`).
//!
//! Each packet contains one JSON value and may carry socket file descriptors.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::mdns::{self, MdnsEndpoint};
use crate::{EndpointId, NamespaceId, Resolver};

/// The DNS server's link-local address (RFC 3927), which is the same on every network and host.
pub const LAN_IPV4: Ipv4Addr = Ipv4Addr::new(169, 254, 53, 53);

/// The DNS server's unique local address (RFC 4193) on an IPv6-only network. Its other addresses are in the same /64.
///
/// A link-local address would need a zone ID, which Docker's `--dns` and some resolvers do not accept.
pub const LAN_IPV6: Ipv6Addr = Ipv6Addr::new(0xfd53, 0x6e61, 0x6d65, 0, 0, 0, 0, 0x53);

/// Docker's resolver, which has the same address in every container.
pub const DOCKER_RESOLVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11)), 53);

/// The DNS server's port in a container. It is above the ephemeral range, and leaves port 53 to the container.
pub const REDIRECT_PORT: u16 = 61053;

/// The address of the DNS server's listener in a Podman container.
pub const PODMAN_LISTENER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), REDIRECT_PORT);

/// The directory in which root's Podman mounts the network namespaces of its containers.
pub const PODMAN_NAMESPACES: &str = "/run/netns";

/// The mark of the DNS server's sockets in a container.
pub const REDIRECT_MARK: u32 = 53;

/// The interval at which the DNS server shows a container's rules that it is working.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The ID of the DNS query with which `explain` tests the path to a server.
pub const PATH_PROBE_ID: u16 = 0x746c;

/// Returns the advice for making `server` the upstream server of Trunkline's DNS server, as a clause.
pub fn upstream_advice(server: IpAddr) -> String {
    format!("set TRUNKLINE_DNS_SERVER={server} in /etc/trunkline/dns.env and restart trunkline-dns")
}

/// Returns the warning, with its hint, for a container that has `server` because `podman network update --dns-add` has
/// added it to Podman's `network`. Unlike on a bridge, the container then asks that server directly.
pub fn replaced_server_warning(network: &str, server: IpAddr) -> String {
    format!(
        "--dns-add has given network {network} the DNS server {server}, which does not know the names of containers; \
         hint: run `podman network update --dns-drop {server} {network}`, and restart the container. To keep using \
         that server on a network with dns=true, {}",
        upstream_advice(server)
    )
}

/// How likely an endpoint is to serve clients, from best to worst. A name resolves to the best endpoints that have it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Availability {
    /// Nothing is known to be wrong.
    #[default]
    Ready,
    /// The container is starting or unhealthy.
    NotReady,
    /// The endpoint's host does not respond.
    HostDown,
}

/// The DNS data for an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsEndpoint {
    /// Endpoint ID.
    pub id: EndpointId,
    /// Endpoint name. It is unique within the network, although two names may differ only in case.
    pub name: String,
    /// Additional DNS names. Several endpoints can share an alias.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// The Kubernetes or Nomad namespace. Clients in other namespaces must add it to the name or alias.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Whether `namespace` is a user without privileges, whose names other clients never get without asking for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rootless: bool,
    /// The Compose project, whose containers get each other before any others with the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Network name.
    pub network: String,
    /// IP addresses.
    pub addresses: Vec<IpAddr>,
    /// How the endpoint ranks among those that share a name.
    #[serde(default)]
    pub availability: Availability,
    /// Whether the network is internal (has no external connectivity).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
    /// Namespace of a local endpoint. A client can resolve names on every network that its namespace is attached to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<NamespaceId>,
    /// The names and aliases that resolve only as `NAME.NETWORK.DOMAIN`, because they could shadow other names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restricted: Vec<String>,
    /// Whether the endpoint is hidden from the host and its LAN.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
    /// The endpoint's `.local` names, if its network publishes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mdns: Option<MdnsEndpoint>,
    /// Details that only the endpoint's own host has, or `None` for an endpoint on another host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local: Option<LocalDnsEndpoint>,
}

impl DnsEndpoint {
    /// Creates the record of a remote endpoint that has no aliases or restrictions.
    pub fn new(id: EndpointId, name: String, network: String, addresses: Vec<IpAddr>) -> Self {
        Self {
            id,
            name,
            aliases: Vec::new(),
            namespace: None,
            rootless: false,
            project: None,
            network,
            addresses,
            availability: Availability::Ready,
            internal: false,
            sandbox: None,
            restricted: Vec::new(),
            hidden: false,
            mdns: None,
            local: None,
        }
    }

    /// Returns [`LocalDnsEndpoint::upstreams`].
    pub fn upstreams(&self) -> Option<&[RangeInclusive<IpAddr>]> {
        self.local.as_ref()?.upstreams.as_deref()
    }
}

/// The data that the DNS server needs to forward queries from, and to, an endpoint on its own host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalDnsEndpoint {
    /// Unpublished addresses from which the endpoint can also send queries.
    pub sources: Vec<IpAddr>,
    /// Whether the network prevents other senders from using the endpoint's addresses.
    pub verified: bool,
    /// Whether the host has no path to the endpoint, as on a macvlan network without host access.
    pub isolated: bool,
    /// The DNS settings in the endpoint's DHCP lease.
    pub lease: Resolver,
    /// Those of the lease's servers to which the endpoint itself has no path.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub closed_servers: Vec<IpAddr>,
    /// What the endpoint adds to the lookups of a Docker container.
    pub redirect: Redirect,
    /// The only servers to which network policies let the endpoint's queries be forwarded, or `None` for any.
    pub upstreams: Option<Vec<RangeInclusive<IpAddr>>>,
    /// The bridges that the endpoint's Podman container may be on, in the order in which to try them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bridges: Vec<PodmanBridge>,
    /// The ID by which aardvark-dns knows that container.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub podman_id: String,
    /// Whether the endpoint's container is rootless and also on one of Podman's own networks.
    pub has_rootless_bridge: bool,
    /// The `--dns` servers of the endpoint's Podman container.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub chosen: Vec<IpAddr>,
    /// The names in the project of that container.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub project_names: ProjectNames,
    /// What Podman has yet to reveal about that container.
    pub awaited: Awaited,
}

/// The short names of a Compose project's containers on one host, in lowercase, each with the containers that have it.
/// A container stands under its own name with that name, and under its aliases with its short ID too.
pub type ProjectNames = BTreeMap<String, Vec<String>>;

/// What the daemon is still asking Podman about a container, from the least to the most.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Awaited {
    /// Podman has answered, or is not going to.
    #[default]
    Nothing,
    /// The names in its project.
    ProjectNames,
    /// Its `--dns` flags and its labels.
    Flags,
}

/// A subnet of one of Podman's own bridges, on which aardvark-dns resolves the names of containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodmanBridge {
    /// The address at which aardvark-dns listens.
    pub gateway: IpAddr,
    /// The subnet of the bridge's containers.
    pub subnet: IpNet,
    /// Whether the bridge is internal, in which case aardvark-dns forwards no queries for it.
    pub internal: bool,
}

/// The queries that the DNS server takes over from Docker's resolver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    /// Whether it answers for the names of containers.
    pub names: bool,
    /// Whether it forwards public names. Docker does if the container has `--dns`, or the network is internal.
    pub forward: bool,
    /// Always false. Until an upgrade has restarted it, the released DNS server discards endpoints without this field.
    #[serde(default)]
    pub lease: bool,
    /// Whether it takes all queries, because Docker would forward them from the host, where no policy applies.
    #[serde(default)]
    pub all: bool,
}

/// The names of a Docker container. It need not be running, or be on a Trunkline network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerContainer {
    /// See [`DnsListener::sandbox`]. It is `None` unless the container is running.
    pub sandbox: Option<String>,
    /// Its Compose project.
    pub project: Option<String>,
    /// Its `--dns` servers. Old versions of Docker do not pass them to plugins if the container has published ports.
    pub dns_servers: Vec<String>,
    /// The names by which only this container knows others, each with the other's name. Both are in lowercase.
    pub links: BTreeMap<String, String>,
    /// Its user-defined networks, in the order in which Docker's resolver searches them.
    pub networks: Vec<DockerAttachment>,
}

/// A container's names on one of Docker's networks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerAttachment {
    /// Docker's name of the network.
    pub name: String,
    /// Whether the network has one of Trunkline's drivers.
    pub is_trunkline: bool,
    /// Whether the network belongs to a swarm, whose services and remote containers are not listed.
    pub is_swarm: bool,
    /// The container's name and aliases.
    pub names: Vec<String>,
    /// The container's IP addresses, according to Docker. It has none unless it is running.
    pub addresses: Vec<IpAddr>,
    /// Docker's ID of the endpoint.
    pub endpoint: String,
    /// The IPv4 address that a DHCP server has since assigned instead. Docker cannot be told about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<Ipv4Addr>,
}

/// An address on which the DNS server accepts queries.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DnsListener {
    /// The network served, or `None` for a listener in a container or on a host address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// Whether the network is internal, in which case external names are not resolved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
    /// The socket's namespace, which changes if the network's namespace is re-created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<NamespaceId>,
    /// For a listener in a container, the name of the file on which the runtime has mounted the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<String>,
    /// The address, for UDP and for TCP.
    pub address: SocketAddr,
}

impl DnsListener {
    /// Returns whether this is a network's listener for multicast DNS. Instead of UDP and TCP sockets, it has a packet
    /// socket, and a Unix socket over which the daemon relays the frames of the host's own responder.
    pub fn is_mdns(&self) -> bool {
        self.network.is_some() && self.address.ip() == mdns::GROUP_IPV4
    }

    /// Returns whether this is a listener in a Podman container.
    pub fn is_in_podman(&self) -> bool {
        self.sandbox.is_some() && self.address == PODMAN_LISTENER
    }

    /// Returns whether devices that are not endpoints can reach this network listener. On an IPv4 LAN, the kernel
    /// drops their packets, but IPv6 has no reverse path filter.
    pub fn is_open_to_lan(&self) -> bool {
        matches!(self.address.ip(), IpAddr::V6(address) if address.segments()[..4] == LAN_IPV6.segments()[..4])
    }
}

/// An update sent to the DNS server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "most updates are endpoints, so a box would save nothing")]
pub enum DnsUpdate {
    /// An endpoint was added or changed.
    Endpoint(DnsEndpoint),
    /// An endpoint was removed.
    EndpointGone(EndpointId),
    /// The Docker container with this ID was added, changed or removed.
    DockerContainer(String, Option<DockerContainer>),
    /// A listener was added. Its UDP and TCP sockets are attached unless the DNS server already has them. In a
    /// container, it also has unconnected TCP sockets and a directory. Under Docker, that directory has its `sandbox`
    /// file. Under Podman, it has the configuration of aardvark-dns, and may be missing.
    Listener(DnsListener),
    /// A listener was removed, and its sockets must be closed.
    ListenerGone(DnsListener),
    /// The initial snapshot is complete. The DNS server must drop any older entries that were not sent again.
    Complete,
    /// The DNS server must send this number back, as JSON, once it has applied all earlier updates.
    Confirm(u64),
}
