//! The interfaces and routes that lead from the addresses of `trunkline expose` to the host's ports.
//!
//! ```text
//! LAN ── namespace "expose": url0, url1, ..., host ── host: tl-expose ┄> parent ── published port
//! ```
//!
//! Each address is an ordinary endpoint, and all are in one namespace. [Its table](crate::nft::exposed) translates a
//! request to the old URL, and a filter on `tl-expose` makes it arrive on the parent. Replies find their way back by
//! packet marks. See `design/expose.md`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use model::{Endpoint, MacAddr, Network, RouteSettings};

use crate::endpoint::{self, default_route};
use crate::overlay::NetnsRef;
use crate::replies::{self, KERNEL_PRIORITY, MAIN_TABLE, Origin, Rule};
use crate::shaping::{Change, Redirect};
use crate::{
    Concealment, Link, LinkKind, LinkNameSpec, LinkPlan, LinkTag, Neighbor, ObservedLink, Op, Route, Sysctl, VethPeer,
};

/// The file name of the namespace in the run directory.
pub const NAMESPACE: &str = "expose";

/// The name of the host's end of the veth pair.
pub const HOST_LINK: &str = "tl-expose";
const INNER_LINK: &str = "host";
const ENDPOINT_PREFIX: &str = "url";

/// The tag of both ends of the veth pair. Endpoint tags are odd, so this cannot be one.
pub const TAG: LinkTag = LinkTag(0x746c_7870);

/// The destination of the frames that the namespace hands to the host. They keep it when they arrive on the parent.
pub const HOST_MAC: MacAddr = MacAddr([0x02, 0x74, 0x6c, 0x78, 0x70, 0x01]);
/// The source of the frames that the namespace hands to the host.
pub(crate) const INNER_MAC: MacAddr = MacAddr([0x02, 0x74, 0x6c, 0x78, 0x70, 0x02]);

/// The next hop that stands for the other end of the veth pair. No interface has this address.
const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 0, 1));

/// The mark of the packets that must cross the veth pair. Rules match all of its bits, because any single one is also
/// set in some other program's mark. It has none of those that Tailscale, kube-proxy or netavark test.
pub const MARK: u32 = 0x7500_0000;

/// The routing table of those packets, on both sides.
const TABLE: u32 = 74_000;

// The priorities of the rules in the namespace.
const REQUEST_PRIORITY: u32 = 100;
const REPLY_PRIORITY: u32 = 200;
const OWN_PRIORITY: u32 = 300;

/// Adapts the plan of an ordinary endpoint to a namespace that has many on the same LAN. Addresses without a prefix
/// add no route, so the main table stays empty, and only marked packets are forwarded.
pub(crate) fn link(ordinary: LinkPlan) -> LinkPlan {
    let mut plan = ordinary;
    plan.link.name = LinkNameSpec::Numbered(ENDPOINT_PREFIX.into());
    plan.addresses = plan.addresses.iter().map(|address| address.addr().into()).collect();
    plan.routes.clear();
    plan.sysctls = inner_sysctls();
    // Each interface speaks only for its own address.
    plan.sysctls.extend([Sysctl::ipv4("arp_ignore", "1"), Sysctl::ipv4("arp_announce", "2")]);
    plan
}

fn inner_sysctls() -> Vec<Sysctl> {
    vec![
        Sysctl::ipv6("disable_ipv6", "1"),
        Sysctl::ipv4("proxy_arp", "0"),
        // This saves a second route lookup per packet (`fib_validate_source` in net/ipv4/fib_frontend.c).
        Sysctl::ipv4("accept_local", "1"),
    ]
}

/// Plans the host's end of the veth pair, and the end in `netns`. `mtu` is that of the endpoints, in bytes.
pub fn veth(netns: NetnsRef, mtu: u32) -> Option<[LinkPlan; 2]> {
    let host_name = LinkNameSpec::Exact(HOST_LINK.parse().ok()?);
    let inner_name = LinkNameSpec::Exact(INNER_LINK.parse().ok()?);
    let end = |name, kind, mac, peer_mac| {
        let link = Link::new(name, kind, TAG, "trunkline exposed services".into());
        LinkPlan {
            neighbors: vec![Neighbor { address: PEER, mac: peer_mac }],
            ..LinkPlan::new(Link { mac: Some(mac), mtu: Some(mtu), ..link })
        }
    };

    let peer = VethPeer { netns: Some(netns), name: inner_name.clone(), tag: TAG, mac: Some(INNER_MAC) };
    let host = LinkPlan {
        sysctls: endpoint::static_ipv6_sysctls(false),
        concealment: Some(Concealment::Overlay),
        ..end(host_name, LinkKind::Veth(Some(peer)), HOST_MAC, INNER_MAC)
    };
    let inner = LinkPlan { sysctls: inner_sysctls(), ..end(inner_name, LinkKind::Veth(None), INNER_MAC, HOST_MAC) };
    Some([host, inner])
}

/// Returns the changes that make the host's end, which has the index `link`, redirect to the interface `parent`.
pub fn redirect(link: u32, parent: u32, observed: &[Redirect]) -> Vec<Change> {
    let mut changes = Vec::new();
    if observed.iter().all(|filter| filter.target != parent) {
        changes.push(Change::AddIngressRedirect { link, target: parent });
    }
    for filter in observed.iter().filter(|filter| filter.target != parent) {
        changes.push(Change::DeleteRedirect(link, *filter));
    }
    changes
}

/// Returns the operations that route the host's marked replies through its end of the veth pair, which has the index
/// `link`. Without one, they remove the rules.
pub fn host_routing(link: Option<u32>, observed: &[Rule]) -> Vec<Op> {
    let mut ops = Vec::new();
    let mut desired = BTreeSet::new();
    if let Some(link) = link {
        // A VPN's rules must not see the replies first. No fixed priority ensures that, because wg-quick names none,
        // so the kernel puts its rules ahead of all that exist.
        let foreign = observed.iter().filter(|rule| rule.is_foreign && rule.from.addr().is_ipv4());
        let first = foreign.map(|rule| rule.priority).fold(KERNEL_PRIORITY, u32::min).max(3);

        ops.extend(routes_to_peer(link));
        desired.insert(for_mark(first - 1, MARK, TABLE));
        // With `src_valid_mark`, which VPNs set, a reply's reverse path check has its mark too.
        desired.insert(Rule { origin: Origin::Exposed, ..for_mark(first - 2, MARK, MAIN_TABLE) });
    }

    let own: Vec<Rule> = observed.iter().copied().filter(|rule| rule.mark == Some(MARK)).collect();
    ops.extend(rule_changes(&desired, &own));
    ops
}

/// Returns the operations that route requests from the namespace to the host, and each reply through the interface of
/// its endpoint. `links` are all interfaces of the namespace.
pub fn inner_routing(network: &Network, endpoints: &[Endpoint], links: &[ObservedLink], observed: &[Rule]) -> Vec<Op> {
    let find = |tag| links.iter().find(|link| link.info.has_tag(tag) && link.info.up);
    let mut ops = Vec::new();
    let mut desired = BTreeSet::from([for_mark(REQUEST_PRIORITY, MARK, TABLE)]);
    if let Some(link) = find(TAG) {
        ops.extend(routes_to_peer(link.info.index));
    }

    for endpoint in endpoints {
        let Some(link) = find(LinkTag::of(endpoint.id.as_str())) else { continue };
        let Some(address) = endpoint.ep_iface.addr else { continue };
        let index = link.info.index;
        let table = replies::table_of(link);

        ops.push(put_route(index, table, &Route::new(address.trunc().into(), None)));
        for route in endpoint::offered_routes(network, endpoint) {
            if route.destination.addr().is_ipv4() {
                ops.push(put_route(index, table, &route));
            }
        }
        desired.insert(for_mark(REPLY_PRIORITY, reply_mark(address.addr()), table));
        // The namespace itself answers pings, and refuses connections to closed ports.
        desired.insert(Rule::new(OWN_PRIORITY, IpAddr::V4(address.addr()).into(), table));
    }

    ops.extend(rule_changes(&desired, observed));
    ops
}

/// Returns whether the host is without the address of its old URLs, and has no other in its place, as while a switch
/// restarts. `previous` and `current` are its IPv4 addresses on the parent, and `lan` has the exposed addresses'
/// subnets.
pub fn awaits_address(previous: &[IpAddr], current: &[IpAddr], lan: &[IpNet]) -> bool {
    let is_on_lan = |address: &IpAddr| lan.iter().any(|subnet| subnet.contains(address));
    let was_on_lan = previous.iter().any(is_on_lan);
    for address in current {
        // Some DHCP clients take a link-local address until their server returns.
        let is_fallback = matches!(address, IpAddr::V4(address) if address.is_link_local());
        let is_secondary = was_on_lan && previous.contains(address);
        if is_on_lan(address) || !(is_fallback || is_secondary) {
            return false;
        }
    }
    true
}

/// Returns the mark that selects the interface of `address` in the namespace.
pub(crate) fn reply_mark(address: Ipv4Addr) -> u32 {
    address.to_bits()
}

fn for_mark(priority: u32, mark: u32, table: u32) -> Rule {
    Rule { mark: Some(mark), origin: Origin::Any, ..Rule::new(priority, default_route(false), table) }
}

fn rule_changes(desired: &BTreeSet<Rule>, observed: &[Rule]) -> Vec<Op> {
    let obsolete = observed.iter().filter(|rule| !rule.is_foreign && !desired.contains(rule));
    let missing = desired.iter().filter(|rule| !observed.contains(rule));
    missing.copied().map(Op::AddRule).chain(obsolete.copied().map(Op::DelRule)).collect()
}

fn routes_to_peer(link: u32) -> [Op; 2] {
    let routes = [Route::new(PEER.into(), None), Route::new(default_route(false), Some(PEER))];
    routes.map(|route| put_route(link, TABLE, &route))
}

/// Only the main table is observed, so the routes of the others are written every time.
fn put_route(link: u32, table: u32, route: &Route) -> Op {
    let settings = RouteSettings { table: Some(table), ..route.settings };
    Op::PutRoute(link, Route { settings, ..Route::new(route.destination, route.via) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_awaits_its_address_until_another_replaces_it() {
        let parse = |list: &str| Vec::from_iter(list.split_whitespace().map(|it| it.parse::<IpAddr>().unwrap()));
        let lan = ["192.168.1.0/24".parse().unwrap()];
        for (previous, current, expected) in [
            ("192.168.1.10", "", true),
            ("", "", true),
            ("192.168.1.10", "169.254.7.7", true),
            ("192.168.1.10 10.0.0.5", "10.0.0.5", true),
            ("192.168.1.10", "192.168.1.10", false),
            ("192.168.1.10 192.168.1.11", "192.168.1.11", false),
            ("192.168.1.10", "10.0.0.5", false),
            ("10.0.0.4 10.0.0.5", "10.0.0.5", false),
        ] {
            assert_eq!(awaits_address(&parse(previous), &parse(current), &lan), expected, "{previous} to {current}");
        }
    }
}
