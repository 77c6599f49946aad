//! Link state observed in the kernel.

use ipnet::IpNet;
use model::{IpvlanFlag, IpvlanMode, MacAddr, MacvlanMode, VlanTag};
use serde::{Deserialize, Serialize};

use crate::object::{LinkTag, Neighbor, Port, Route, Sysctl, Vxlan};

/// The type of an observed link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObservedKind {
    /// A physical NIC, which has no `IFLA_INFO_KIND`.
    Physical,
    /// The loopback link.
    Loopback,
    /// macvlan or macvtap.
    Macvlan(MacvlanMode),
    /// ipvlan or ipvtap.
    Ipvlan(IpvlanMode, IpvlanFlag),
    /// A VLAN sub-interface.
    Vlan(VlanTag),
    /// A dummy interface.
    Dummy,
    /// A bridge.
    Bridge,
    /// A VXLAN device.
    Vxlan(Vxlan),
    /// One end of a veth pair.
    Veth,
    /// Any other `IFLA_INFO_KIND`, such as `bond`, `team` or `tun`.
    Other(String),
}

/// The attributes of a link, as reported by the kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkInfo {
    /// The interface index within the link's namespace.
    pub index: u32,
    /// The interface name.
    pub name: String,
    /// The link type.
    pub kind: ObservedKind,
    /// The index of the lower link or veth peer (`IFLA_LINK`).
    pub lower: Option<u32>,
    /// Whether `lower` refers to another namespace (`IFLA_LINK_NETNSID` is present).
    pub lower_elsewhere: bool,
    /// The index of the bridge, bond or team that the link belongs to (`IFLA_MASTER`).
    pub master: Option<u32>,
    /// The MAC address, or `None` if the link has no six-byte hardware address.
    pub mac: Option<MacAddr>,
    /// MTU in bytes.
    pub mtu: u32,
    /// Whether the link is administratively up (`IFF_UP`).
    pub up: bool,
    /// Whether the link has a carrier (`IFF_LOWER_UP`).
    pub carrier: bool,
    /// The interface group (`IFLA_GROUP`).
    pub group: u32,
    /// The interface alias (`IFLA_IFALIAS`).
    pub alias: Option<String>,
}

impl LinkInfo {
    /// Returns whether the link is a physical NIC, VLAN, bond or team.
    pub fn is_nic(&self) -> bool {
        self.is_bond() || matches!(self.kind, ObservedKind::Physical | ObservedKind::Vlan(_))
    }

    /// Returns whether the link is a bond or team.
    pub fn is_bond(&self) -> bool {
        matches!(&self.kind, ObservedKind::Other(kind) if kind == "bond" || kind == "team")
    }

    /// Returns whether the link is a VRF. Unlike bridge or bond ports, members of a VRF can be parents.
    pub fn is_vrf(&self) -> bool {
        matches!(&self.kind, ObservedKind::Other(kind) if kind == "vrf")
    }

    /// Returns whether the link is a veth, tun or tap interface, which may lead to a container or a virtual machine.
    pub fn is_virtual(&self) -> bool {
        self.kind == ObservedKind::Veth || matches!(&self.kind, ObservedKind::Other(kind) if kind == "tun")
    }

    /// Returns whether the link is an ifb device, which only queues the packets of other links.
    pub fn is_ifb(&self) -> bool {
        matches!(&self.kind, ObservedKind::Other(kind) if kind == crate::shaping::DEVICE_KIND)
    }

    /// Returns whether the link is the host-access interface of a macvlan network.
    pub fn is_host_access(&self) -> bool {
        matches!(self.kind, ObservedKind::Macvlan(_)) && self.name.starts_with("tl-")
    }

    /// Returns whether the link's group matches `tag`.
    pub fn has_tag(&self, tag: LinkTag) -> bool {
        self.group == tag.0
    }
}

/// The observed state of a link, including its addresses and routes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedLink {
    /// The link.
    pub info: LinkInfo,
    /// The name of the bridge, bond or team that the link belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master: Option<String>,
    /// The bridge port settings, if the link is attached to a bridge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<ObservedPort>,
    /// Permanent neighbor entries, if the link is a bridge, a DNS interface or a host-access interface.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub neighbors: Vec<Neighbor>,
    /// Security-relevant sysctls, if the link is a bridge or a host-access interface. Other sysctls are not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sysctls: Vec<Sysctl>,
    /// IP addresses, excluding kernel-generated link-local addresses if the kernel marks them (since Linux 5.18).
    pub addresses: Vec<IpNet>,
    /// Routes in the main table, excluding those with protocol `kernel` or `ra`.
    pub routes: Vec<Route>,
    /// State learned from IPv6 router advertisements.
    #[serde(default)]
    pub advertised: Advertised,
}

/// Link state learned from IPv6 router advertisements (RFC 4861, RFC 4862).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advertised {
    /// Addresses configured through SLAAC.
    pub addresses: Vec<IpNet>,
    /// Whether the latest advertisement had the M flag, which means that addresses are available through DHCPv6.
    pub managed: bool,
    /// Whether the link has an advertised default route.
    pub has_router: bool,
    /// The IPv6 routes that the kernel added to the main table: to routers, on-link prefixes and advertised prefixes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
}

/// The observed settings of a bridge port.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedPort {
    /// Whether the link works, but the port is not in the forwarding state (`IFLA_BRPORT_STATE`).
    pub blocked: bool,
    /// Whether the port is isolated (`IFLA_BRPORT_ISOLATED`).
    pub isolated: bool,
    /// Whether MAC learning is enabled (`IFLA_BRPORT_LEARNING`).
    pub learning: bool,
    /// Whether unknown unicast frames are flooded to the port (`IFLA_BRPORT_UNICAST_FLOOD`).
    pub flood: bool,
    /// Whether the port is a permanent multicast router port (`IFLA_BRPORT_MULTICAST_ROUTER`). `None` if the kernel
    /// lacks IGMP snooping.
    pub multicast_router: Option<bool>,
    /// Whether frames from sources without an FDB entry are dropped (`IFLA_BRPORT_LOCKED`). `None` before Linux 5.18.
    pub locked: Option<bool>,
    /// The MAC addresses of the port's static FDB entries. Empty for a VXLAN device, whose entries are peers.
    pub stations: Vec<MacAddr>,
}

impl ObservedPort {
    /// Returns whether the port matches `plan`.
    pub fn is(&self, plan: &Port) -> bool {
        self.isolated == plan.isolated
            && self.learning == plan.learns()
            && self.flood == plan.floods()
            && self.multicast_router.is_none_or(|is_router| is_router == plan.multicast_router)
            && self.locked.is_none_or(|locked| locked == plan.station.is_some())
            && plan.station.is_none_or(|station| self.stations.contains(&station))
    }
}

/// Returns whether `prefix` is IPv6 link-local (fe80::/10).
pub fn is_link_local(prefix: &IpNet) -> bool {
    matches!(prefix, IpNet::V6(p) if p.addr().is_unicast_link_local())
}

/// Hardware information about a host interface, read from sysfs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hardware {
    /// Whether this is a Wi-Fi interface (`/sys/class/net/X/phy80211` or `wireless` exists).
    ///
    /// Access points accept only one MAC address per client.
    pub wireless: bool,
    /// The device's driver (`device/driver`), e.g. `e1000`, `vmxnet3`, `virtio_net`.
    pub driver: Option<String>,
    /// The system vendor and product from DMI (`/sys/class/dmi/id/sys_vendor` and `product_name`).
    pub machine: Option<String>,
}
