//! The addresses and routes that the host needs in order to route for the containers of an ipvlan L3 or L3S network.
//!
//! These containers resolve no neighbors. The kernel looks up each of their packets in the host's routing tables
//! (`ipvlan_process_outbound` in drivers/net/ipvlan/ipvlan_core.c). For IPv4, it accepts only routes through the parent
//! interface, whereas IPv6 merely prefers them. Replies must arrive on the parent, so the router needs a next hop
//! there.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The metric of a suggested default route. It exceeds those of DHCP clients, so the host's own traffic does not move.
const METRIC: u32 = 5000;

/// One next hop of a unicast route in any of the host's tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRoute {
    /// The destination prefix.
    pub destination: IpNet,
    /// The index of the outgoing interface.
    pub link: u32,
    /// The router, unless the destination is on the link.
    pub via: Option<IpAddr>,
}

impl TableRoute {
    /// Returns whether this is a default route.
    pub fn is_default(&self) -> bool {
        self.destination.prefix_len() == 0
    }
}

/// The parent interface of a routed network, in one address family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uplink {
    /// The parent's name.
    pub name: String,
    /// The parent's index, or `None` if it has yet to be created.
    pub index: Option<u32>,
    /// Whether the family is IPv6.
    pub ipv6: bool,
    /// The host's addresses on the parent. Those of the other family are ignored.
    pub addresses: Vec<IpNet>,
    /// The host's routes through all interfaces. All tables count, because a rule can select one for the containers.
    pub routes: Vec<TableRoute>,
}

/// An address or a route that the host lacks on an [`Uplink`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lack {
    /// The words that follow "the host has", such as `no default route for IPv4 on eth0.30`.
    pub what: String,
    /// The shell command that adds it, with placeholders in capitals.
    pub command: String,
}

impl Uplink {
    /// Returns the host's address to which a router can send the containers' packets.
    pub fn address(&self) -> Option<IpAddr> {
        let usable = self.addresses.iter().filter(|own| !crate::is_link_local(own));
        usable.map(IpNet::addr).find(|own| own.is_ipv6() == self.ipv6)
    }

    /// Returns the router of the widest route through the parent.
    pub fn router(&self) -> Option<IpAddr> {
        let routed = self.own_routes().filter(|route| route.via.is_some());
        routed.min_by_key(|route| route.destination.prefix_len())?.via
    }

    /// Returns the most specific route to `destination` through the parent.
    pub fn route_to(&self, destination: IpAddr) -> Option<&TableRoute> {
        let matching = self.own_routes().filter(|route| route.destination.contains(&destination));
        matching.min_by_key(|route| std::cmp::Reverse(route.destination.prefix_len()))
    }

    /// Returns whether the host has a default route in this family, through any interface.
    pub fn host_has_default_route(&self) -> bool {
        self.family_routes().any(TableRoute::is_default)
    }

    /// Returns what keeps the containers from reaching any router. Routes to only some networks count as deliberate.
    pub fn lack(&self) -> Option<Lack> {
        if self.own_routes().any(|route| route.is_default() || route.via.is_some()) {
            return None;
        }
        self.describe_lack(self.host_has_default_route())
    }

    /// Returns what keeps the containers from exchanging packets with `peer`.
    pub fn lack_toward(&self, peer: IpAddr) -> Option<Lack> {
        if self.route_to(peer).is_some() {
            return None;
        }
        self.describe_lack(self.family_routes().any(|route| route.destination.contains(&peer)))
    }

    /// Returns the route that a router needs for `subnet`, such as `a route to 10.30.0.0/24 via 192.168.30.10`.
    pub fn return_route(&self, subnet: IpNet) -> String {
        let subnet = subnet.trunc();
        match self.address() {
            Some(address) => format!("a route to {subnet} via {address}"),
            None => format!("a route to {subnet} via the host's address on {}", self.name),
        }
    }

    fn describe_lack(&self, has_route_elsewhere: bool) -> Option<Lack> {
        let name = &self.name;
        let family = if self.ipv6 { "IPv6" } else { "IPv4" };
        let add_address = format!("ip address add ADDRESS/PREFIX dev {name}");
        // `ip route add` would fail if another parent already had a default route with this metric.
        let add_route = format!("ip route append default via ROUTER dev {name} metric {METRIC}");

        let has_route = self.ipv6 && has_route_elsewhere;
        let (what, command) = match (self.address(), has_route) {
            (Some(_), true) => return None,
            (Some(_), false) => (format!("no default route for {family}"), add_route),
            (None, true) => (format!("no {family} address"), add_address),
            (None, false) => {
                (format!("no {family} address and no default route"), format!("{add_address} && {add_route}"))
            }
        };
        Some(Lack { what: format!("{what} on {name}"), command })
    }

    fn family_routes(&self) -> impl Iterator<Item = &TableRoute> {
        self.routes.iter().filter(|route| route.destination.addr().is_ipv6() == self.ipv6)
    }

    fn own_routes(&self) -> impl Iterator<Item = &TableRoute> {
        self.family_routes().filter(|route| Some(route.link) == self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAN: u32 = 2;
    const PARENT: u32 = 3;

    fn route(destination: &str, link: u32, via: &str) -> TableRoute {
        TableRoute { destination: destination.parse().unwrap(), link, via: via.parse().ok() }
    }

    /// Returns a new VLAN on a host that has both default routes on its LAN.
    fn new_vlan(ipv6: bool) -> Uplink {
        Uplink {
            name: "eth0.30".into(),
            index: Some(PARENT),
            ipv6,
            addresses: vec!["fe80::10/64".parse().unwrap()],
            routes: vec![route("0.0.0.0/0", LAN, "192.168.1.1"), route("::/0", LAN, "fe80::1")],
        }
    }

    #[test]
    fn ipv4_needs_an_address_and_a_route_on_the_parent_itself() {
        let mut uplink = new_vlan(false);
        assert_eq!(uplink.lack().unwrap().what, "no IPv4 address and no default route on eth0.30");

        uplink.addresses.push("192.168.30.10/24".parse().unwrap());
        uplink.routes.push(route("192.168.30.0/24", PARENT, ""));
        assert_eq!(uplink.lack().unwrap().what, "no default route for IPv4 on eth0.30");
        assert_eq!(uplink.lack_toward([192, 168, 30, 7].into()), None);

        uplink.routes.push(route("0.0.0.0/0", PARENT, "192.168.30.1"));
        assert_eq!(uplink.lack(), None);
        assert_eq!(uplink.router(), Some([192, 168, 30, 1].into()));
        assert_eq!(uplink.route_to([192, 168, 30, 7].into()).unwrap().via, None);
    }

    #[test]
    fn ipv6_can_leave_through_another_interface() {
        let mut uplink = new_vlan(true);
        assert_eq!(uplink.lack().unwrap().what, "no IPv6 address on eth0.30");

        uplink.addresses.push("fd00:30::10/64".parse().unwrap());
        assert_eq!(uplink.lack(), None);
    }

    #[test]
    fn route_to_some_networks_is_lacking_only_for_the_others() {
        let mut uplink = new_vlan(false);
        uplink.routes.push(route("10.0.0.0/8", PARENT, "192.168.30.1"));
        assert_eq!(uplink.lack(), None);
        assert_eq!(uplink.lack_toward([10, 1, 1, 1].into()), None);
        assert!(uplink.lack_toward([203, 0, 113, 10].into()).is_some());
    }
}
