//! Desired kernel state. A [`LinkPlan`] describes one link with its addresses, routes and sysctls.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use model::{
    BroadcastQueue, IpvlanFlag, IpvlanMode, LinkName, MacAddr, MacvlanMode, NamespaceId, NamespaceRoute, VlanTag, Vni,
};
use serde::{Deserialize, Serialize};

use crate::replies::Rule;

/// The `IFLA_GROUP` value that identifies a managed link, even after it is renamed.
///
/// The tag is derived from the owning endpoint or network ID and is never 0, the default group. The group is used
/// because `RTM_NEWLINK` sets it at creation, whereas an alias in the same request is silently ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LinkTag(pub u32);

impl LinkTag {
    /// Derives a tag from the first 31 bits of a hexadecimal ID, setting the lowest bit to make it nonzero.
    ///
    /// Tags are limited to 31 bits so that `ip link set group` accepts them.
    pub fn of(id: &str) -> Self {
        let head = id.get(..8).and_then(|text| u32::from_str_radix(text, 16).ok());
        Self((head.unwrap_or_default() >> 1) | 1)
    }
}

/// The name or name pattern for a new link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkNameSpec {
    /// An exact name.
    Exact(LinkName),
    /// A prefix to which the kernel appends the lowest free number, as in `eth%d`.
    ///
    /// Kernels before about 6.15 also look up an exact name in the caller's namespace, so creating `eth0` in a
    /// container fails with `EEXIST` if the host has one. A pattern avoids this without a separate rename.
    Numbered(String),
}

/// The settings of a VXLAN device (RFC 7348), corresponding to `IFLA_INFO_DATA`.
///
/// The UDP socket stays in the caller's namespace ([`Link::origin`]), even if the device is created in another one.
/// See `vxlan->net` in drivers/net/vxlan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vxlan {
    /// The VXLAN network identifier (`IFLA_VXLAN_ID`).
    pub vni: Vni,
    /// The UDP port used by all hosts.
    pub port: u16,
    /// This host's VTEP address. It is the outer source address and determines the socket's address family.
    pub local: Option<IpAddr>,
    /// The VTEP or multicast group that receives frames for unknown destinations. A group is joined on [`Link::lower`].
    pub remote: Option<IpAddr>,
    /// Whether the device learns remote VTEPs from received packets.
    pub learning: bool,
    /// Whether the device answers ARP and neighbor solicitations from its neighbor table instead of forwarding them.
    pub proxy: bool,
    /// Whether the device sends netlink notifications for lookup misses (`l2miss` and `l3miss`).
    pub misses: bool,
}

/// The peer end of a veth pair, created by the same request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VethPeer {
    /// The peer's namespace, or `None` for the host namespace.
    pub netns: Option<(PathBuf, NamespaceId)>,
    /// The peer's name.
    pub name: LinkNameSpec,
    /// The tag that identifies the peer.
    pub tag: LinkTag,
    /// The peer's MAC address, or `None` to let the kernel choose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<MacAddr>,
}

impl LinkNameSpec {
    /// Returns the name to request from the kernel, which is a `%d` pattern unless it is exact.
    pub fn pattern(&self) -> String {
        match self {
            Self::Exact(name) => name.to_string(),
            Self::Numbered(prefix) => format!("{prefix}%d"),
        }
    }

    /// Returns the exact name, or `None` for a pattern.
    pub fn exact(&self) -> Option<&LinkName> {
        match self {
            Self::Exact(name) => Some(name),
            Self::Numbered(_) => None,
        }
    }
}

/// A link type with its type-specific `RTM_NEWLINK` attributes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkKind {
    /// A macvlan interface.
    Macvlan(MacvlanMode),
    /// An ipvlan interface. The mode is always sent because the kernel defaults to L3.
    Ipvlan(IpvlanMode, IpvlanFlag),
    /// A VLAN subinterface.
    Vlan(VlanTag),
    /// A dummy interface.
    Dummy,
    /// A bridge without VLANs and without spanning tree.
    Bridge,
    /// A VXLAN device.
    Vxlan(Vxlan),
    /// One end of a veth pair. Contains `None` if the pair is created by the other end's plan.
    Veth(Option<VethPeer>),
    /// A WireGuard interface. Its UDP socket stays in the host namespace.
    Wireguard {
        /// Whether the interface is a TUN device that a wireguard-go process serves.
        userspace: bool,
    },
}

impl LinkKind {
    /// Returns the `IFLA_INFO_KIND` string.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Macvlan(_) => "macvlan",
            Self::Ipvlan(..) => "ipvlan",
            Self::Vlan(_) => "vlan",
            Self::Dummy => "dummy",
            Self::Bridge => "bridge",
            Self::Vxlan(_) => "vxlan",
            Self::Veth(_) => "veth",
            Self::Wireguard { userspace: false } => "wireguard",
            Self::Wireguard { userspace: true } => "tun",
        }
    }
}

/// The attributes used to create a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The name or name pattern.
    pub name: LinkNameSpec,
    /// The link type.
    pub kind: LinkKind,
    /// The lower link's name, always in the host's namespace.
    pub lower: Option<LinkName>,
    /// The MAC address, or `None` to let the kernel choose.
    pub mac: Option<MacAddr>,
    /// The MTU in bytes, or `None` to inherit it from the lower link.
    pub mtu: Option<u32>,
    /// The broadcast queue settings of a macvlan link, or `None` for the kernel's defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broadcast_queue: Option<BroadcastQueue>,
    /// The namespace from which the link is created, or `None` for the host's. A VXLAN device sends and receives its
    /// UDP packets only there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<(PathBuf, NamespaceId)>,
    /// The tag that identifies the link.
    pub tag: LinkTag,
    /// A human-readable description of the owner, set as the interface alias.
    pub alias: String,
}

impl Link {
    /// Creates a link without a lower link, whose other settings the kernel chooses.
    pub fn new(name: LinkNameSpec, kind: LinkKind, tag: LinkTag, alias: String) -> Self {
        Self { name, kind, lower: None, mac: None, mtu: None, broadcast_queue: None, origin: None, tag, alias }
    }
}

/// A route through a link.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Route {
    /// The destination prefix. `0.0.0.0/0` and `::/0` denote default routes.
    pub destination: IpNet,
    /// The next hop, or `None` for an on-link route.
    pub via: Option<IpAddr>,
    /// The preferred source address.
    pub source: Option<IpAddr>,
    /// The route metric. Lower values are preferred.
    ///
    /// `None` selects the kernel default: 0 for IPv4 and 1024 for IPv6 (`IP6_RT_PRIO_USER` in net/ipv6/route.c).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metric: Option<u32>,
    /// The routing table and path limits. Only routes in the main table are observed.
    #[serde(default, skip_serializing_if = "model::RouteSettings::is_default")]
    pub settings: model::RouteSettings,
}

impl Route {
    /// Returns a route in the main table, with the default metric and no preferred source address.
    pub fn new(destination: IpNet, via: Option<IpAddr>) -> Self {
        Self { destination, via, source: None, metric: None, settings: model::RouteSettings::default() }
    }

    /// Returns whether a sandbox can add this route in front of another one with the same destination and metric.
    ///
    /// The reference CNI plugins allow this, for example to send traffic for the container's own subnet through the
    /// gateway. Default routes have distinct metrics instead, and IPv6 would merge the routes into a multipath route.
    /// The multicast routes of two LANs can also have the same metric.
    pub fn may_override(&self) -> bool {
        let is_specific_ipv4 = self.destination.addr().is_ipv4() && self.destination.prefix_len() > 0;
        (is_specific_ipv4 && self.via.is_some()) || crate::multicast::is_lan_route(self)
    }
}

/// A per-link setting: `/proc/sys/net/<family>/<table>/<link>/<key>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sysctl {
    /// `ipv4` or `ipv6`.
    pub family: SysctlFamily,
    /// The last part of the path, e.g. `accept_ra`.
    pub key: String,
    /// The sysctl value.
    pub value: String,
}

impl Sysctl {
    pub(crate) fn ipv4(key: &str, value: &str) -> Self {
        Self { family: SysctlFamily::Ipv4, key: key.into(), value: value.into() }
    }

    pub(crate) fn ipv6(key: &str, value: &str) -> Self {
        Self { family: SysctlFamily::Ipv6, key: key.into(), value: value.into() }
    }

    /// Returns the directory that has the setting: `neigh` for the numbers of neighbor solicitations, or else `conf`.
    pub fn table(&self) -> &'static str {
        if self.key.ends_with("cast_solicit") { "neigh" } else { "conf" }
    }
}

/// The address family directory of a sysctl under `/proc/sys/net`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SysctlFamily {
    /// `net/ipv4/conf`.
    Ipv4,
    /// `net/ipv6/conf`.
    Ipv6,
}

impl fmt::Display for SysctlFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ipv4 => "ipv4",
            Self::Ipv6 => "ipv6",
        })
    }
}

/// Bridge port settings (`IFLA_BRPORT_*` in net/bridge/br_netlink.c).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    /// The bridge, which must be in the same namespace as the port.
    pub bridge: LinkName,
    /// Whether traffic to and from other isolated ports is blocked. The bridge itself remains reachable.
    pub isolated: bool,
    /// The only MAC address allowed on the port, or `None` to allow any.
    ///
    /// Setting it adds a static FDB entry, disables unicast flooding and, since Linux 5.18, locks the port.
    pub station: Option<MacAddr>,
    /// The IP addresses of `station`, added to the bridge as permanent neighbors.
    ///
    /// In an overlay, other ports are prevented from claiming these addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpAddr>,
    /// Whether MAC learning is enabled. Ignored if `station` is set.
    pub learning: bool,
    /// Whether the port gets all multicast, but no unknown unicast. Set for the VXLAN device of an overlay that has
    /// the `multicast` option, because the device would copy every flooded frame to all hosts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub multicast_router: bool,
}

impl Port {
    /// Creates a port with the kernel's defaults: learning enabled and no restrictions.
    pub fn open(bridge: LinkName) -> Self {
        Self { bridge, isolated: false, station: None, addresses: Vec::new(), learning: true, multicast_router: false }
    }

    /// Returns the permanent neighbor entries that the bridge needs for this port.
    pub fn neighbors(&self) -> impl Iterator<Item = Neighbor> {
        self.addresses.iter().filter_map(|address| Some(Neighbor { address: *address, mac: self.station? }))
    }

    /// Returns whether unknown unicast frames should be flooded to the port.
    pub fn floods(&self) -> bool {
        self.station.is_none() && !self.multicast_router
    }

    /// Returns whether MAC learning should be enabled on the port.
    pub fn learns(&self) -> bool {
        self.learning && self.station.is_none()
    }
}

/// A permanent neighbor entry, which ARP and neighbor discovery cannot override.
///
/// In an overlay, these entries also define which addresses a port may advertise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Neighbor {
    /// The IP address.
    pub address: IpAddr,
    /// The MAC address.
    pub mac: MacAddr,
}

/// Hides an interface from the host's DHCP clients and network managers. See `design/lan.md`.
///
/// A host-access interface stays dormant (RFC 2863), so most of them wait for it forever. Filters drop the DHCP and
/// router discovery messages of the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Concealment {
    /// The link also sends no UDP multicast or broadcast, with which services would announce it as a second machine.
    Lan,
    /// The link is the host's only one on its network, so it carries multicast.
    Overlay,
    /// A container's link or port, which cannot be dormant. It sends no router solicitations or DHCP broadcasts
    /// until it moves to another namespace, which removes the filter.
    Endpoint,
}

/// The complete desired state of a managed link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkPlan {
    /// The link.
    pub link: Link,
    /// The bridge port settings, if the link is attached to a bridge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master: Option<Port>,
    /// Permanent neighbor entries. Used only for bridges, the DNS interface and host access.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub neighbors: Vec<Neighbor>,
    /// Sysctls, written before the link comes up so that it cannot accept an unwanted router advertisement.
    pub sysctls: Vec<Sysctl>,
    /// How the link is hidden from other software, before it comes up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concealment: Option<Concealment>,
    /// IP addresses with their subnet prefix lengths.
    pub addresses: Vec<IpNet>,
    /// Whether IPv6 duplicate address detection is enabled.
    pub dad: bool,
    /// Routes, excluding the connected routes that the kernel adds automatically.
    pub routes: Vec<Route>,
    /// Whether to remove addresses and routes that are not in the plan. False for links that users may customize.
    pub exclusive: bool,
}

impl LinkPlan {
    /// Creates a plan that configures nothing on `link` and is not exclusive.
    pub(crate) fn new(link: Link) -> Self {
        Self {
            link,
            master: None,
            neighbors: Vec::new(),
            sysctls: Vec::new(),
            concealment: None,
            addresses: Vec::new(),
            dad: false,
            routes: Vec::new(),
            exclusive: false,
        }
    }
}

/// A single change to a link.
///
/// All operations in a list apply to one link: either the one created by `AddLink` or the one with the plan's tag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(clippy::large_enum_variant, reason = "a plan has only a few operations, and they are short-lived")]
pub enum Op {
    /// Creates the link in its target namespace and leaves it down. Fails if the name is in use.
    AddLink(Link),
    /// Writes a sysctl.
    SetSysctl(Sysctl),
    /// Writes a sysctl for `all` links in the link's namespace, even if the link no longer exists.
    SetNamespaceSysctl(Sysctl),
    /// Sets the MTU, in bytes.
    SetMtu(u32),
    /// Attaches the link to a bridge and configures the port.
    SetPort(Port),
    /// Adds or replaces a permanent neighbor entry.
    PutNeighbor(Neighbor),
    /// Removes a neighbor entry.
    DelNeighbor(Neighbor),
    /// Sets the alias without bringing the link up. Docker brings it up after moving it into the container.
    SetAlias(String),
    /// Keeps a macvlan link from sending and receiving, even after it is moved and brought up. Not for passthru mode.
    ///
    /// `IFLA_PROTO_DOWN` removes the carrier, which stops only sending. In source mode, the link receives nothing
    /// because it has no source addresses (`macvlan_handle_frame` in drivers/net/macvlan.c).
    Hold,
    /// Undoes [`Op::Hold`], and gives the link this mode.
    Release(MacvlanMode),
    /// Hides the link from the host's DHCP clients.
    Conceal(Concealment),
    /// Sets the alias and brings the link up.
    SetUp {
        /// The interface alias.
        alias: String,
    },
    /// Adds an address.
    AddAddress {
        /// The address with its subnet's prefix length.
        address: IpNet,
        /// Whether to run IPv6 duplicate address detection (RFC 4862 section 5.4).
        ///
        /// If false, `IFA_F_NODAD` makes the address usable immediately, relying on IPAM for uniqueness.
        dad: bool,
    },
    /// Removes an address.
    DelAddress(IpNet),
    /// Adds a route.
    AddRoute(Route),
    /// Removes a route.
    DelRoute(Route),
    /// Adds a route to the link's namespace without binding it to the link.
    AddNamespaceRoute(NamespaceRoute),
    /// Removes a route from the link's namespace, even if the link no longer exists.
    DelNamespaceRoute(NamespaceRoute),
    /// Adds or replaces a route through the link with this index in the same namespace, which may be unmanaged.
    PutRoute(u32, Route),
    /// Adds a routing rule to the link's namespace.
    AddRule(Rule),
    /// Removes a routing rule from the link's namespace, even if the link no longer exists.
    DelRule(Rule),
    /// Deletes the link along with its addresses and routes.
    DelLink,
}
