//! Kind-specific link attributes for bridges, VXLAN devices and veth pairs.

use std::net::IpAddr;
use std::os::fd::{AsRawFd, BorrowedFd};

use model::Vni;
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVeth, InfoVxlan, LinkAttribute, LinkInfo as Info, LinkMessage,
};
use plan::{ObservedKind, VethPeer, Vxlan};

use crate::sys::netlink;

// Attribute types from linux/if_link.h.
const IFLA_VXLAN_ID: u16 = 1;
const IFLA_VXLAN_GROUP: u16 = 2;
const IFLA_VXLAN_LOCAL: u16 = 4;
const IFLA_VXLAN_LEARNING: u16 = 7;
const IFLA_VXLAN_PROXY: u16 = 11;
const IFLA_VXLAN_L2MISS: u16 = 13;
const IFLA_VXLAN_L3MISS: u16 = 14;
const IFLA_VXLAN_PORT: u16 = 15;
const IFLA_VXLAN_GROUP6: u16 = 16;
const IFLA_VXLAN_LOCAL6: u16 = 17;

/// Builds IFLA_INFO_DATA for a VXLAN device on the link with index `lower`.
///
/// As in iproute2, the checksum options are left unset. The kernel then sends UDP checksums over IPv4 and IPv6, and
/// requires them over IPv6 (zero checksums need both ends to opt in, RFC 6935).
pub(super) fn vxlan(vxlan: &Vxlan, lower: Option<u32>) -> (InfoKind, Option<InfoData>) {
    let mut data = vec![
        InfoVxlan::Id(vxlan.vni.get()),
        InfoVxlan::Port(vxlan.port),
        InfoVxlan::Learning(vxlan.learning),
        InfoVxlan::Proxy(vxlan.proxy),
        InfoVxlan::L2Miss(vxlan.misses),
        InfoVxlan::L3Miss(vxlan.misses),
    ];

    match vxlan.local {
        Some(IpAddr::V4(local)) => data.push(InfoVxlan::Local(local)),
        Some(IpAddr::V6(local)) => data.push(InfoVxlan::Local6(local)),
        None => {}
    }
    match vxlan.remote {
        Some(IpAddr::V4(remote)) => data.push(InfoVxlan::Group(remote)),
        Some(IpAddr::V6(remote)) => data.push(InfoVxlan::Group6(remote)),
        None => {}
    }
    if let Some(lower) = lower {
        data.push(InfoVxlan::Link(lower));
    }

    (InfoKind::Vxlan, Some(InfoData::Vxlan(data)))
}

/// Builds IFLA_INFO_DATA for a veth. The peer is created in `namespace`, or in the socket's namespace if `None`.
pub(super) fn veth(
    peer: Option<&VethPeer>,
    mtu: Option<u32>,
    namespace: Option<BorrowedFd<'_>>,
) -> (InfoKind, Option<InfoData>) {
    let Some(peer) = peer else { return (InfoKind::Veth, None) };

    let mut message = LinkMessage::default();
    message.attributes = vec![LinkAttribute::IfName(peer.name.pattern()), LinkAttribute::Group(peer.tag.0)];
    if let Some(fd) = namespace {
        message.attributes.push(LinkAttribute::NetNsFd(fd.as_raw_fd()));
    }
    if let Some(mtu) = mtu {
        message.attributes.push(LinkAttribute::Mtu(mtu));
    }
    if let Some(mac) = peer.mac {
        message.attributes.push(LinkAttribute::Address(mac.0.to_vec()));
    }
    (InfoKind::Veth, Some(InfoData::Veth(vec![InfoVeth::Peer(message)])))
}

/// Builds the IFLA_LINKINFO attribute.
pub(super) fn info(kind: InfoKind, data: Option<InfoData>) -> LinkAttribute {
    let mut info = vec![Info::Kind(kind)];
    if let Some(data) = data {
        info.push(Info::Data(data));
    }
    LinkAttribute::LinkInfo(info)
}

/// Parses a VXLAN device's IFLA_INFO_DATA. Returns `None` if it has no VNI, as in `external` mode.
pub(super) fn read_vxlan(data: &[u8]) -> Option<ObservedKind> {
    let mut vni = None;
    let mut port = 0;
    let mut local = None;
    let mut remote = None;
    let mut learning = false;
    let mut proxy = false;
    let mut l2miss = false;
    let mut l3miss = false;

    for (kind, value) in netlink::each(data) {
        let flag = value.first().is_some_and(|flag| *flag != 0);
        match kind {
            IFLA_VXLAN_ID => vni = netlink::number_at(value, 0).and_then(|id| Vni::try_from(id).ok()),
            // Unlike the other integers, the port is in network byte order.
            IFLA_VXLAN_PORT => port = value.try_into().map_or(0, u16::from_be_bytes),
            IFLA_VXLAN_LOCAL | IFLA_VXLAN_LOCAL6 => local = netlink::address(value),
            IFLA_VXLAN_GROUP | IFLA_VXLAN_GROUP6 => remote = netlink::address(value),
            IFLA_VXLAN_LEARNING => learning = flag,
            IFLA_VXLAN_PROXY => proxy = flag,
            IFLA_VXLAN_L2MISS => l2miss = flag,
            IFLA_VXLAN_L3MISS => l3miss = flag,
            _ => {}
        }
    }

    let vni = vni?;
    Some(ObservedKind::Vxlan(Vxlan { vni, port, local, remote, learning, proxy, misses: l2miss && l3miss }))
}
