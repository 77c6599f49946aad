//! Reads the calling thread's namespace for diagnostics, including what Trunkline does not manage.
//!
//! Every function fails with the kernel's error number if its netlink request fails.

use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};

use ipnet::IpNet;
use model::MacAddr;
use netlink_packet_core::Parseable;
use netlink_packet_route::nsid::{NsIdAttribute, NsIdMessage};
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use plan::routed::TableRoute;
use plan::{LinkInfo, ObservedPort};

pub use super::multicast::entries_for as multicast_entries;
use super::neighbors::{self, Table};
use super::socket::{NetlinkError, Socket};
use super::{addresses, links, ports, routes, watch};
use crate::Namespace;
use crate::sys::netlink;

/// From linux/if_link.h.
const IFLA_XDP_ATTACHED: u16 = 2;
/// The positions of the errors and drops of both directions in `struct rtnl_link_stats64`.
const LOSS_COUNTERS: Range<usize> = 4..8;
const MAIN_TABLE: u32 = libc::RT_TABLE_MAIN as u32;

/// A network interface.
#[derive(Debug, Clone)]
pub struct Link {
    /// The interface's name, kind and state.
    pub info: LinkInfo,
    /// The settings of a bridge port.
    pub port: Option<ObservedPort>,
    /// The [ID](namespace_id) of the namespace of `info.lower`, unless that is this namespace.
    pub lower_namespace: Option<i32>,
    /// Whether the interface sends without resolving neighbors.
    pub no_arp: bool,
    /// Whether an XDP program is attached.
    pub xdp: bool,
    /// The total of the drop and error counters, in packets.
    pub dropped: u64,
}

/// The properties of a packet that can select its route.
#[derive(Debug, Clone, Copy)]
pub struct Packet {
    /// The source address, or `None` to let the kernel choose it.
    pub source: Option<IpAddr>,
    /// The destination address.
    pub destination: IpAddr,
    /// The IP protocol number.
    pub protocol: u8,
    /// The source and destination port.
    pub ports: Option<(u16, u16)>,
    /// The index of the interface on which a forwarded packet arrives.
    pub input: Option<u32>,
}

/// The result of a route lookup.
#[derive(Debug, Clone, Copy)]
pub struct Route {
    /// Whether the destination belongs to this namespace.
    pub is_local: bool,
    /// Whether the destination is a broadcast address.
    pub is_broadcast: bool,
    /// The index of the outgoing interface.
    pub link: u32,
    /// The next hop, unless the destination is on the link.
    pub gateway: Option<IpAddr>,
    /// The source address that the kernel would choose.
    pub source: Option<IpAddr>,
    /// The routing table, unless it is the main table.
    pub table: Option<u32>,
}

/// A routing rule that looks up a table or rejects packets.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    /// The priority, by which `ip rule` lists the rule.
    pub priority: u32,
    /// The table, or `None` if the rule rejects packets.
    pub table: Option<u32>,
}

/// An entry of a neighbor table or of a forwarding database.
#[derive(Debug, Clone, Copy)]
pub struct Neighbor {
    /// Interface index.
    pub link: u32,
    /// The neighbor's address, or the remote VTEP.
    pub address: Option<IpAddr>,
    /// The MAC address, unless the neighbor is unresolved.
    pub mac: Option<MacAddr>,
    /// Whether the entry never expires.
    pub permanent: bool,
    /// Whether the entry belongs to the interface's bridge instead of the interface itself.
    pub of_bridge: bool,
}

fn request<T>(send: impl FnOnce(&mut Socket) -> Result<T, NetlinkError>) -> io::Result<T> {
    let result = Socket::open().and_then(|mut socket| send(&mut socket));
    result.map_err(|error| io::Error::from_raw_os_error(error.errno))
}

/// Lists the interfaces. This also assigns an ID to each namespace that has a parent or a peer of one of them.
///
/// # Errors
/// Fails if no netlink socket can be opened, or the kernel rejects the request.
pub fn links() -> io::Result<Vec<Link>> {
    request(|socket| socket.dump(links::get_all(), read_link))
}

fn read_link(kind: u16, payload: &[u8]) -> Option<Link> {
    let parsed = ports::read(kind, payload)?;
    let flags = netlink::number_at(payload, ports::IFINFOMSG_FLAGS_OFFSET)?;
    let attributes = payload.get(ports::IFINFOMSG_BYTES..)?;
    let xdp = netlink::find(attributes, libc::IFLA_XDP).unwrap_or_default();
    let (counters, _) = netlink::find(attributes, libc::IFLA_STATS64).unwrap_or_default().as_chunks();
    let losses = counters.get(LOSS_COUNTERS).unwrap_or_default();

    Some(Link {
        info: parsed.link,
        port: parsed.port,
        lower_namespace: netlink::fixed(attributes, libc::IFLA_LINK_NETNSID).map(i32::from_ne_bytes),
        no_arp: flags & (libc::IFF_NOARP | libc::IFF_LOOPBACK).cast_unsigned() != 0,
        xdp: netlink::fixed(xdp, IFLA_XDP_ATTACHED).is_some_and(|[mode]| mode != 0),
        dropped: losses.iter().map(|bytes| u64::from_ne_bytes(*bytes)).fold(0, u64::wrapping_add),
    })
}

/// Returns the ID that `namespace` has in this namespace, if it has one.
///
/// # Errors
/// Fails if no netlink socket can be opened, or the kernel rejects the request.
pub fn namespace_id(namespace: &Namespace) -> io::Result<Option<i32>> {
    let mut message = NsIdMessage::default();
    message.attributes.push(NsIdAttribute::Fd(namespace.as_fd().as_raw_fd().cast_unsigned()));
    let id = request(|socket| socket.get(RouteNetlinkMessage::GetNsId(message), watch::read_nsid))?;
    Ok(id.filter(|id| *id >= 0))
}

/// Lists the usable addresses, each with the index of its interface.
///
/// # Errors
/// Fails if no netlink socket can be opened, or the kernel rejects the request.
pub fn addresses() -> io::Result<Vec<(u32, IpNet)>> {
    let all = request(|socket| socket.dump(addresses::get_all(0), addresses::read))?;
    Ok(all.into_iter().filter(|found| !found.duplicate).map(|found| (found.link, found.address)).collect())
}

fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

fn route_message(destination: IpAddr) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(destination);
    message.header.destination_prefix_length = IpNet::from(destination).prefix_len();
    message.attributes.push(RouteAttribute::Destination(destination.into()));
    message
}

/// Looks up a route with all rules and tables, like `ip route get`. A missing route, and each type of route that
/// rejects packets, has its own error number (`fib_props` in net/ipv4/fib_semantics.c).
pub fn route(packet: &Packet) -> io::Result<Option<Route>> {
    let mut message = route_message(packet.destination);
    if packet.destination.is_ipv4() {
        message.header.flags = RouteFlags::LookupTable;
    }
    message.attributes.push(RouteAttribute::IpProtocol(packet.protocol.into()));
    if let Some((source, destination)) = packet.ports {
        message.attributes.extend([RouteAttribute::Sport(source), RouteAttribute::Dport(destination)]);
    }
    if let Some(source) = packet.source {
        message.header.source_prefix_length = message.header.destination_prefix_length;
        message.attributes.push(RouteAttribute::Source(source.into()));
    }
    if let Some(index) = packet.input {
        message.attributes.push(RouteAttribute::Iif(index));
    }
    request(|socket| socket.get(RouteNetlinkMessage::GetRoute(message), read_route))
}

fn read_route(kind: u16, payload: &[u8]) -> Option<Route> {
    let message = routes::parse(kind, payload)?;
    let (link, gateway) = routes::next_hop(&message.attributes)?;
    let is_local = message.header.kind == RouteType::Local;
    let is_broadcast = message.header.kind == RouteType::Broadcast;

    let mut route = Route { is_local, is_broadcast, link, gateway, source: None, table: None };
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::PrefSource(source) => route.source = routes::ip(source),
            RouteAttribute::Table(table) if *table != MAIN_TABLE => route.table = Some(*table),
            _ => {}
        }
    }
    Some(route)
}

/// Lists the unicast routes that cover `destination`, in all tables.
///
/// # Errors
/// Fails if no netlink socket can be opened, or the kernel rejects the request.
pub fn routes_to(destination: IpAddr) -> io::Result<Vec<TableRoute>> {
    let mut found = request(routes::dump_all_tables)?;
    found.retain(|route| route.destination.contains(&destination));
    Ok(found)
}

/// Deletes the path MTU that the kernel has cached for an IPv6 destination, in `table` or else in the main table.
///
/// # Errors
/// Fails if no netlink socket can be opened, or the kernel rejects the request.
pub fn forget_path_mtu(destination: IpAddr, table: Option<u32>) -> io::Result<()> {
    let mut message = route_message(destination);
    // The flag keeps this from deleting a route (`ip6_route_del`).
    message.header.flags = RouteFlags::Cloned;
    message.attributes.push(RouteAttribute::Table(table.unwrap_or(MAIN_TABLE)));
    request(|socket| socket.request(RouteNetlinkMessage::DelRoute(message), 0))
}

/// Lists the routing rules that can apply to `packet` if it is local and unmarked, in the order of their priority.
///
/// # Errors
/// Fails if no netlink socket can be opened, or the kernel rejects the request.
pub fn rules(packet: &Packet) -> io::Result<Vec<Rule>> {
    let mut message = RuleMessage::default();
    message.header.family = family(packet.destination);
    request(|socket| socket.dump(RouteNetlinkMessage::GetRule(message), |_, payload| read_rule(payload, packet)))
}

fn read_rule(payload: &[u8], packet: &Packet) -> Option<Rule> {
    let message = RuleMessage::parse(payload).ok()?;
    let header = &message.header;
    let covers = |base, length, address: IpAddr| IpNet::new(base, length).is_ok_and(|net| net.contains(&address));

    let mut is_selected = true;
    let mut priority = 0;
    let mut table = u32::from(header.table);
    for attribute in &message.attributes {
        match attribute {
            RuleAttribute::Destination(base) => is_selected &= covers(*base, header.dst_len, packet.destination),
            RuleAttribute::Source(base) => {
                is_selected &= packet.source.is_some_and(|source| covers(*base, header.src_len, source));
            }
            RuleAttribute::FwMark(mark) => is_selected &= *mark == 0,
            RuleAttribute::IifName(name) => is_selected &= name == "lo",
            RuleAttribute::OifName(_) => is_selected = false,
            RuleAttribute::Priority(value) => priority = *value,
            RuleAttribute::Table(id) => table = *id,
            _ => {}
        }
    }
    if is_selected == header.flags.contains(RuleFlags::Invert) {
        return None;
    }

    match header.action {
        RuleAction::ToTable => Some(Rule { priority, table: Some(table) }),
        RuleAction::BlackHole | RuleAction::Unreachable | RuleAction::Prohibit => Some(Rule { priority, table: None }),
        _ => None,
    }
}

/// Lists the neighbor entries for `address` on all interfaces.
///
/// # Errors
/// Fails if no netlink socket can be opened, or the kernel rejects the request.
pub fn neighbors(address: IpAddr) -> io::Result<Vec<Neighbor>> {
    let table = if address.is_ipv4() { Table::Neighbors4 } else { Table::Neighbors6 };
    entries(table, |entry| entry.address == Some(address))
}

/// Lists the neighbors whose unicast MAC address the interface with index `link` has learned, IPv4 first.
///
/// # Errors
/// Fails if no netlink socket can be opened, or the kernel rejects the request.
pub fn neighbors_on(link: u32) -> io::Result<Vec<Neighbor>> {
    let is_learned =
        |entry: &Neighbor| entry.link == link && !entry.permanent && entry.mac.is_some_and(|mac| !mac.is_multicast());
    Ok([entries(Table::Neighbors4, is_learned)?, entries(Table::Neighbors6, is_learned)?].concat())
}

/// Lists the forwarding entries for `mac`, and a VXLAN device's default entries, whose address is all zeros.
///
/// # Errors
/// Fails if no netlink socket can be opened, or the kernel rejects the request.
pub fn fdb(mac: MacAddr) -> io::Result<Vec<Neighbor>> {
    entries(Table::Fdb, |entry| entry.mac == Some(mac) || entry.mac == Some(MacAddr([0; 6])))
}

fn entries(table: Table, select: impl Fn(&Neighbor) -> bool) -> io::Result<Vec<Neighbor>> {
    let read = |_: u16, payload: &[u8]| {
        let neighbors::ObservedEntry { link, address, mac, permanent, bridge, own, .. } = neighbors::read(payload)?;
        Some(Neighbor { link, address, mac, permanent, of_bridge: bridge && !own }).filter(&select)
    };
    let all_links = 0;
    request(|socket| socket.dump(neighbors::get_all(table, all_links), read))
}
