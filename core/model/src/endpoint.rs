//! Endpoint records. An endpoint attaches a network namespace to a network.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::web::{UrlSettings, WebPort};
use crate::{
    Container, EndpointId, EndpointOptions, ExposedTarget, HostId, Ipv6Sysctl, Ipv6Sysctls, LinkName, MacAddr, Name,
    NamespaceId, Network, NetworkId, Owner, PublishedPorts, Runtime, SandboxId, SandboxProcess, Timestamp,
};

/// The addresses of an endpoint. Field names match libnetwork's records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointInterface {
    /// IPv4 address with its subnet's prefix length.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addr: Option<Ipv4Net>,
    /// IPv6 address with its subnet's prefix length.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addrv6: Option<Ipv6Net>,
    /// Further addresses, in families that already have one in `addr` or `addrv6`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secondary: Vec<IpNet>,
    /// MAC address, or `None` if the endpoint shares the parent's (ipvlan and macvlan passthru).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<MacAddr>,
}

impl EndpointInterface {
    /// The maximum number of IP addresses, whose claims must fit into one store transaction.
    pub const MAX_ADDRESSES: usize = 8;

    /// Returns all IP addresses: the primary IPv4 address, the primary IPv6 address, and then the secondary ones.
    pub fn addresses(&self) -> impl Iterator<Item = IpNet> {
        let primary = [self.addr.map(IpNet::V4), self.addrv6.map(IpNet::V6)];
        primary.into_iter().flatten().chain(self.secondary.iter().copied())
    }

    /// Adds an address. The first one of each family becomes the primary address.
    pub fn add(&mut self, address: IpNet) {
        match address {
            IpNet::V4(address) if self.addr.is_none() => self.addr = Some(address),
            IpNet::V6(address) if self.addrv6.is_none() => self.addrv6 = Some(address),
            _ => self.secondary.push(address),
        }
    }
}

/// A route through an endpoint's interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EndpointRoute {
    /// Destination prefix.
    pub destination: IpNet,
    /// Next hop. Defaults to the subnet's gateway, or to an on-link route if there is none. `0.0.0.0` and `::` also
    /// mean on-link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
    /// Route metric. If omitted, the kernel's default applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metric: Option<u32>,
    /// Routing table and path limits.
    #[serde(default, skip_serializing_if = "RouteSettings::is_default")]
    pub settings: RouteSettings,
}

/// The less common settings of a route, as in ip-route(8).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RouteSettings {
    /// Routing table ID. Defaults to the main table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table: Option<u32>,
    /// Path MTU, in bytes. Defaults to the interface's MTU.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// TCP maximum segment size to advertise, in bytes. By default, it is derived from the MTU.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advmss: Option<u16>,
}

impl RouteSettings {
    /// Returns whether no setting is present.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A route that an endpoint adds to its namespace without binding it to its own interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NamespaceRoute {
    /// Destination prefix.
    pub destination: IpNet,
    /// The action for packets to the destination.
    pub target: RouteTarget,
    /// Route metric.
    pub metric: u32,
}

/// The type of a [`NamespaceRoute`], as in ip-route(8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum RouteTarget {
    /// Packets go to this next hop, through whichever interface reaches it.
    Via(IpAddr),
    /// Packets are dropped silently.
    Blackhole,
    /// Packets are rejected with "host unreachable".
    Unreachable,
    /// Packets are rejected with "administratively prohibited".
    Prohibit,
}

impl fmt::Display for NamespaceRoute {
    /// Formats the route as arguments of `ip route add`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { destination, target, metric } = self;
        match target {
            RouteTarget::Via(gateway) => write!(f, "{destination} via {gateway} metric {metric}"),
            RouteTarget::Blackhole => write!(f, "blackhole {destination} metric {metric}"),
            RouteTarget::Unreachable => write!(f, "unreachable {destination} metric {metric}"),
            RouteTarget::Prohibit => write!(f, "prohibit {destination} metric {metric}"),
        }
    }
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
        Self { path: PathBuf::new(), namespace: NamespaceId::default(), process: None, sandbox: None }
    }
}

/// The stored record of an endpoint. It is written in the same transaction as its address claims.
///
/// In JSON, `name` is the name of a runtime's container once that is known, as in libnetwork's records. [`Self::name`]
/// is then in `unique_name`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Endpoint {
    /// Record schema version.
    pub schema: u32,
    /// Endpoint ID.
    pub id: EndpointId,
    /// Endpoint name, unique within the network.
    pub name: Name,
    /// ID of the endpoint's network.
    pub network: NetworkId,
    /// The IP and MAC addresses that are reserved for the endpoint. See [`Self::addresses`].
    pub ep_iface: EndpointInterface,
    /// The interface's other IPv6 addresses, such as those from SLAAC and DHCPv6, as its host last observed them.
    /// They have no claims. See [`Self::ips`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub learned: Vec<Ipv6Net>,
    /// The container's own sysctls for the interface, which outrank the network's.
    #[serde(default, skip_serializing_if = "Ipv6Sysctls::is_empty")]
    pub sysctls: Ipv6Sysctls,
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
    /// The service to which the endpoint leads, if `trunkline expose` created it. It then has no `owner`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exposed: Option<ExposedTarget>,
    /// Addresses on the host's egress bridge. Overlay endpoints only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub egress: Vec<IpNet>,
    /// Requested interface name. If `None`, the next free `ethN` is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ifname: Option<LinkName>,
    /// Custom routes. If `None`, the network's routes are used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routes: Option<Vec<EndpointRoute>>,
    /// Routes in the namespace that are not bound to the endpoint's interface.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespace_routes: Vec<NamespaceRoute>,
    /// Priority of the default route among the endpoints in the namespace. 0 is the highest.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub route_priority: u32,
    /// MTU from the DHCP lease, in bytes. Used only if the network does not set an MTU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// The address of the first lease, if the DHCP server has moved the endpoint since. Runtimes know only this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_from: Option<Ipv4Addr>,
    /// Bandwidth limits, labels, and an explicit metric that overrides `route_priority`.
    #[serde(flatten)]
    pub options: EndpointOptions,
    /// The labels whose values are omitted as secrets.
    #[serde(default, skip_serializing_if = "crate::SecretLabels::is_absent")]
    pub secret_labels: crate::SecretLabels,
    /// Ports that the user has published. Docker itself publishes those of its overlay containers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<PublishedPorts>,
    /// The web port that the container had with `trunkline expose`, before its runtime attached it to this network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given_web_port: Option<WebPort>,
    /// Additional DNS names. Several endpoints can share an alias.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<Name>,
    /// ID and names of the container, as reported by its runtime.
    #[serde(default, skip_serializing_if = "Container::is_empty")]
    pub container: Container,
    /// Whether Docker has confirmed the container's name and labels. See [`Self::is_identified`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub identified: bool,
    /// Whether the container is starting or unhealthy, so that DNS prefers other replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_ready: bool,
    /// Whether the address is static. During a store outage, the host does not reuse it for dynamic allocation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fixed: bool,
    /// Whether the user chose the MAC address, or the DHCP address it derives from. No later endpoint inherits it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub static_mac: bool,
    /// A hash of the ports that a Docker container exposes, or 0. It tells containers apart that start concurrently.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub fingerprint: u32,
    /// Creation time.
    pub created: Timestamp,
}

/// An endpoint in JSON. A container's name can change, and another host can have it too, so it is never a key.
#[derive(Serialize, Deserialize)]
struct Record {
    #[serde(flatten, with = "Endpoint")]
    endpoint: Endpoint,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unique_name: Option<Name>,
}

impl Serialize for Endpoint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut record = Record { endpoint: self.clone(), unique_name: None };
        if self.has_runtime()
            && let Some(name) = &self.container.name
        {
            record.endpoint.name = name.clone();
            record.unique_name = Some(self.name.clone());
        }
        record.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Endpoint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Record { mut endpoint, unique_name } = Record::deserialize(deserializer)?;
        if let Some(name) = unique_name {
            endpoint.name = name;
        }
        Ok(endpoint)
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl Endpoint {
    /// The current record schema version.
    pub const SCHEMA: u32 = 1;

    /// The maximum number of DNS aliases per endpoint.
    pub const MAX_ALIASES: usize = 32;

    /// The maximum number of learned addresses. The kernel's own limit for SLAAC is 16 (`max_addresses`).
    pub const MAX_LEARNED: usize = 32;

    /// Returns whether the endpoint takes IPv6 addresses from the routers of its `network`.
    pub fn accepts_ra(&self, network: &Network) -> bool {
        let has_opted_out = self.disables_ipv6() || self.sysctls.get(&Ipv6Sysctl::AcceptRa) == Some(&0);
        network.settings.accept_ra && self.exposed.is_none() && !has_opted_out
    }

    /// Returns whether the interface can have addresses from a LAN's router. Even if its `network` does not ask for
    /// any, the container may have IPv6 because of its own sysctl, or because it configures the interface itself.
    pub fn may_learn_addresses(&self, network: &Network) -> bool {
        // A container that has disabled IPv6 again still counts, or its former addresses would stay listed.
        let has_own_ipv6 = !self.sysctls.is_empty() || self.ep_iface.addresses().next().is_none();
        network.follows_router() || (has_own_ipv6 && !network.settings.driver.is_overlay() && self.exposed.is_none())
    }

    /// Returns whether the container has disabled IPv6 on the interface.
    pub fn disables_ipv6(&self) -> bool {
        Ipv6Sysctl::DisableIpv6.is_on(&self.sysctls)
    }

    /// Returns whether the container's sysctls allow the family of `address`.
    pub fn allows_family_of(&self, address: IpAddr) -> bool {
        address.is_ipv4() || !self.disables_ipv6()
    }

    /// Returns the assigned addresses that the interface has.
    ///
    /// Podman and older versions of Docker disable IPv6 only after the attach, and keep the address in their own
    /// records. It therefore stays reserved in [`Self::ep_iface`], or those records would lead to another container.
    pub fn addresses(&self) -> impl Iterator<Item = IpNet> {
        self.ep_iface.addresses().filter(|address| self.allows_family_of(address.addr()))
    }

    /// Returns whether the endpoint has a guard on its `network`. An exposed one is out of any container's reach.
    pub fn is_guarded(&self, network: &Network) -> bool {
        network.settings.guards(&self.container) && self.exposed.is_none()
    }

    /// Returns the addresses that the endpoint may use on its `network`. Policies need them all, even if the container
    /// has disabled IPv6, because it may be able to enable it again.
    pub fn ips(&self, network: &Network) -> Vec<IpAddr> {
        self.ep_iface.addresses().chain(self.learned_on(network)).map(|address| address.addr()).collect()
    }

    /// Returns the part of [`Self::ips`] that Trunkline did not assign. Where no router could have provided them, a
    /// record must not add addresses without a claim.
    pub fn learned_on(&self, network: &Network) -> Vec<IpNet> {
        if !network.follows_router() {
            return Vec::new();
        }
        self.learned.iter().copied().map(IpNet::V6).collect()
    }

    /// Returns whether the container may control its network namespace without being trusted with the host.
    pub fn has_user_namespace(&self) -> bool {
        self.container.rootless || self.attachment.namespace.user.is_some()
    }

    /// Returns whether the container's name and labels are known, which is different from having none.
    ///
    /// Docker's requests carry neither, so they arrive later or never. Until then, the name is at best a guess.
    pub fn is_identified(&self) -> bool {
        self.identified || !self.is_docker()
    }

    /// Returns whether ports of the host lead to the endpoint's egress interface.
    pub fn publishes_on_host(&self) -> bool {
        !self.published.is_empty() && !self.egress.is_empty()
    }

    /// Returns whether the endpoint belongs to a container of Docker, Podman or a CNI runtime, or is exposed.
    pub fn has_runtime(&self) -> bool {
        self.owner.is_some() || self.exposed.is_some()
    }

    /// Returns the parts of the URL that the container's labels choose. Invalid labels choose nothing.
    pub fn url_labels(&self) -> UrlSettings {
        // `trunkline expose` has already weighed them against its flags and the published ports.
        if self.exposed.is_some() {
            return UrlSettings::default();
        }
        UrlSettings::of_labels(&self.options.labels).unwrap_or_default()
    }

    /// Returns the port of the container's web page, if an option, [`Self::given_web_port`] or a label names it.
    pub fn web_port(&self) -> Option<WebPort> {
        match self.given_web_port.filter(|given| self.options.web_port.is_none_or(|port| port == given.port)) {
            Some(given) => Some(WebPort { scheme: self.options.web_scheme.unwrap_or(given.scheme), ..given }),
            None => self.configured_web_port(),
        }
    }

    /// Returns the web port that the container's own options or labels name.
    pub fn configured_web_port(&self) -> Option<WebPort> {
        let options = UrlSettings { name: None, port: self.options.web_port, scheme: self.options.web_scheme };
        options.or(self.url_labels()).web_port()
    }

    /// Returns whether Docker has created the endpoint through the plugin.
    pub fn is_docker(&self) -> bool {
        self.owner.as_ref().is_some_and(|owner| owner.runtime == Runtime::Docker)
    }

    /// Returns the name to show to users: the name of a runtime's container if it is known, or else the endpoint's.
    ///
    /// A pod is shown as `NAMESPACE/NAME`. Unlike [`Self::name`], the result is not necessarily unique.
    pub fn display_name(&self) -> String {
        if self.has_runtime()
            && let Some(name) = &self.container.name
        {
            match &self.container.namespace {
                Some(namespace) => format!("{namespace}/{name}"),
                None => name.to_string(),
            }
        } else {
            self.name.to_string()
        }
    }
}
