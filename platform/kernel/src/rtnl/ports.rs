//! Configures and reads bridge ports, including the settings that prevent spoofing.

use libc::{IFLA_AF_SPEC, IFLA_INFO_SLAVE_DATA, IFLA_INFO_SLAVE_KIND, IFLA_LINKINFO};
use model::MacAddr;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{
    BridgeMulticastRouterType, InfoBridgePort, InfoPortData, InfoPortKind, LinkAttribute, LinkInfo as Info, LinkMessage,
};
use plan::{LinkInfo, Neighbor, ObservedKind, ObservedPort, Port, Sysctl, SysctlFamily};

use super::neighbors::{self, Change, RTM_NEWNEIGH, Table};
use super::observe;
use super::socket::{NetlinkError, Socket};
use crate::sys::netlink;

// Attribute types from linux/if_link.h.
const IFLA_BRPORT_STATE: u16 = 1;
const IFLA_BRPORT_LEARNING: u16 = 8;
const IFLA_BRPORT_UNICAST_FLOOD: u16 = 9;
const IFLA_BRPORT_MULTICAST_ROUTER: u16 = 25;
const IFLA_BRPORT_ISOLATED: u16 = 33;
const IFLA_BRPORT_LOCKED: u16 = 39;
const IFLA_INET_CONF: u16 = 1;
const IFLA_INET6_FLAGS: u16 = 1;
const IFLA_INET6_CONF: u16 = 2;
/// From linux/if_bridge.h.
const BR_STATE_FORWARDING: u8 = 3;
/// Set if the last router advertisement had the Managed flag (net/if_inet6.h).
const IF_RA_MANAGED: u32 = 0x40;

// The layout of `struct ifinfomsg`.
pub(super) const IFINFOMSG_FLAGS_OFFSET: usize = 8;
pub(super) const IFINFOMSG_BYTES: usize = 16;

/// The sysctls to report, as (family, index in the family's IFLA_AF_SPEC array, name). The indexes are
/// IPV4_DEVCONF_* minus 1 (linux/ip.h) and DEVCONF_* (linux/ipv6.h).
const SETTINGS: [(SysctlFamily, usize, &str); 7] = [
    (SysctlFamily::Ipv4, 3, "accept_redirects"),
    (SysctlFamily::Ipv4, 7, "rp_filter"),
    (SysctlFamily::Ipv4, 25, "route_localnet"),
    (SysctlFamily::Ipv6, 3, "accept_ra"),
    (SysctlFamily::Ipv6, 4, "accept_redirects"),
    (SysctlFamily::Ipv6, 5, "autoconf"),
    (SysctlFamily::Ipv6, 26, "disable_ipv6"),
];
/// Likewise for a host-access interface. `rp_filter` is left out because systemd-sysctl sets it on every new link.
const ACCESS_SETTINGS: [(SysctlFamily, usize, &str); 4] = [
    (SysctlFamily::Ipv4, 12, "arp_filter"),
    (SysctlFamily::Ipv4, 17, "arp_announce"),
    (SysctlFamily::Ipv4, 18, "arp_ignore"),
    (SysctlFamily::Ipv6, 26, "disable_ipv6"),
];

/// Adds `link` to `bridge` and applies the port settings.
pub(super) fn set(socket: &mut Socket, link: u32, bridge: u32, port: &Port) -> Result<(), NetlinkError> {
    socket.request(super::links::set_master(link, bridge), 0)?;

    // Add the FDB entry before locking the port, so that a running endpoint loses no traffic.
    let mut changes = Vec::new();
    if let Some(mac) = port.station {
        changes.push(Change::PutStation { link, mac });
    }
    for neighbor in port.neighbors() {
        changes.push(Change::PutNeighbor { link: bridge, address: neighbor.address, mac: neighbor.mac });
    }
    change(socket, &changes)?;

    let router_type =
        if port.multicast_router { BridgeMulticastRouterType::Permanent } else { BridgeMulticastRouterType::TempQuery };
    let flags = vec![
        InfoBridgePort::Isolated(port.isolated),
        InfoBridgePort::Learning(port.learns()),
        InfoBridgePort::UnicastFlood(port.floods()),
        InfoBridgePort::MulticastRouter(router_type),
        // Older kernels ignore this attribute.
        InfoBridgePort::Locked(port.station.is_some()),
    ];

    let mut message = LinkMessage::default();
    message.header.index = link;
    message.attributes = vec![LinkAttribute::LinkInfo(vec![
        Info::PortKind(InfoPortKind::Bridge),
        Info::PortData(InfoPortData::BridgePort(flags)),
    ])];
    socket.request(RouteNetlinkMessage::NewLink(message), 0)
}

/// Applies neighbor and FDB changes in one batch. If several fail, returns the last error.
pub(super) fn change(socket: &mut Socket, changes: &[Change]) -> Result<(), NetlinkError> {
    let mut result = Ok(());
    socket.batch(changes, neighbors::write, |_, error| result = Err(error))?;
    result
}

/// A parsed link message, including bridge and port details.
pub(super) struct ParsedLink {
    pub(super) link: LinkInfo,
    /// The port settings, if the link is a bridge port.
    pub(super) port: Option<ObservedPort>,
    /// The sysctls, if the link is a bridge.
    pub(super) settings: Vec<Sysctl>,
    /// Whether the last router advertisement indicated that addresses are available through DHCPv6.
    pub(super) managed: bool,
}

pub(super) fn read(kind: u16, payload: &[u8]) -> Option<ParsedLink> {
    let link = observe::read_link(kind, payload)?;
    let is_bridge = link.kind == ObservedKind::Bridge;
    let flags = netlink::number_at(payload, IFINFOMSG_FLAGS_OFFSET)?;
    let is_running = flags & libc::IFF_RUNNING.cast_unsigned() != 0;
    let attributes = payload.get(IFINFOMSG_BYTES..)?;

    let mut parsed = ParsedLink { link, port: None, settings: Vec::new(), managed: false };
    for (kind, value) in netlink::each(attributes) {
        match kind {
            IFLA_LINKINFO => parsed.port = read_port(value, is_running),
            IFLA_AF_SPEC if is_bridge => parsed.settings = read_settings(value, &SETTINGS),
            IFLA_AF_SPEC if parsed.link.is_host_access() => parsed.settings = read_settings(value, &ACCESS_SETTINGS),
            IFLA_AF_SPEC => parsed.managed = is_managed(value),
            _ => {}
        }
    }
    Some(parsed)
}

fn read_port(info: &[u8], is_running: bool) -> Option<ObservedPort> {
    let master_kind = netlink::find(info, IFLA_INFO_SLAVE_KIND)?;
    if netlink::text(master_kind) != "bridge" {
        return None;
    }

    let data = netlink::find(info, IFLA_INFO_SLAVE_DATA)?;
    let flag = |kind| netlink::find(data, kind).and_then(|value| value.first()).map(|flag| *flag != 0);
    Some(ObservedPort {
        blocked: is_running
            && netlink::find(data, IFLA_BRPORT_STATE).is_some_and(|state| state != [BR_STATE_FORWARDING]),
        isolated: flag(IFLA_BRPORT_ISOLATED).unwrap_or_default(),
        learning: flag(IFLA_BRPORT_LEARNING).unwrap_or_default(),
        flood: flag(IFLA_BRPORT_UNICAST_FLOOD).unwrap_or_default(),
        multicast_router: netlink::find(data, IFLA_BRPORT_MULTICAST_ROUTER)
            .map(|value| value == [u8::from(BridgeMulticastRouterType::Permanent)]),
        locked: flag(IFLA_BRPORT_LOCKED),
        stations: Vec::new(),
    })
}

fn is_managed(families: &[u8]) -> bool {
    let flags = netlink::find(families, libc::AF_INET6 as u16)
        .and_then(|family| netlink::fixed(family, IFLA_INET6_FLAGS))
        .map_or(0, u32::from_ne_bytes);
    flags & IF_RA_MANAGED != 0
}

fn read_settings(families: &[u8], settings: &[(SysctlFamily, usize, &str)]) -> Vec<Sysctl> {
    settings.iter().filter_map(|&(family, index, key)| read_setting(families, family, index, key)).collect()
}

fn read_setting(families: &[u8], family: SysctlFamily, index: usize, key: &str) -> Option<Sysctl> {
    let (family_kind, array_kind) = match family {
        SysctlFamily::Ipv4 => (libc::AF_INET as u16, IFLA_INET_CONF),
        SysctlFamily::Ipv6 => (libc::AF_INET6 as u16, IFLA_INET6_CONF),
    };
    let attributes = netlink::find(families, family_kind)?;
    let array = netlink::find(attributes, array_kind)?;
    let value = netlink::number_at(array, index * size_of::<u32>())?.cast_signed();
    Some(Sysctl { family, key: key.to_owned(), value: value.to_string() })
}

fn read_entry(kind: u16, payload: &[u8]) -> Option<neighbors::ObservedEntry> {
    if kind != RTM_NEWNEIGH {
        return None;
    }
    neighbors::read(payload)
}

/// Returns the MAC addresses of a port's static FDB entries.
pub(super) fn stations(socket: &mut Socket, port: u32) -> Result<Vec<MacAddr>, NetlinkError> {
    let mut found = socket.dump(neighbors::get_all(Table::Fdb, port), |kind, payload| {
        let entry = read_entry(kind, payload)?;
        if entry.link == port && entry.is_static { entry.mac } else { None }
    })?;

    // With CONFIG_BRIDGE_VLAN_FILTERING, the kernel duplicates each entry for the port's default VLAN.
    found.sort_unstable();
    found.dedup();
    Ok(found)
}

/// Returns whether a port has a static FDB entry for `mac`. Unlike [`stations`], this does not walk the whole FDB.
pub(super) fn has_station(socket: &mut Socket, port: u32, mac: MacAddr) -> Result<bool, NetlinkError> {
    match socket.get(neighbors::get_station(port, mac), read_entry) {
        // The entry does not exist, or the link has just been deleted or has left its bridge.
        Err(error) if matches!(error.errno, libc::ENOENT | libc::ENODEV | libc::EINVAL) => Ok(false),
        Err(error) => Err(error),
        Ok(found) => Ok(found.is_some_and(|entry| entry.link == port && entry.is_static)),
    }
}

/// Returns a bridge's permanent neighbor entries.
pub(super) fn neighbors_of(socket: &mut Socket, bridge: u32) -> Result<Vec<Neighbor>, NetlinkError> {
    let mut found = Vec::new();
    for table in [Table::Neighbors4, Table::Neighbors6] {
        let dumped = socket.dump(neighbors::get_all(table, bridge), |kind, payload| {
            let entry = read_entry(kind, payload).filter(|entry| entry.link == bridge && entry.permanent)?;
            Some(Neighbor { address: entry.address?, mac: entry.mac? })
        })?;
        found.extend(dumped);
    }
    Ok(found)
}
