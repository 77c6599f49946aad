//! Builds and parses rtnetlink address messages.

use std::net::IpAddr;

use ipnet::IpNet;
pub(crate) use libc::RTM_NEWADDR;
use netlink_packet_core::Parseable;
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressProtocol,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

/// The lifetime value of an address that never expires (include/net/addrconf.h, INFINITY_LIFE_TIME).
const FOREVER: u32 = u32::MAX;

/// An address reported by the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObservedAddress {
    /// The index of the link that has the address.
    pub(crate) link: u32,
    pub(crate) address: IpNet,
    /// Whether the kernel generated the address, as link-local or by SLAAC (IFA_PROTO, since Linux 5.18).
    pub(crate) automatic: bool,
    /// Whether the address has a finite lifetime.
    pub(crate) leased: bool,
    /// Whether it is a temporary IPv6 address.
    pub(crate) temporary: bool,
    /// Whether it is an IPv6 address that has not passed duplicate address detection.
    pub(crate) tentative: bool,
    /// Whether duplicate address detection has found another owner.
    pub(crate) duplicate: bool,
}

/// Builds an RTM_GETADDR dump request for both families. A nonzero `index` selects one link, which requires
/// NETLINK_GET_STRICT_CHK.
pub(crate) fn get_all(index: u32) -> RouteNetlinkMessage {
    let mut message = AddressMessage::default();
    message.header.index = index;
    RouteNetlinkMessage::GetAddress(message)
}

fn message(index: u32, address: IpNet) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.index = index;
    message.header.prefix_len = address.prefix_len();
    message.header.family = if address.addr().is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.attributes = vec![AddressAttribute::Local(address.addr()), AddressAttribute::Address(address.addr())];
    message
}

/// Builds an RTM_NEWADDR request. IPv4 addresses get the usual broadcast address. IPv6 duplicate address detection
/// delays the address by a second and is skipped unless `dad` is set.
pub fn add(index: u32, address: IpNet, dad: bool) -> RouteNetlinkMessage {
    let mut message = message(index, address);
    match address {
        // A /31 (RFC 3021) or /32 has no broadcast address.
        IpNet::V4(net) if net.prefix_len() < 31 => {
            message.attributes.push(AddressAttribute::Broadcast(net.broadcast()))
        }
        IpNet::V6(_) if !dad => message.attributes.push(AddressAttribute::Flags(AddressFlags::NoDad)),
        _ => {}
    }
    RouteNetlinkMessage::NewAddress(message)
}

/// Builds an RTM_DELADDR request.
pub(crate) fn delete(index: u32, address: IpNet) -> RouteNetlinkMessage {
    RouteNetlinkMessage::DelAddress(message(index, address))
}

/// Parses an RTM_NEWADDR message.
pub(crate) fn read(kind: u16, payload: &[u8]) -> Option<ObservedAddress> {
    if kind != RTM_NEWADDR {
        return None;
    }
    let message = AddressMessage::parse(payload).ok()?;

    let mut local = None;
    let mut address = None;
    let mut automatic = false;
    let mut leased = false;
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(ip) => local = Some(*ip),
            AddressAttribute::Address(ip) => address = Some(*ip),
            AddressAttribute::Protocol(AddressProtocol::LinkLocal | AddressProtocol::RouterAnnouncement) => {
                automatic = true;
            }
            AddressAttribute::CacheInfo(info) => leased = info.ifa_valid != FOREVER,
            _ => {}
        }
    }

    // On a point-to-point link IFA_ADDRESS is the peer's.
    let ip: IpAddr = local.or(address)?;
    Some(ObservedAddress {
        link: message.header.index,
        address: IpNet::new(ip, message.header.prefix_len).ok()?,
        automatic,
        leased,
        // IFA_F_TEMPORARY has the value of IFA_F_SECONDARY (include/uapi/linux/if_addr.h).
        temporary: ip.is_ipv6() && message.header.flags.contains(AddressHeaderFlags::Secondary),
        tentative: message.header.flags.contains(AddressHeaderFlags::Tentative),
        duplicate: message.header.flags.contains(AddressHeaderFlags::DadFailed),
    })
}
