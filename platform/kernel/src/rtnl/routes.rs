//! Builds and parses rtnetlink route messages.

use std::net::IpAddr;

use ipnet::IpNet;
pub(crate) use libc::RTM_NEWROUTE;
use model::{NamespaceRoute, RouteSettings, RouteTarget};
use netlink_packet_core::Parseable;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteNextHopAttribute, RouteProtocol,
    RouteScope, RouteType, RouteVia,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use plan::Route;
use plan::routed::TableRoute;

use super::socket::{NetlinkError, Socket};

/// A route reported by the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObservedRoute {
    /// The index of the outgoing link.
    pub(crate) link: u32,
    pub(crate) route: Route,
    /// Whether the route was derived from an address (protocol `kernel`) or a router advertisement (`ra`).
    pub(crate) automatic: bool,
}

/// Builds a request to dump the main table for both families. It uses AF_UNSPEC, because an AF_INET dump fails with
/// ENOENT if the namespace's main table was never written.
pub(crate) fn get_all() -> RouteNetlinkMessage {
    let mut message = RouteMessage::default();
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    RouteNetlinkMessage::GetRoute(message)
}

/// Builds a route lookup request, like `ip route get`.
pub(crate) fn get(destination: IpAddr) -> RouteNetlinkMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = if destination.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.header.destination_prefix_length = if destination.is_ipv4() { 32 } else { 128 };
    message.attributes.push(RouteAttribute::Destination(destination.into()));
    RouteNetlinkMessage::GetRoute(message)
}

/// The result of a route lookup with [`get`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RouteLookup {
    pub(crate) link: u32,
    pub(crate) via: Option<IpAddr>,
    pub(crate) source: Option<IpAddr>,
    pub(crate) mtu: Option<u32>,
    pub(crate) is_local: bool,
}

pub(super) fn parse(kind: u16, payload: &[u8]) -> Option<RouteMessage> {
    if kind != RTM_NEWROUTE {
        return None;
    }
    RouteMessage::parse(payload).ok()
}

/// Parses the response to [`get`]. Returns `None` unless the route is unicast or local.
pub(crate) fn read_lookup(kind: u16, payload: &[u8]) -> Option<RouteLookup> {
    let message = parse(kind, payload)?;
    let is_local = match message.header.kind {
        RouteType::Local => true,
        RouteType::Unicast => false,
        _ => return None,
    };

    let (link, via) = next_hop(&message.attributes)?;
    let source = message.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::PrefSource(source) => ip(source),
        _ => None,
    });
    let metrics = message.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Metrics(metrics) => Some(metrics.as_slice()),
        _ => None,
    });
    let mtu = metrics.unwrap_or_default().iter().find_map(|metric| match metric {
        RouteMetric::Mtu(mtu) if *mtu != 0 => Some(*mtu),
        _ => None,
    });
    Some(RouteLookup { link, via, source, mtu, is_local })
}

/// Parses the response to [`get`] and returns whether the destination is local.
pub(crate) fn read_is_local(kind: u16, payload: &[u8]) -> Option<bool> {
    let message = parse(kind, payload)?;
    Some(message.header.kind == RouteType::Local)
}

pub(super) fn message(index: u32, route: &Route) -> RouteMessage {
    let mut message = RouteMessage::default();
    let header = &mut message.header;
    header.address_family = if route.destination.addr().is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    header.destination_prefix_length = route.destination.prefix_len();
    header.table = RouteHeader::RT_TABLE_MAIN;
    header.protocol = RouteProtocol::Static;
    header.kind = RouteType::Unicast;
    // An IPv4 route without a gateway needs link scope, because gateways are resolved only through routes of narrower
    // scope (fib_semantics.c). IPv6 routes have no scope.
    let is_on_link = route.destination.addr().is_ipv4() && route.via.is_none();
    header.scope = if is_on_link { RouteScope::Link } else { RouteScope::Universe };

    let attributes = &mut message.attributes;
    if route.destination.prefix_len() > 0 {
        attributes.push(RouteAttribute::Destination(route.destination.network().into()));
    }
    match (route.destination, route.via) {
        (_, None) => {}
        // An IPv4 route with an IPv6 next hop (RFC 5549).
        (IpNet::V4(_), Some(IpAddr::V6(via))) => attributes.push(RouteAttribute::Via(RouteVia::Inet6(via))),
        (_, Some(via)) => attributes.push(RouteAttribute::Gateway(via.into())),
    }
    attributes.push(RouteAttribute::Oif(index));
    if let Some(source) = route.source {
        attributes.push(RouteAttribute::PrefSource(source.into()));
    }
    if let Some(metric) = route.metric {
        attributes.push(RouteAttribute::Priority(metric));
    }

    let RouteSettings { table, mtu, advmss } = route.settings;
    // RTA_TABLE overrides the 8-bit table ID in the header.
    if let Some(table) = table {
        attributes.push(RouteAttribute::Table(table));
    }

    let mut limits = Vec::new();
    if let Some(mtu) = mtu {
        limits.push(RouteMetric::Mtu(mtu.into()));
    }
    if let Some(advmss) = advmss {
        limits.push(RouteMetric::AdvMss(advmss.into()));
    }
    if !limits.is_empty() {
        attributes.push(RouteAttribute::Metrics(limits));
    }
    message
}

/// Builds an RTM_NEWROUTE request for a route through the link with `index`.
pub fn add(index: u32, route: &Route) -> RouteNetlinkMessage {
    RouteNetlinkMessage::NewRoute(message(index, route))
}

/// Builds an RTM_DELROUTE request.
pub(crate) fn delete(index: u32, route: &Route) -> RouteNetlinkMessage {
    let mut message = message(index, route);
    // RT_SCOPE_NOWHERE matches any scope (fib_trie.c, fib_table_delete), protocol 0 any protocol.
    message.header.scope = RouteScope::Nowhere;
    message.header.protocol = RouteProtocol::Unspec;
    RouteNetlinkMessage::DelRoute(message)
}

/// Builds an RTM_NEWROUTE request for a route without an outgoing link.
pub(crate) fn add_unbound(route: &NamespaceRoute) -> RouteNetlinkMessage {
    RouteNetlinkMessage::NewRoute(unbound_message(route))
}

/// Builds an RTM_DELROUTE request for a route that [`add_unbound`] created.
pub(crate) fn delete_unbound(route: &NamespaceRoute) -> RouteNetlinkMessage {
    RouteNetlinkMessage::DelRoute(unbound_message(route))
}

fn unbound_message(route: &NamespaceRoute) -> RouteMessage {
    let (kind, via) = match route.target {
        RouteTarget::Via(gateway) => (RouteType::Unicast, Some(gateway)),
        RouteTarget::Blackhole => (RouteType::BlackHole, None),
        RouteTarget::Unreachable => (RouteType::Unreachable, None),
        RouteTarget::Prohibit => (RouteType::Prohibit, None),
    };

    let mut message = message(0, &Route { metric: Some(route.metric), ..Route::new(route.destination, via) });
    message.header.kind = kind;
    message.header.scope = RouteScope::Universe;
    message.attributes.retain(|attribute| !matches!(attribute, RouteAttribute::Oif(_)));
    message
}

/// Parses an RTM_NEWROUTE message into one route per next hop. Returns `None` unless it is a unicast route in the main
/// table.
pub(crate) fn read(kind: u16, payload: &[u8]) -> Option<Vec<ObservedRoute>> {
    let message = parse(kind, payload)?;
    if message.header.table == RouteHeader::RT_TABLE_MAIN { next_hops(&message) } else { None }
}

/// Lists the next hops of the unicast routes in all tables.
pub(super) fn dump_all_tables(socket: &mut Socket) -> Result<Vec<TableRoute>, NetlinkError> {
    let request = RouteNetlinkMessage::GetRoute(RouteMessage::default());
    let dumped = socket.dump(request, |kind, payload| next_hops(&parse(kind, payload)?))?;

    let mut routes = Vec::new();
    for ObservedRoute { link, route, .. } in dumped.into_iter().flatten() {
        routes.push(TableRoute { destination: route.destination, link, via: route.via });
    }
    Ok(routes)
}

fn next_hops(message: &RouteMessage) -> Option<Vec<ObservedRoute>> {
    let header = &message.header;
    if header.kind != RouteType::Unicast {
        return None;
    }
    let any: IpAddr = match header.address_family {
        AddressFamily::Inet => [0; 4].into(),
        AddressFamily::Inet6 => [0; 16].into(),
        _ => return None,
    };

    let mut destination = any;
    let mut source = None;
    let mut metric = None;
    let mut hops = &[][..];
    let mut settings = RouteSettings::default();
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Metrics(limits) => settings = read_limits(limits),
            RouteAttribute::Destination(to) => destination = ip(to)?,
            RouteAttribute::PrefSource(from) => source = ip(from),
            // Report the kernel's default metric as unset.
            RouteAttribute::Priority(priority) => metric = (*priority != default_metric(any)).then_some(*priority),
            RouteAttribute::MultiPath(several) => hops = several,
            _ => {}
        }
    }

    let destination = IpNet::new(destination, header.destination_prefix_length).ok()?;
    let automatic = matches!(header.protocol, RouteProtocol::Kernel | RouteProtocol::Ra);
    let observed =
        |link, via| ObservedRoute { link, route: Route { destination, via, source, metric, settings }, automatic };

    let mut routes = Vec::new();
    if let Some((link, via)) = next_hop(&message.attributes) {
        routes.push(observed(link, via));
    }
    for hop in hops {
        routes.push(observed(hop.interface_index, hop_gateway(&hop.attributes)));
    }
    Some(routes)
}

fn read_limits(limits: &[RouteMetric]) -> RouteSettings {
    let mut settings = RouteSettings::default();
    for limit in limits {
        match limit {
            RouteMetric::Mtu(mtu) => settings.mtu = u16::try_from(*mtu).ok(),
            RouteMetric::AdvMss(size) => settings.advmss = u16::try_from(*size).ok(),
            _ => {}
        }
    }
    settings
}

/// Returns the metric that the kernel assigns by default (net/ipv6/route.c, IP6_RT_PRIO_USER).
fn default_metric(family: IpAddr) -> u32 {
    if family.is_ipv6() { 1024 } else { 0 }
}

pub(super) fn next_hop(attributes: &[RouteAttribute]) -> Option<(u32, Option<IpAddr>)> {
    let link = attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    })?;
    Some((link, gateway(attributes)))
}

fn gateway(attributes: &[RouteAttribute]) -> Option<IpAddr> {
    attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(via) => ip(via),
        RouteAttribute::Via(via) => via_ip(via),
        _ => None,
    })
}

fn hop_gateway(attributes: &[RouteNextHopAttribute]) -> Option<IpAddr> {
    attributes.iter().find_map(|attribute| match attribute {
        RouteNextHopAttribute::Gateway(via) => ip(via),
        RouteNextHopAttribute::Via(via) => via_ip(via),
        _ => None,
    })
}

fn via_ip(via: &RouteVia) -> Option<IpAddr> {
    match via {
        RouteVia::Inet(ip) => Some((*ip).into()),
        RouteVia::Inet6(ip) => Some((*ip).into()),
        _ => None,
    }
}

pub(super) fn ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(ip) => Some((*ip).into()),
        RouteAddress::Inet6(ip) => Some((*ip).into()),
        _ => None,
    }
}
