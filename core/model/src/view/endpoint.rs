//! Views of endpoints, their DNS names and their sandboxes.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::check::Health;
use crate::web::{PORT_LABEL, WebPort};
use crate::{
    Container, EndpointId, EndpointRoute, HostId, Lease, Lease6, MacAddr, NamespaceId, NetworkId, Owner, PortProtocol,
    PublishedPorts, Resolver, Runtime, SandboxId, SandboxStatus, Timestamp,
};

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
    /// The multicast DNS names that the endpoint holds, such as `jellyfin.local`, with the best one for a URL first.
    /// Reported only by the endpoint's own host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mdns_names: Vec<String>,
    /// ID and names of the container, as reported by its runtime.
    #[serde(default, skip_serializing_if = "Container::is_empty")]
    pub container: Container,
    /// Labels by which network policies select the endpoint.
    #[serde(default, skip_serializing_if = "crate::Labels::is_empty")]
    pub labels: crate::Labels,
    /// Keys of the labels whose values are omitted because they look secret. No selector matches other omitted values.
    #[serde(default, skip_serializing_if = "crate::SecretLabels::is_absent")]
    pub secret_labels: crate::SecretLabels,
    /// Whether Docker has yet to report the container's name and labels.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub identity_unknown: bool,
    /// Whether the container is starting or unhealthy, so that DNS prefers other replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_ready: bool,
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
    /// The service to which the endpoint leads, if `trunkline expose` created it. `path` and `namespace` are then
    /// those of the daemon's namespace for all exposed addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exposed: Option<crate::ExposedTarget>,
    /// The container's port to which its URL on the LAN leads, from a label, an option or a mapping of port 80 or 443.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub web_port: Option<WebPort>,
    /// Whether the container has the option `web_port`, which overrides its label.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_web_port_option: bool,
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
    /// Published ports: on the host for an overlay, and on the endpoint's own addresses for macvlan and ipvlan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<PublishedPorts>,
    /// The only ports that the internet reaches over IPv6. Null if the network does not filter the internet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internet_ports: Option<Vec<PublishedPorts>>,
    /// The container's ports that only its own project can reach, because they are published only on loopback.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub private_ports: Vec<(PortProtocol, RangeInclusive<u16>)>,
    /// Egress interface, for traffic that leaves the overlay. Overlay networks only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<EgressView>,
    /// Network policies that isolate the endpoint. Reported only by the endpoint's own host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<EndpointPolicy>,
    /// DHCPv4 lease. Reported only by the endpoint's own host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<Lease>,
    /// IPv6 addresses obtained through SLAAC or DHCPv6.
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

impl EndpointView {
    /// Returns the IP addresses on the endpoint's network, including those from SLAAC and DHCPv6.
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().chain(&self.advertised).map(IpNet::addr)
    }

    /// Returns the runtime of the endpoint's container.
    pub fn runtime(&self) -> Option<Runtime> {
        self.owner.as_ref().map(|owner| owner.runtime).or_else(|| self.exposed.as_ref()?.runtime)
    }

    /// Works like [`crate::Endpoint::is_guarded`].
    pub fn is_guarded(&self, network: &super::NetworkView) -> bool {
        network.settings.guards(&self.container) && self.exposed.is_none()
    }

    /// Returns the URL of its `web_port`, with its best `.local` name or else its first address.
    pub fn url(&self) -> Option<String> {
        let scheme = self.web_port?.scheme;
        Some(match (self.mdns_names.first(), self.ips().next()?) {
            (Some(name), _) => format!("{scheme}://{name}"),
            (None, IpAddr::V4(address)) => format!("{scheme}://{address}"),
            (None, IpAddr::V6(address)) => format!("{scheme}://[{address}]"),
        })
    }

    /// Returns whether to advise labels for the container's URL. Podman reveals labels only through its API socket,
    /// which can be masked, but which Compose needs too.
    pub fn takes_url_labels(&self) -> bool {
        self.runtime() == Some(Runtime::Docker) || self.labels.project().is_some()
    }

    /// Describes the setting that makes `port` the web port once the container is recreated.
    pub fn web_port_setting(&self, port: u16) -> String {
        let option = format!("the option web_port={port}");
        match (self.takes_url_labels(), self.runtime()) {
            (true, _) if !self.has_web_port_option => format!("the label {PORT_LABEL}={port}"),
            (false, Some(Runtime::Podman)) => format!("{option} (--network {}:web_port={port})", self.network),
            _ => option,
        }
    }

    /// Returns whether the container's TCP `port` is one of its `private_ports`.
    pub fn is_private_tcp_port(&self, port: u16) -> bool {
        self.private_ports.iter().any(|(protocol, ports)| *protocol == PortProtocol::Tcp && ports.contains(&port))
    }

    /// Returns whether both endpoints belong to one container.
    pub fn is_same_container(&self, other: &Self) -> bool {
        if self.host != other.host {
            return false;
        }

        // Redacted views and the records of other hosts may lack the namespace. Exposed services share one.
        if self.namespace.inode == 0 || (self.exposed.is_some() && other.exposed.is_some()) {
            return self.name == other.name && self.container.id == other.container.id;
        }
        self.namespace == other.namespace
    }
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
