//! Looks up routes, routing rules, neighbors and forwarding entries in the calling thread's namespace.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use explain::Protocol;
use explain::observation::{Entry, Flow, Route};
use kernel::inspect::{self, Neighbor, Packet};
use model::MacAddr;

use crate::path::decode;

fn packet(flow: &Flow, input: Option<u32>) -> Packet {
    let destination = flow.destination.ip();
    Packet {
        source: flow.source,
        destination,
        protocol: decode::protocol_number(flow.protocol, destination.is_ipv6()),
        ports: (flow.protocol != Protocol::Icmp).then_some((flow.mark, flow.destination.port())),
        input,
    }
}

/// Asks the kernel how it would route a packet, so that policy rules and all tables count.
pub(crate) fn route(flow: &Flow, input: Option<u32>) -> io::Result<Route> {
    match inspect::route(&packet(flow, input)) {
        Ok(None) => Ok(Route::Missing),
        Ok(Some(route)) if route.is_local => Ok(Route::Local),
        // Routes select the interface for 255.255.255.255, as for a multicast group.
        Ok(Some(route)) if route.is_broadcast && flow.destination.ip() != Ipv4Addr::BROADCAST => {
            Ok(Route::Rejected("broadcast".into()))
        }
        Ok(Some(inspect::Route { link, gateway, source, table, .. })) => {
            Ok(Route::Via { link, gateway, source, table })
        }
        Err(error) => match error.raw_os_error() {
            Some(libc::ENETUNREACH) => Ok(Route::Missing),
            Some(libc::EHOSTUNREACH) => Ok(Route::Rejected("unreachable".into())),
            Some(libc::EACCES) => Ok(Route::Rejected("prohibit".into())),
            Some(libc::EINVAL) => Ok(Route::Rejected("blackhole".into())),
            _ => Err(error),
        },
    }
}

/// Deletes the cached path MTU for the flow's destination.
pub(crate) fn forget_ipv6_path_mtu(flow: &Flow) -> io::Result<()> {
    let Route::Via { table, .. } = route(flow, None)? else { return Ok(()) };
    inspect::forget_path_mtu(flow.destination.ip(), table)
}

/// Returns the priority of the first rule that sends `flow` to `table`, because a route lookup reports only the table.
/// Without a table, returns that of the rule that rejects the flow, or else of the first that uses a table of its own.
pub(crate) fn rule(flow: &Flow, table: Option<u32>) -> io::Result<Option<u32>> {
    let rules = inspect::rules(&packet(flow, None))?;
    let mut found = rules.iter().find(|rule| rule.table == table);
    if found.is_none() && table.is_none() {
        found = rules.iter().find(|rule| !rule.table.is_some_and(is_builtin));
    }
    Ok(found.map(|rule| rule.priority))
}

fn is_builtin(table: u32) -> bool {
    u8::try_from(table).is_ok_and(|table| table >= libc::RT_TABLE_DEFAULT)
}

pub(crate) fn neighbors(address: IpAddr) -> io::Result<Vec<Entry>> {
    Ok(inspect::neighbors(address)?.into_iter().map(entry).collect())
}

pub(crate) fn neighbors_on(link: u32) -> io::Result<Vec<Entry>> {
    Ok(inspect::neighbors_on(link)?.into_iter().take(super::MAX_ITEMS).map(entry).collect())
}

pub(crate) fn fdb(mac: MacAddr) -> io::Result<Vec<Entry>> {
    Ok(inspect::fdb(mac)?.into_iter().map(entry).collect())
}

fn entry(Neighbor { link, address, mac, permanent, of_bridge }: Neighbor) -> Entry {
    Entry { link, address, mac, permanent, of_bridge }
}
