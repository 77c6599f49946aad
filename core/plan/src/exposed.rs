//! The interface and the routing rules of an endpoint that only replies, which `trunkline expose` adds to a container.
//!
//! The container's own connections must not notice the interface, so its routes are in a separate table. Only the
//! replies that [its nftables table](crate::nft::exposed) has marked get the LAN's router. A VPN's kill switch
//! therefore holds even if the container flushes that table.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use model::{Endpoint, Network, PublishedPorts, RouteSettings};

use crate::endpoint::{self, default_route};
use crate::replies::{self, LAN_CLIENT_PRIORITY, LIMIT, NO_TABLE, Rule, Uplink};
use crate::{ADVERTISED_PREFIX_LEN, LinkNameSpec, LinkPlan, ObservedLink, Op, Route, Sysctl};

/// The start of the interface's name. Runtimes expect their own next `ethN` to be free.
pub const LINK_PREFIX: &str = "lan";

/// The priority of the rules that hide the LAN's IPv6 prefixes, which is the last one before the main table.
const HIDING_PRIORITY: u32 = 32_765;

/// The IP protocol number of ICMPv6.
const ICMPV6: u8 = 58;

/// Adapts the plan of an ordinary endpoint. Addresses without a prefix add no route, and programs that trust the
/// subnets of their interfaces do not start to trust the LAN.
pub(crate) fn link(ordinary: LinkPlan) -> LinkPlan {
    let mut plan = ordinary;
    plan.link.name = LinkNameSpec::Numbered(LINK_PREFIX.into());
    plan.addresses = plan.addresses.iter().map(|address| address.addr().into()).collect();
    plan.routes.clear();

    plan.sysctls.retain(|sysctl| !sysctl.key.starts_with("accept_ra_rt_info"));
    plan.sysctls.extend([
        Sysctl::ipv6("accept_ra_defrtr", "0"),
        Sysctl::ipv6("use_tempaddr", "0"),
        // The LAN must not learn the addresses of the container's other interfaces.
        Sysctl::ipv4("arp_ignore", "1"),
        Sysctl::ipv4("arp_announce", "2"),
        // Loose mode overrides a strict setting for `all`, under which clients would be expected on the bridge.
        Sysctl::ipv4("rp_filter", "2"),
    ]);
    plan
}

/// Returns the packet mark of the replies through the interface `index`.
pub(crate) fn mark(index: u32) -> u32 {
    replies::MARK.saturating_add(index)
}

/// Returns whether `rule` is one of those that [`delta`] maintains.
pub(crate) fn owns(rule: &Rule) -> bool {
    !rule.is_foreign && (rule.priority < LAN_CLIENT_PRIORITY || rule.priority == HIDING_PRIORITY)
}

/// The interface of an exposed endpoint. Containers that share a namespace each have their own.
#[derive(Debug, Clone)]
pub struct ExposedLink<'a> {
    link: &'a ObservedLink,
    /// The assigned addresses, with the prefix lengths of their subnets.
    addresses: Vec<IpNet>,
    /// The routes that the network offers.
    offered: Vec<Route>,
    /// The container's side of the published ports.
    ports: Vec<RangeInclusive<u16>>,
}

impl<'a> ExposedLink<'a> {
    /// Describes the `link` of `endpoint`.
    pub fn new(network: &Network, endpoint: &Endpoint, link: &'a ObservedLink) -> Self {
        Self {
            link,
            addresses: endpoint.ep_iface.addresses().collect(),
            offered: endpoint::offered_routes(network, endpoint),
            ports: endpoint.published.iter().map(PublishedPorts::endpoint_ports).collect(),
        }
    }

    fn table(&self) -> u32 {
        replies::table_of(self.link)
    }

    fn ipv6_addresses(&self) -> impl Iterator<Item = IpNet> {
        let all = self.link.addresses.iter().chain(&self.link.advertised.addresses);
        all.filter(|address| replies::is_routable(address, true)).take(LIMIT).map(|address| address.addr().into())
    }

    /// Returns the contents of its table. Over IPv6, it serves only its own link, so it needs no router.
    fn routes(&self) -> Vec<Route> {
        let mut routes: Vec<Route> = self.addresses.iter().map(|address| Route::new(address.trunc(), None)).collect();
        routes.extend(self.offered.iter().cloned());
        routes.retain(|route| route.destination.addr().is_ipv4());
        if self.ipv6_addresses().next().is_some() {
            routes.push(Route::new(default_route(true), None));
        }
        routes
    }

    fn ipv4_rules(&self, observed: &[Rule]) -> Vec<Rule> {
        let mut rules = Vec::new();
        let priority = first_priority(observed, false);
        for address in self.addresses.iter().filter(|address| address.addr().is_ipv4()) {
            let marked = Rule::new(priority, default_route(false), self.table());
            rules.push(Rule { mark: Some(mark(self.link.info.index)), ..marked });
            // A packet needs a route before it can be marked, and a kill switch may have left none.
            let own = Rule::new(priority, address.addr().into(), self.table());
            rules.push(Rule { to: Some(address.trunc()), mark: Some(0), ..own });
        }
        rules
    }

    /// A source address alone would also match the container's own connections. If they have no route, the kernel
    /// picks any address and looks again (`ip6_dst_lookup_tail` in net/ipv6/ip6_output.c). It does the same for the
    /// reply of a UDP server that is bound to all addresses, so those rules match the whole prefix.
    fn ipv6_rules(&self, observed: &[Rule]) -> Vec<Rule> {
        let mut rules = Vec::new();
        for address in self.ipv6_addresses() {
            let own = Rule::new(first_priority(observed, true), address, self.table());
            rules.push(Rule { protocol: Some(ICMPV6), ..own });

            let from = IpNet::new(address.addr(), ADVERTISED_PREFIX_LEN).unwrap_or(address).trunc();
            for ports in &self.ports {
                // The kernel rejects port 65535 (`fib_rule_port_range_valid`).
                let source_ports = Some([*ports.start(), *ports.end()].map(|port| port.min(u16::MAX - 1)));
                rules.push(Rule { from, source_ports, ..own });
            }
        }
        rules
    }

    /// Returns the rules that lead the LAN's IPv6 prefixes to `table` instead of this interface. SLAAC always adds
    /// them to the main table (`addrconf_prefix_rcv` in net/ipv6/addrconf.c).
    fn hiding_rules(&self, table: u32) -> Vec<Rule> {
        let all = default_route(true);
        let advertised = self.link.advertised.routes.iter().map(|route| route.destination);

        let mut rules = Vec::new();
        for prefix in advertised.filter(|to| replies::is_routable(to, true) && to.prefix_len() < 128).take(LIMIT) {
            rules.push(Rule { to: Some(prefix), ..Rule::new(HIDING_PRIORITY, all, table) });
        }
        rules
    }
}

/// Returns the priority just ahead of the container's own rules, which would send replies into a VPN.
///
/// No fixed value works. wg-quick names no priority, so the kernel puts its rules ahead of all that exist.
fn first_priority(observed: &[Rule], ipv6: bool) -> u32 {
    let foreign = observed.iter().filter(|rule| rule.is_foreign && rule.from.addr().is_ipv6() == ipv6);
    let first = foreign.map(|rule| rule.priority).fold(LAN_CLIENT_PRIORITY, u32::min);
    // After a second rule with priority 0, the kernel would append new rules instead.
    first.saturating_sub(1).max(1)
}

/// Returns the operations that give a sandbox the rules for its `exposed` interfaces, and remove the obsolete ones.
/// `uplinks` are its other interfaces.
pub fn delta(exposed: &[ExposedLink<'_>], uplinks: &[Uplink<'_>], observed: &[Rule]) -> Vec<Op> {
    let mut ops = Vec::new();
    let mut desired = BTreeSet::new();
    for own in exposed {
        ops.extend(own.routes().into_iter().map(|route| put_in_table(own.link, &route)));
        desired.extend(own.ipv4_rules(observed));
        desired.extend(own.ipv6_rules(observed));

        // Without an IPv6 default route, programs must still find the LAN unreachable, so that they prefer IPv4.
        let mut table = NO_TABLE;
        if let Some((link, route)) = ipv6_default_route(uplinks) {
            ops.push(put_in_table(link, route));
            table = replies::table_of(link);
        }
        desired.extend(own.hiding_rules(table));
    }

    ops.extend(desired.iter().filter(|rule| !observed.contains(rule)).copied().map(Op::AddRule));
    ops.extend(observed.iter().filter(|rule| owns(rule) && !desired.contains(rule)).copied().map(Op::DelRule));
    ops
}

fn ipv6_default_route<'a>(uplinks: &'a [Uplink<'_>]) -> Option<(&'a ObservedLink, &'a Route)> {
    for uplink in uplinks {
        if let Some(route) = uplink.routes().find(|route| route.destination == default_route(true)) {
            return Some((uplink.link, route));
        }
    }
    None
}

fn put_in_table(link: &ObservedLink, route: &Route) -> Op {
    let settings = RouteSettings { table: Some(replies::table_of(link)), ..route.settings };
    Op::PutRoute(link.info.index, Route { settings, ..Route::new(route.destination, route.via) })
}
