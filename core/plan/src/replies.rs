//! Routing rules that make a container on a LAN and another network reply through the interface that was addressed.
//!
//! One routing table cannot do that. The reply to a client behind the router follows the default route, which a bridge
//! may have. The reply to a LAN client of a published port follows the LAN's subnet route, and misses the host's NAT.
//!
//! Each interface therefore gets a table with only its default route, and rules select it by source address. They
//! overrule the main table as little as possible, because the container may add routes to it, such as a VPN's. The
//! kernel also applies the rules in its reverse path check (`fib_validate_source` in net/ipv4/fib_frontend.c).
//!
//! No rule can tell a tunnel's default route, or a deleted one, from that of a runtime's bridge. Only the replies that
//! [an nftables table](crate::nft::replies) has marked therefore get an interface's default route, and the container's
//! own connections never do.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::ops::Range;

use ipnet::IpNet;
use model::RouteSettings;

use crate::object::{Op, Route, Sysctl};
use crate::observed::{ObservedLink, is_link_local};
use crate::{exposed, host_gateway};

/// The ID of the main routing table (`RT_TABLE_MAIN`).
pub const MAIN_TABLE: u32 = 254;
/// An interface's table has this ID plus the interface's index.
const FIRST_TABLE: u32 = 74_000;

/// The priorities are just ahead of the main table's 32766, so that the container's own rules come first.
pub(crate) const LAN_CLIENT_PRIORITY: u32 = 32_760;
const MAIN_TABLE_PRIORITY: u32 = 32_761;
const OWN_TABLE_PRIORITY: u32 = 32_762;
/// The priority of the kernel's rule for the main table.
pub const KERNEL_PRIORITY: u32 = 32_766;
/// Another program's rule with one of these priorities would be overruled. wg-quick gets them if it runs first.
const OVERRULED_PRIORITIES: Range<u32> = LAN_CLIENT_PRIORITY..KERNEL_PRIORITY;

/// The most interfaces, addresses of an interface, or LAN prefixes to plan for. A container or a router can add any
/// number of them.
pub const LIMIT: usize = 8;

/// The packet mark of a reply. It avoids the bits of Tailscale (0xff0000) and of wg-quick's table numbers.
pub const MARK: u32 = 0x7400_0000;

/// The packets to which a [`Rule`] applies, by the interface on which they arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum Origin {
    /// The namespace itself sends them.
    Local,
    /// They come from the namespace of the [`exposed`] addresses.
    Exposed,
    /// All packets.
    Any,
}

impl Origin {
    /// Returns the name of the interface to match.
    pub fn interface(self) -> Option<&'static str> {
        match self {
            Self::Local => Some("lo"),
            Self::Exposed => Some(exposed::HOST_LINK),
            Self::Any => None,
        }
    }
}

/// A routing rule (ip-rule(8)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct Rule {
    /// The position among the rules. Lower values come first.
    pub priority: u32,
    /// The source addresses to match.
    pub from: IpNet,
    /// The destinations to match, or `None` for all.
    pub to: Option<IpNet>,
    /// The ID of the table in which to look for a route.
    pub table: u32,
    /// Whether to ignore a default route (`suppress_prefixlength 0`).
    pub ignores_default: bool,
    /// The group of the interfaces whose routes to ignore (`suppress_ifgroup`).
    pub ignored_group: Option<u32>,
    /// The packet mark to match, or `None` for all.
    pub mark: Option<u32>,
    /// The incoming interface to match.
    pub origin: Origin,
    /// Whether this is another program's rule ahead of the main table. Only its priority and family are known.
    pub is_foreign: bool,
}

impl Rule {
    /// Creates a rule that sends the namespace's own packets from `from` to `table`.
    pub fn new(priority: u32, from: IpNet, table: u32) -> Self {
        Self {
            priority,
            from,
            to: None,
            table,
            ignores_default: false,
            ignored_group: None,
            mark: None,
            origin: Origin::Local,
            is_foreign: false,
        }
    }
}

/// Formats the arguments of `ip rule add`.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "priority {} from {}", self.priority, self.from)?;
        if let Some(to) = self.to {
            write!(f, " to {to}")?;
        }
        if let Some(mark) = self.mark {
            write!(f, " fwmark {mark:#x}")?;
        }
        if let Some(name) = self.origin.interface() {
            write!(f, " iif {name}")?;
        }
        write!(f, " lookup {}", self.table)?;
        if self.ignores_default {
            f.write_str(" suppress_prefixlength 0")?;
        }
        if let Some(group) = self.ignored_group {
            write!(f, " suppress_ifgroup {group}")?;
        }
        Ok(())
    }
}

/// A sandbox's interface on one of its networks.
#[derive(Debug, Clone)]
pub struct Uplink<'a> {
    /// The interface.
    pub link: &'a ObservedLink,
    /// Whether it belongs to a macvlan or ipvlan endpoint.
    pub is_lan: bool,
    /// The default routes that its network offers. They apply if the main table has none through the interface.
    pub offered: Vec<Route>,
    /// The addresses of Docker's [`host_gateway`] that it leads to.
    pub host_gateways: Vec<IpAddr>,
}

impl Uplink<'_> {
    fn routes(&self) -> impl Iterator<Item = &Route> {
        self.link.routes.iter().chain(&self.link.advertised.routes)
    }

    fn default_route(&self, ipv6: bool) -> Option<&Route> {
        let mut all = self.routes().chain(&self.offered);
        all.find(|route| route.destination.prefix_len() == 0 && route.destination.addr().is_ipv6() == ipv6)
    }

    fn addresses(&self, ipv6: bool) -> impl Iterator<Item = IpAddr> {
        let all = self.link.addresses.iter().chain(&self.link.advertised.addresses);
        all.filter(move |address| is_routable(address, ipv6)).take(LIMIT).map(IpNet::addr)
    }

    /// Returns its addresses. Whole prefixes stand for SLAAC addresses, because temporary ones come and go.
    fn sources(&self, ipv6: bool) -> BTreeSet<IpNet> {
        let configured = self.link.addresses.iter().map(|address| IpNet::from(address.addr()));
        let all = configured.chain(self.link.advertised.addresses.iter().map(IpNet::trunc));
        all.filter(|source| is_routable(source, ipv6)).take(LIMIT).collect()
    }

    /// Returns the prefixes that the main table routes through it, except the default route.
    fn prefixes(&self, ipv6: bool) -> impl Iterator<Item = IpNet> {
        let connected = self.link.addresses.iter().map(IpNet::trunc);
        let all = connected.chain(self.routes().map(|route| route.destination));
        all.filter(move |prefix| prefix.prefix_len() > 0 && is_routable(prefix, ipv6))
    }
}

/// Returns the ID of the routing table for the replies through `link`.
pub(crate) fn table_of(link: &ObservedLink) -> u32 {
    FIRST_TABLE.saturating_add(link.info.index)
}

fn is_routable(prefix: &IpNet, ipv6: bool) -> bool {
    let is_local = match prefix {
        IpNet::V4(prefix) => prefix.addr().is_link_local() || prefix.addr().is_broadcast(),
        IpNet::V6(_) => is_link_local(prefix),
    };
    prefix.addr().is_ipv6() == ipv6 && !is_local && !prefix.addr().is_multicast()
}

/// Returns the operations that give a sandbox the rules for its `uplinks`, and remove the rest of the `observed` rules.
///
/// A table is written whenever a rule uses it, because only the main table is observed. It disappears with its link.
pub fn delta(uplinks: &[Uplink<'_>], observed: &[Rule]) -> Vec<Op> {
    let mut ops = Vec::new();
    let mut desired = BTreeSet::new();
    let has_one_lan = uplinks.iter().filter(|uplink| uplink.is_lan).count() == 1;
    for uplink in uplinks {
        for ipv6 in [false, true] {
            let mut foreign = observed.iter().filter(|rule| rule.is_foreign && rule.from.addr().is_ipv6() == ipv6);
            if foreign.any(|rule| OVERRULED_PRIORITIES.contains(&rule.priority)) {
                continue;
            }

            for &address in uplink.host_gateways.iter().filter(|address| address.is_ipv6() == ipv6) {
                let own = host_gateway::rules(address, has_one_lan.then_some(uplink.link.info.group));
                // Only the first interface gets the route.
                if uplink.addresses(ipv6).next().is_none() || desired.contains(&own[0]) {
                    continue;
                }
                ops.push(Op::PutRoute(uplink.link.info.index, host_gateway::route(address)));
                desired.extend(own);
                if uplinks.len() > 1 {
                    desired.extend(uplink.sources(ipv6).into_iter().map(|it| host_gateway::source_rule(it, address)));
                }
            }

            let Some(default) = uplink.default_route(ipv6) else { continue };
            let index = uplink.link.info.index;
            let table = table_of(uplink.link);
            let own = rules(uplink, uplinks, table, ipv6);
            if !own.is_empty() {
                let settings = RouteSettings { table: Some(table), ..default.settings };
                ops.push(Op::PutRoute(index, Route { settings, ..Route::new(default.destination, default.via) }));
                desired.extend(own);
            }
        }
    }

    // In this order, an interface's table never applies without the rules that limit it.
    ops.extend(desired.iter().filter(|rule| !observed.contains(rule)).copied().map(Op::AddRule));
    let obsolete = observed.iter().rev().filter(|rule| !rule.is_foreign && !desired.contains(rule));
    ops.extend(obsolete.copied().map(Op::DelRule));

    if desired.iter().any(|rule| rule.mark.is_some() && rule.from.addr().is_ipv4()) {
        // The reverse path check otherwise ignores the mark.
        ops.push(Op::SetNamespaceSysctl(Sysctl::ipv4("src_valid_mark", "1")));
    }
    ops
}

/// Pairs each of a sandbox's LAN addresses with each of its addresses of that family on a network with a gateway on the
/// host. A packet between the two is a connection to the container's own published port.
pub fn hairpins(uplinks: &[Uplink<'_>]) -> BTreeSet<[IpAddr; 2]> {
    let mut pairs = BTreeSet::new();
    for ipv6 in [false, true] {
        let on_lan = uplinks.iter().filter(|uplink| uplink.is_lan).flat_map(|uplink| uplink.addresses(ipv6));
        for source in on_lan {
            for bridge in uplinks.iter().filter(|uplink| !uplink.is_lan && !uplink.offered.is_empty()) {
                pairs.extend(bridge.addresses(ipv6).map(|destination| [source, destination]));
            }
        }
    }
    pairs
}

/// Returns the rules for the addresses of `uplink` in one family.
fn rules(uplink: &Uplink<'_>, all: &[Uplink<'_>], table: u32, ipv6: bool) -> Vec<Rule> {
    // The runtime's own networks are left to compete with each other as they would without Trunkline.
    let is_rival =
        |other: &&Uplink<'_>| other.link.info.index != uplink.link.info.index && (uplink.is_lan || other.is_lan);
    let rivals: Vec<&Uplink<'_>> = all.iter().filter(is_rival).collect();
    let with_default = rivals.iter().filter(|rival| rival.default_route(ipv6).is_some());
    let groups: BTreeSet<u32> = with_default.map(|rival| rival.link.info.group).collect();

    // A container can be the router between two LANs, so one LAN's subnet is never reached through the other.
    let overlaps_own = |prefix: &IpNet| uplink.prefixes(ipv6).any(|own| own.contains(prefix) || prefix.contains(&own));
    let of_lans = rivals.iter().filter(|_| !uplink.is_lan).flat_map(|rival| rival.prefixes(ipv6));
    let lan_clients: Vec<IpNet> = of_lans.take(LIMIT).filter(|prefix| !overlaps_own(prefix)).collect();

    let mut rules = Vec::new();
    for from in uplink.sources(ipv6) {
        for clients in &lan_clients {
            rules.push(Rule { to: Some(*clients), ..Rule::new(LAN_CLIENT_PRIORITY, from, table) });
        }
        if groups.is_empty() {
            continue;
        }

        let main = Rule::new(MAIN_TABLE_PRIORITY, from, MAIN_TABLE);
        rules.push(Rule { ignores_default: true, ..main });
        // Replies follow a default route that the container has set in another group. A rule can ignore only one.
        if groups.len() == 1 {
            rules.push(Rule { ignored_group: groups.first().copied(), ..main });
        }
        rules.push(Rule { mark: Some(MARK), ..Rule::new(OWN_TABLE_PRIORITY, from, table) });
    }
    rules
}
