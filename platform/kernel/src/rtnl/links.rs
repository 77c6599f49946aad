//! Builds and parses rtnetlink link messages.

use std::os::fd::{AsRawFd, BorrowedFd};

use libc::{
    IFLA_ADDRESS, IFLA_GROUP, IFLA_IFALIAS, IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND, IFLA_LINK, IFLA_LINK_NETNSID,
    IFLA_LINKINFO, IFLA_MASTER, IFLA_MTU,
};
pub(crate) use libc::{RTM_DELLINK, RTM_NEWLINK};
use model::{BroadcastQueue, IpvlanFlag, IpvlanMode, MacAddr, MacvlanMode, VlanId, VlanProtocol, VlanTag};
use netlink_packet_core::{DefaultNla, NlaBuffer, Parseable};
use netlink_packet_route::link::{
    InfoData, InfoIpVlan, InfoKind, InfoMacVlan, InfoVlan, IpVlanFlags, IpVlanMode, LinkAttribute, LinkExtMask,
    LinkFlags, LinkHeader, LinkInfo as Info, LinkMessage, MacVlanMode, VlanProtocol as WireProtocol,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use plan::{Link, LinkInfo, LinkKind, LinkTag, ObservedKind};

use super::kinds;
use crate::sys::netlink;

fn message(index: u32, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message.attributes = attributes;
    message
}

fn without_statistics() -> LinkAttribute {
    LinkAttribute::ExtMask(LinkExtMask::SkipStats)
}

/// Builds a request to dump all links.
pub(crate) fn get_all() -> RouteNetlinkMessage {
    RouteNetlinkMessage::GetLink(message(0, vec![without_statistics()]))
}

/// Builds a request to dump the links of one kind. The kernel filters them (rtnetlink.c, `link_kind_filtered`).
pub(crate) fn get_kind(kind: &str) -> RouteNetlinkMessage {
    let info = LinkAttribute::LinkInfo(vec![Info::Kind(InfoKind::Other(kind.to_owned()))]);
    RouteNetlinkMessage::GetLink(message(0, vec![info, without_statistics()]))
}

/// Builds a request for one link by name, which the kernel looks up in constant time.
pub(crate) fn get_named(name: &str) -> RouteNetlinkMessage {
    RouteNetlinkMessage::GetLink(message(0, vec![LinkAttribute::IfName(name.to_owned()), without_statistics()]))
}

/// Builds a request for one link by alternative name.
pub(crate) fn get_by_alt_name(name: &str) -> RouteNetlinkMessage {
    RouteNetlinkMessage::GetLink(message(0, vec![LinkAttribute::AltIfName(name.to_owned()), without_statistics()]))
}

/// Builds a request for one link by index.
pub(crate) fn get_index(index: u32) -> RouteNetlinkMessage {
    RouteNetlinkMessage::GetLink(message(index, vec![without_statistics()]))
}

/// Sets the requested index in an RTM_NEWLINK message. With 0, the kernel chooses the index.
pub(crate) fn with_index(mut new: RouteNetlinkMessage, index: u32) -> RouteNetlinkMessage {
    if let RouteNetlinkMessage::NewLink(link) = &mut new {
        link.header.index = index;
    }
    new
}

/// Builds an RTM_NEWLINK request for a link on the lower link with index `lower`. The kernel replaces `%d` in `name`
/// with a number. The link is created in `namespace`, or in the socket's namespace if `None`.
pub fn create(link: &Link, name: &str, lower: Option<u32>, namespace: Option<BorrowedFd<'_>>) -> RouteNetlinkMessage {
    create_pair(link, name, lower, namespace, None)
}

/// Builds a request like [`create`], and places a veth's peer in the namespace `peer` if given.
pub(crate) fn create_pair(
    link: &Link,
    name: &str,
    lower: Option<u32>,
    namespace: Option<BorrowedFd<'_>>,
    peer: Option<BorrowedFd<'_>>,
) -> RouteNetlinkMessage {
    let mut attributes = vec![LinkAttribute::IfName(name.to_owned()), LinkAttribute::Group(link.tag.0)];
    if let Some(fd) = namespace {
        attributes.push(LinkAttribute::NetNsFd(fd.as_raw_fd()));
    }

    // VXLAN takes its lower link in IFLA_VXLAN_LINK instead.
    if let Some(lower) = lower
        && !matches!(link.kind, LinkKind::Vxlan(_))
    {
        attributes.push(LinkAttribute::Link(lower));
    }

    // An ipvlan link uses its lower link's MAC address; the kernel silently ignores any other.
    if let Some(mac) = link.mac
        && !matches!(link.kind, LinkKind::Ipvlan(..))
    {
        attributes.push(LinkAttribute::Address(mac.0.to_vec()));
    }

    // A bridge's MTU is set after creation, because otherwise it keeps tracking the smallest port MTU
    // (net/bridge/br_device.c, `br_change_mtu`).
    if let Some(mtu) = link.mtu
        && link.kind != LinkKind::Bridge
    {
        attributes.push(LinkAttribute::Mtu(mtu));
    }

    let (kind, data) = match &link.kind {
        LinkKind::Vxlan(vxlan) => kinds::vxlan(vxlan, lower),
        LinkKind::Veth(other) => kinds::veth(other.as_ref(), link.mtu, peer),
        kind => kind_and_data(kind, link.broadcast_queue.unwrap_or_default()),
    };
    attributes.push(kinds::info(kind, data));
    RouteNetlinkMessage::NewLink(message(0, attributes))
}

/// Builds an RTM_NEWLINK request with only a name and a kind.
pub(crate) fn create_plain(name: &str, kind: &str) -> RouteNetlinkMessage {
    let info = LinkAttribute::LinkInfo(vec![Info::Kind(InfoKind::Other(kind.to_owned()))]);
    RouteNetlinkMessage::NewLink(message(0, vec![LinkAttribute::IfName(name.to_owned()), info]))
}

fn kind_and_data(kind: &LinkKind, queue: BroadcastQueue) -> (InfoKind, Option<InfoData>) {
    match *kind {
        LinkKind::Macvlan(mode) => {
            let mode = match mode {
                MacvlanMode::Bridge => MacVlanMode::Bridge,
                MacvlanMode::Private => MacVlanMode::Private,
                MacvlanMode::Vepa => MacVlanMode::Vepa,
                MacvlanMode::Passthru => MacVlanMode::Passthrough,
                MacvlanMode::Source => MacVlanMode::Source,
            };
            let mut data = vec![InfoMacVlan::Mode(mode)];
            if let Some(length) = queue.length {
                data.push(InfoMacVlan::BcQueueLen(length));
            }
            if let Some(cutoff) = queue.cutoff {
                data.push(InfoMacVlan::BcCutoff(cutoff.into()));
            }
            (InfoKind::MacVlan, Some(InfoData::MacVlan(data)))
        }
        LinkKind::Ipvlan(mode, flag) => {
            let mode = match mode {
                IpvlanMode::L2 => IpVlanMode::L2,
                IpvlanMode::L3 => IpVlanMode::L3,
                IpvlanMode::L3s => IpVlanMode::L3S,
            };
            let flags = match flag {
                IpvlanFlag::Bridge => IpVlanFlags::empty(),
                IpvlanFlag::Private => IpVlanFlags::Private,
                IpvlanFlag::Vepa => IpVlanFlags::Vepa,
            };
            let data = vec![InfoIpVlan::Mode(mode), InfoIpVlan::Flags(flags)];
            (InfoKind::IpVlan, Some(InfoData::IpVlan(data)))
        }
        LinkKind::Vlan(tag) => {
            let protocol = match tag.protocol {
                VlanProtocol::Dot1Q => WireProtocol::Ieee8021Q,
                VlanProtocol::Dot1Ad => WireProtocol::Ieee8021Ad,
            };
            let data = vec![InfoVlan::Id(tag.id.get()), InfoVlan::Protocol(protocol)];
            (InfoKind::Vlan, Some(InfoData::Vlan(data)))
        }
        LinkKind::Dummy => (InfoKind::Dummy, None),
        LinkKind::Bridge => (InfoKind::Bridge, None),
        LinkKind::Wireguard { .. } => (InfoKind::Wireguard, None),
        // `create_pair` builds the data for these kinds.
        LinkKind::Vxlan(_) => (InfoKind::Vxlan, None),
        LinkKind::Veth(_) => (InfoKind::Veth, None),
    }
}

/// Builds a request to set the alias, which link creation silently ignores. Prefer sending it while the link is down,
/// because changing an active link triggers notifications (net/core/dev.c, `netif_state_change`).
pub fn set_alias(index: u32, alias: &str) -> RouteNetlinkMessage {
    RouteNetlinkMessage::SetLink(message(index, vec![LinkAttribute::IfAlias(alias.to_owned())]))
}

/// Builds a request to bring a link up.
pub fn set_up(index: u32) -> RouteNetlinkMessage {
    let mut message = message(index, Vec::new());
    message.header.flags = LinkFlags::Up;
    message.header.change_mask = LinkFlags::Up;
    RouteNetlinkMessage::SetLink(message)
}

/// Builds a request to set `IFF_ALLMULTI`.
pub(crate) fn set_all_multicast(index: u32) -> RouteNetlinkMessage {
    let mut message = message(index, Vec::new());
    message.header.flags = LinkFlags::AllMulti;
    message.header.change_mask = LinkFlags::AllMulti;
    RouteNetlinkMessage::SetLink(message)
}

/// Builds a request to set `IFLA_PROTO_DOWN`, with which a macvlan link has no carrier.
pub(crate) fn set_proto_down(index: u32, is_down: bool) -> RouteNetlinkMessage {
    RouteNetlinkMessage::SetLink(message(index, vec![LinkAttribute::ProtoDown(is_down)]))
}

/// Builds a request that keeps a link from becoming `IFF_RUNNING` (Documentation/networking/operstates.rst).
pub(crate) fn set_dormant(index: u32) -> RouteNetlinkMessage {
    const IF_LINK_MODE_DORMANT: u8 = 1;
    const IF_OPER_DORMANT: u8 = 5;
    let mode = LinkAttribute::Other(DefaultNla::new(libc::IFLA_LINKMODE, vec![IF_LINK_MODE_DORMANT]));
    let state = LinkAttribute::Other(DefaultNla::new(libc::IFLA_OPERSTATE, vec![IF_OPER_DORMANT]));
    RouteNetlinkMessage::SetLink(message(index, vec![mode, state]))
}

/// Builds a request to change a macvlan link's mode. Only RTM_NEWLINK reaches the driver's `changelink` function.
pub(crate) fn set_macvlan_mode(index: u32, mode: MacvlanMode) -> RouteNetlinkMessage {
    let (kind, data) = kind_and_data(&LinkKind::Macvlan(mode), BroadcastQueue::default());
    RouteNetlinkMessage::NewLink(message(index, vec![kinds::info(kind, data)]))
}

pub(crate) fn set_mtu(index: u32, mtu: u32) -> RouteNetlinkMessage {
    RouteNetlinkMessage::SetLink(message(index, vec![LinkAttribute::Mtu(mtu)]))
}

/// Builds a request to add a link to the bridge with index `master`.
pub(crate) fn set_master(index: u32, master: u32) -> RouteNetlinkMessage {
    RouteNetlinkMessage::SetLink(message(index, vec![LinkAttribute::Controller(master)]))
}

/// Builds a request to move a link into `namespace`, and then give it the tag and MTU of `link`.
pub(crate) fn adopt(index: u32, link: &Link, namespace: Option<BorrowedFd<'_>>) -> RouteNetlinkMessage {
    let mut attributes = vec![LinkAttribute::Group(link.tag.0)];
    if let Some(fd) = namespace {
        attributes.push(LinkAttribute::NetNsFd(fd.as_raw_fd()));
    }
    if let Some(mtu) = link.mtu {
        attributes.push(LinkAttribute::Mtu(mtu));
    }
    RouteNetlinkMessage::SetLink(message(index, attributes))
}

pub(crate) fn rename(index: u32, name: &str) -> RouteNetlinkMessage {
    RouteNetlinkMessage::SetLink(message(index, vec![LinkAttribute::IfName(name.to_owned())]))
}

/// Builds an RTM_DELLINK request.
pub fn delete(index: u32) -> RouteNetlinkMessage {
    RouteNetlinkMessage::DelLink(message(index, Vec::new()))
}

/// Builds a request to delete all links with `tag` in the namespace whose nsid is `namespace`.
pub(crate) fn delete_group(namespace: i32, tag: LinkTag) -> RouteNetlinkMessage {
    // IFLA_IF_NETNSID is the older name of IFLA_TARGET_NETNSID.
    RouteNetlinkMessage::DelLink(message(0, vec![LinkAttribute::IfNetNsId(namespace), LinkAttribute::Group(tag.0)]))
}

/// Parses an RTM_NEWLINK or RTM_DELLINK payload. Returns `None` for bridge port messages (AF_BRIDGE) and for wireless
/// events, which have no MTU.
///
/// Only the needed attributes are parsed, so that a container cannot hide a link by setting an unusual attribute.
pub(crate) fn read(payload: &[u8]) -> Option<LinkInfo> {
    let header = LinkHeader::parse(payload).ok()?;
    if header.interface_family != AddressFamily::Unspec {
        return None;
    }

    let loopback = header.flags.contains(LinkFlags::Loopback);
    let mut link = LinkInfo {
        index: header.index,
        name: String::new(),
        kind: if loopback { ObservedKind::Loopback } else { ObservedKind::Physical },
        lower: None,
        lower_elsewhere: false,
        master: None,
        mac: None,
        mtu: 0,
        up: header.flags.contains(LinkFlags::Up),
        carrier: header.flags.contains(LinkFlags::LowerUp),
        group: 0,
        alias: None,
    };

    let attributes = payload.get(size_of::<libc::ifinfomsg>()..)?;
    let mut has_mtu = false;
    for (kind, value) in netlink::each(attributes) {
        match kind {
            IFLA_ADDRESS => link.mac = value.try_into().ok().map(MacAddr),
            IFLA_IFNAME => link.name = netlink::text(value),
            IFLA_MTU => {
                link.mtu = netlink::number_at(value, 0)?;
                has_mtu = true;
            }
            IFLA_LINK => link.lower = netlink::number_at(value, 0).filter(|index| *index != 0),
            IFLA_MASTER => link.master = netlink::number_at(value, 0),
            IFLA_IFALIAS => link.alias = Some(netlink::text(value)),
            IFLA_GROUP => link.group = netlink::number_at(value, 0)?,
            IFLA_LINK_NETNSID => link.lower_elsewhere = true,
            IFLA_LINKINFO => link.kind = read_kind(value, loopback),
            _ => {}
        }
    }

    // Deletion notifications also include the MTU.
    has_mtu.then_some(link)
}

fn read_kind(info: &[u8], loopback: bool) -> ObservedKind {
    // A port's IFLA_LINKINFO may contain only port data and no kind.
    let kind_name = match netlink::find(info, IFLA_INFO_KIND) {
        Some(kind_name) => netlink::text(kind_name),
        None if loopback => return ObservedKind::Loopback,
        None => return ObservedKind::Physical,
    };

    let data = netlink::find(info, IFLA_INFO_DATA).unwrap_or_default();
    let known = match kind_name.as_str() {
        "macvlan" | "macvtap" => read_macvlan(data),
        "ipvlan" | "ipvtap" => read_ipvlan(data),
        "vlan" => read_vlan(data),
        "dummy" => Some(ObservedKind::Dummy),
        "bridge" => Some(ObservedKind::Bridge),
        "veth" => Some(ObservedKind::Veth),
        "vxlan" => kinds::read_vxlan(data),
        _ => None,
    };
    known.unwrap_or(ObservedKind::Other(kind_name))
}

fn parse_data<'a, T: Parseable<NlaBuffer<'a>>>(data: &'a [u8]) -> impl Iterator<Item = T> {
    netlink::buffers(data).filter_map(|attribute| T::parse(&attribute).ok())
}

fn read_macvlan(data: &[u8]) -> Option<ObservedKind> {
    parse_data(data).find_map(|attribute| match attribute {
        InfoMacVlan::Mode(MacVlanMode::Bridge) => Some(ObservedKind::Macvlan(MacvlanMode::Bridge)),
        InfoMacVlan::Mode(MacVlanMode::Private) => Some(ObservedKind::Macvlan(MacvlanMode::Private)),
        InfoMacVlan::Mode(MacVlanMode::Vepa) => Some(ObservedKind::Macvlan(MacvlanMode::Vepa)),
        InfoMacVlan::Mode(MacVlanMode::Passthrough) => Some(ObservedKind::Macvlan(MacvlanMode::Passthru)),
        InfoMacVlan::Mode(MacVlanMode::Source) => Some(ObservedKind::Macvlan(MacvlanMode::Source)),
        _ => None,
    })
}

fn read_ipvlan(data: &[u8]) -> Option<ObservedKind> {
    let mut mode = None;
    let mut flag = IpvlanFlag::Bridge;
    for attribute in parse_data(data) {
        match attribute {
            InfoIpVlan::Mode(IpVlanMode::L2) => mode = Some(IpvlanMode::L2),
            InfoIpVlan::Mode(IpVlanMode::L3) => mode = Some(IpvlanMode::L3),
            InfoIpVlan::Mode(IpVlanMode::L3S) => mode = Some(IpvlanMode::L3s),
            InfoIpVlan::Flags(flags) if flags.contains(IpVlanFlags::Private) => flag = IpvlanFlag::Private,
            InfoIpVlan::Flags(flags) if flags.contains(IpVlanFlags::Vepa) => flag = IpvlanFlag::Vepa,
            _ => {}
        }
    }
    mode.map(|mode| ObservedKind::Ipvlan(mode, flag))
}

fn read_vlan(data: &[u8]) -> Option<ObservedKind> {
    let mut id = None;
    let mut protocol = VlanProtocol::Dot1Q;
    for attribute in parse_data(data) {
        match attribute {
            InfoVlan::Id(number) => id = VlanId::try_from(number).ok(),
            InfoVlan::Protocol(WireProtocol::Ieee8021Ad) => protocol = VlanProtocol::Dot1Ad,
            _ => {}
        }
    }
    id.map(|id| ObservedKind::Vlan(VlanTag { id, protocol }))
}
