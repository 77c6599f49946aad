//! Multicast routes, and broadcast and multicast on overlays (`-o multicast`). See `design/overlays.md`.
//!
//! The sending host makes one unicast copy for each receiving host. The VXLAN device takes the receivers of a group
//! from its multicast database (MDB), and those of all other frames from the all-zero entries of its FDB.
//!
//! IGMP and MLD reports cross the overlay like other frames. Each daemon reads them and programs its own MDB, so the
//! overlay behaves like one snooping switch (RFC 4541). A membership expires after three unanswered queries instead of
//! after a time, so a stopped daemon loses none. A new member does not wait for the daemon either, because
//! `nft/multicast.nft` floods its group until the MDB has been updated.
//!
//! Every doubt ends in flooding: a daemon that has just started, a report from an unknown endpoint, too many groups, or
//! a kernel before Linux 6.4, which has no MDB for VXLAN. A container can thus make its network flood, but cannot stop
//! another container's traffic.

mod members;
mod snooper;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::{Endpoint, Network, RouteSettings};
pub use snooper::{Audience, QUERY_INTERVAL, Snooper};

use crate::object::Route;
use crate::peer_table::Peer;
use crate::{endpoint, overlay};

/// RT_TABLE_LOCAL. The kernel looks there first, and puts a route to ff00::/8 there for every IPv6 interface.
pub const LOCAL_TABLE: u32 = 255;

const IPV4_GROUPS: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 4));
const IPV6_GROUPS: IpNet = IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 8));

/// The IPv4 destinations that say nothing about the network for which they are meant.
const IPV4_EVERYONE: [IpNet; 2] = [IPV4_GROUPS, IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::BROADCAST, 32))];

/// The lowest metric of the [`lan_routes`]. Overlays, and routes that the container adds itself, take precedence.
const LAN_METRIC: u32 = 10_000;

/// The groups that stand for all groups without an entry of their own.
pub const OTHER_GROUPS: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];

/// An entry of an overlay's VXLAN device that sends a copy of some frames to one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The group of an MDB entry, which can be one of [`OTHER_GROUPS`]. `None` is an all-zero FDB entry.
    pub group: Option<IpAddr>,
    /// The host's underlay address. The unspecified address discards the copy.
    pub vtep: IpAddr,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.group {
            Some(group) => write!(f, "MDB entry for group {group} (host {})", self.vtep),
            None => write!(f, "flood entry (host {})", self.vtep),
        }
    }
}

/// A change to the [`Entry`]s of a VXLAN device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryOp {
    /// Adds the entry. Succeeds if it exists.
    Add(Entry),
    /// Removes the entry. Succeeds if it does not exist.
    Delete(Entry),
}

/// Returns the operations that turn `observed` into `desired`. Additions come first, so that no member loses packets.
pub fn delta(desired: &BTreeSet<Entry>, observed: &BTreeSet<Entry>) -> Vec<EntryOp> {
    let missing = desired.difference(observed).copied().map(EntryOp::Add);
    missing.chain(observed.difference(desired).copied().map(EntryOp::Delete)).collect()
}

/// Returns whether `group` goes to all hosts, whether or not they have members.
///
/// Many protocols use link-local groups without joining them (RFC 4541 section 2.1.2), and they must work even when no
/// daemon has ever seen a report.
pub fn is_flooded(group: IpAddr) -> bool {
    match group {
        IpAddr::V4(group) => matches!(group.octets(), [224, 0, 0, _]),
        IpAddr::V6(group) => group.segments()[0] & 0xf <= 2,
    }
}

/// Gives a remote IPv6 endpoint its link-local address, if `network` has multicast. Protocols such as mDNS send from
/// that address and expect unicast replies.
pub fn with_link_local(network: &Network, mut peer: Peer) -> Peer {
    let address = overlay::link_local(peer.mac);
    if network.settings.multicast && peer.addresses.iter().any(IpAddr::is_ipv6) && !peer.addresses.contains(&address) {
        peer.addresses.push(address);
    }
    peer
}

/// Returns whether the endpoints of `network` get [`routes`].
pub fn has_routes(network: &Network) -> bool {
    network.settings.multicast && network.settings.multicast_route
}

/// Returns the routes for sockets that select no interface, which would otherwise use the egress interface.
///
/// The endpoints of a sandbox get different metrics, so the next one takes over when the preferred one is removed.
pub fn routes(network: &Network, endpoint: &Endpoint) -> Vec<Route> {
    if !has_routes(network) {
        return Vec::new();
    }

    let mut routes = Vec::new();
    if endpoint.ep_iface.addr.is_some() {
        for destination in IPV4_EVERYONE {
            routes.push(endpoint::with_metric(Route::new(destination, None), endpoint));
        }
    }
    if endpoint.ep_iface.addrv6.is_some() && !endpoint.disables_ipv6() {
        routes.push(Route {
            // The kernel's own routes have the metric 256 (IP6_RT_PRIO_ADDRCONF).
            metric: Some(1 + endpoint.options.metric.unwrap_or(endpoint.route_priority) % 255),
            settings: RouteSettings { table: Some(LOCAL_TABLE), ..Default::default() },
            ..Route::new(IPV6_GROUPS, None)
        });
    }

    for requested in endpoint.routes.as_deref().unwrap_or_default() {
        if requested.settings.table.is_none() {
            routes.retain(|route| is_in_local_table(route) || route.destination != requested.destination);
        }
    }
    routes
}

/// Returns whether `route` is the IPv6 one of [`routes`], which container runtimes have no way to express.
pub fn is_in_local_table(route: &Route) -> bool {
    route.settings.table == Some(LOCAL_TABLE) && route.destination.addr().is_multicast()
}

/// Returns the routes that send IPv4 multicast and broadcasts, such as SSDP and Wake-on-LAN, to a LAN even if a bridge
/// network has the default route. `others` are the interface's other routes.
///
/// Among several LANs, the metric prefers the one with the best default route, and puts internal networks last.
pub fn lan_routes(network: &Network, endpoint: &Endpoint, others: &[Route]) -> Vec<Route> {
    let settings = &network.settings;
    let is_lan = !settings.driver.is_overlay() && !settings.driver.is_routed() && !network.has_own_dummy();
    let is_wanted = is_lan && settings.multicast_route && endpoint.ep_iface.addr.is_some();
    if !is_wanted {
        return Vec::new();
    }

    let rank = match find_in_main_table(others, Ipv4Net::default().into()) {
        Some(default) => default.metric.unwrap_or(0).min(LAN_METRIC - 1),
        None if settings.internal => 2 * LAN_METRIC,
        None => LAN_METRIC,
    };
    let unrouted = IPV4_EVERYONE.into_iter().filter(|destination| find_in_main_table(others, *destination).is_none());
    unrouted.map(|destination| Route { metric: Some(LAN_METRIC + rank), ..Route::new(destination, None) }).collect()
}

fn find_in_main_table(routes: &[Route], destination: IpNet) -> Option<&Route> {
    routes.iter().find(|route| route.destination == destination && route.settings.table.is_none())
}

/// Returns whether `route` is one of the [`lan_routes`].
pub fn is_lan_route(route: &Route) -> bool {
    IPV4_EVERYONE.contains(&route.destination) && route.metric >= Some(LAN_METRIC)
}
