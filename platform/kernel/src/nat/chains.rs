//! The chains that filter an egress bridge's traffic.

use super::{
    links::{OPEN_BRIDGES, ROUTED, UPLINKS},
    nft::{
        ACCEPT, DROP, Expression, RETURN, Rule, Statement, and, concat, ct, ct_dnat, ct_established, ct_flags, eq,
        families, fib, field, iifname, is_loopback, jump, meta, ne, nfproto, nonempty_set, oifname, one_of, port,
        prefix, set, value,
    },
    translate,
};
use model::LinkName;
use nftables::{
    expr::{BinaryOperation, CTDir, FibFlag, FibResult, MetaKey, NamedExpression, RT, RTKey, TcpOption},
    stmt::Mangle,
    types::{NfChainType, NfHook},
};
use plan::{SysctlFamily, egress::EgressRules, overlay::GATEWAY_PORT_PREFIX};
use serde::Serialize;

/// The set of allowed sources of type `ether_addr . ipv4_addr`. Each overlay has such a set too.
pub(crate) const PAIRS4: &str = "pairs4";
/// The set of allowed sources of type `ipv6_addr . ether_addr`.
pub(crate) const PAIRS6: &str = "pairs6";
/// The set of the MAC addresses that may connect to the host.
pub(crate) const HOST_CLIENTS: &str = "host_clients";

/// The inputs from which the chains are generated.
pub(super) struct Policy<'a> {
    pub(super) bridge: &'a LinkName,
    pub(super) rules: &'a EgressRules,
    /// The address families in which forwarding is enabled only for the bridge.
    pub(super) guarded: Vec<SysctlFamily>,
}

#[derive(Serialize)]
pub(super) struct Chain {
    pub(super) name: &'static str,
    /// The type, hook and priority of a base chain.
    pub(super) base: Option<(NfChainType, NfHook, i32)>,
    pub(super) rules: Vec<Rule>,
}

pub(super) fn tcp_or_udp() -> Statement {
    one_of(meta(MetaKey::L4proto), &["tcp", "udp"])
}

/// Returns the key and the set with which to check that `address` belongs to the sender of a frame.
fn sender_pair(family: &str, address: Expression) -> (Expression, Expression) {
    match family {
        "ip" => (concat(field("ether", "saddr"), address), set_named(PAIRS4)),
        _ => (concat(address, field("ether", "saddr")), set_named(PAIRS6)),
    }
}

fn set_named(name: &str) -> Expression {
    value(format!("@{name}"))
}

/// Builds a rule that clamps the MSS of TCP SYN packets matching `condition` to the route's MTU.
fn clamp_mss(condition: Statement) -> Rule {
    let syn_or_rst = Expression::BinaryOperation(Box::new(BinaryOperation::OR(vec![value("syn"), value("rst")])));
    let mss = NamedExpression::TcpOption(TcpOption { name: "maxseg".into(), field: Some("size".into()) });
    let mtu = NamedExpression::RT(RT { key: RTKey::MTU, family: None });
    let clamp = Statement::Mangle(Mangle { key: Expression::Named(mss), value: Expression::Named(mtu) });
    vec![condition, eq(and(field("tcp", "flags"), syn_or_rst), value("syn")), clamp]
}

impl Policy<'_> {
    /// Builds all chains, ordered so that each jump target precedes the rules that refer to it.
    pub(super) fn chains(&self, deny: &Statement) -> Vec<Chain> {
        let regular = |name, rules| Chain { name, base: None, rules };
        let filter = |name, hook, prio, rules| Chain { name, base: Some((NfChainType::Filter, hook, prio)), rules };
        let nat = |name, hook, prio, rules| Chain { name, base: Some((NfChainType::NAT, hook, prio)), rules };
        let from_bridge = |target| vec![vec![iifname(self.bridge.as_str()), jump(target)]];
        let to_host = vec![
            // This includes replies to the host's connections to ports published on loopback addresses.
            vec![ct_established(), ACCEPT],
            vec![is_loopback(field("ip", "daddr")), DROP],
            vec![eq(field("icmp", "type"), value("echo-request")), ACCEPT],
            vec![
                one_of(field("icmpv6", "type"), &["echo-request", "nd-neighbor-solicit", "nd-neighbor-advert"]),
                ACCEPT,
            ],
            vec![tcp_or_udp(), eq(field("th", "dport"), port(53)), ACCEPT],
            vec![eq(field("ether", "saddr"), set_named(HOST_CLIENTS)), jump("host_access")],
            vec![deny.clone()],
        ];
        let closed = nonempty_set(self.rules.closed_ports.union(&self.rules.closed_host_ports).copied().map(port));
        let closed = closed.map(|ports| vec![tcp_or_udp(), eq(field("th", "dport"), ports), RETURN]);
        // A frame for an address that IEEE 802.1D reserves bypasses the bridge and arrives on the port itself
        // (net/bridge/br_input.c, `br_handle_frame`).
        let from_port = vec![eq(meta(MetaKey::Iifname), value(format!("{GATEWAY_PORT_PREFIX}*"))), DROP];
        let mut chains = vec![
            regular("sender", anti_spoof()),
            regular("error", self.icmp_errors()),
            regular("host_access", closed.into_iter().chain([vec![ACCEPT]]).collect()),
            regular("to_host", to_host),
            regular("outward", self.outbound(deny)),
            // Validate sources before a spoofed packet can join another container's fragments (priority -400) or flow.
            filter("senders", NfHook::Prerouting, -450, [from_bridge("sender"), vec![from_port]].concat()),
            filter("tracked", NfHook::Prerouting, -150, self.after_conntrack()),
            filter("input", NfHook::Input, 0, from_bridge("to_host")),
            filter("forward", NfHook::Forward, 0, self.forward()),
            nat("postrouting", NfHook::Postrouting, 100, translate::masquerade(self.bridge, self.rules)),
        ];
        if !self.rules.published.is_empty() {
            let translate = vec![eq(fib(&[FibFlag::Daddr], FibResult::Type), value("local")), jump("published")];
            // DNAT runs before the kernel rejects loopback destinations (net/ipv4/route.c, `ip_route_input_slow`).
            // Leave such packets untranslated instead of dropping them: other software may use `route_localnet`.
            let from_others = vec![
                vec![is_loopback(field("ip", "daddr")), RETURN],
                vec![eq(field("ip6", "daddr"), value("::1")), RETURN],
                translate.clone(),
            ];
            chains.extend([
                regular("published", translate::published(self.rules)),
                nat("from_others", NfHook::Prerouting, -100, from_others),
                nat("from_host", NfHook::Output, -100, vec![translate]),
            ]);
        }
        chains
    }

    fn forward(&self) -> Vec<Rule> {
        let bridge = self.bridge.as_str();
        let mut rules = vec![
            clamp_mss(iifname(bridge)),
            clamp_mss(oifname(bridge)),
            // The host's own traffic is never forwarded, so this drops only remote flows that older rules translated.
            vec![oifname(bridge), is_loopback(ct(Some(CTDir::Original), "ip daddr")), DROP],
            vec![iifname(bridge), jump("outward")],
            vec![oifname(bridge), ct_established(), ACCEPT],
            vec![oifname(bridge), ct_dnat(), ACCEPT],
            vec![oifname(bridge), DROP],
        ];
        // Enabling egress must not turn the host into a router: traffic from an uplink may reach only published ports,
        // even on links added later. Container and VM bridges keep their egress, because Docker may start while the
        // daemon is not running.
        if self.guarded.contains(&SysctlFamily::Ipv4) {
            rules.push(vec![nfproto("ipv4"), eq(meta(MetaKey::Iifname), set_named(ROUTED)), ACCEPT]);
        }
        for family in &self.guarded {
            let condition = [nfproto(&family.to_string()), eq(meta(MetaKey::Iifname), set_named(UPLINKS))];
            let from_uplink = |rest: &[Statement]| [&condition, rest].concat();
            rules.extend([
                from_uplink(&[eq(meta(MetaKey::Oifname), set_named(UPLINKS)), DROP]),
                from_uplink(&[ct_established(), ACCEPT]),
                from_uplink(&[ct_dnat(), ACCEPT]),
                from_uplink(&[DROP]),
            ]);
        }
        rules
    }

    /// Builds the checks on container traffic that depend on conntrack state.
    fn after_conntrack(&self) -> Vec<Rule> {
        let bridge = self.bridge.as_str();
        let v4 = ["destination-unreachable", "source-quench", "redirect", "time-exceeded", "parameter-problem"];
        let v6 = ["destination-unreachable", "packet-too-big", "time-exceeded", "parameter-problem"];
        let mut rules = vec![
            vec![iifname(bridge), one_of(field("icmp", "type"), &v4), jump("error")],
            vec![iifname(bridge), one_of(field("icmpv6", "type"), &v6), jump("error")],
        ];
        // A container may use its overlay address on this bridge only to reply from a published port.
        for (family, subnets) in families(&self.rules.prefixes) {
            let mut rule = vec![iifname(bridge), ct_flags("state", &["new"]), ne(field(family, "saddr"), subnets)];
            if family == "ip6" {
                rule.push(ne(field(family, "saddr"), set([value("::"), prefix("fe80::", 10)])));
            }
            rule.push(DROP);
            rules.push(rule);
        }
        rules
    }

    /// Builds the rules that drop ICMP errors about any flow but the sender's own. Such errors could end the flows of
    /// other containers, or change the path MTUs of the host and its peers.
    fn icmp_errors(&self) -> Vec<Rule> {
        let related = families(&self.rules.prefixes).flat_map(|(family, _)| {
            [CTDir::Original, CTDir::Reply].map(|dir| {
                let (key, allowed) = sender_pair(family, ct(Some(dir), &format!("{family} saddr")));
                vec![eq(key, allowed), RETURN]
            })
        });
        related.chain([vec![DROP]]).collect()
    }

    /// Builds the rules for forwarded container traffic, which must not reach the cluster's ports and servers, or the
    /// unpublished ports of other containers.
    fn outbound(&self, deny: &Statement) -> Vec<Rule> {
        let dport = || field("th", "dport");
        let ports = nonempty_set(self.rules.closed_ports.iter().copied().map(port)).map(|ports| eq(dport(), ports));
        let servers = |v4: bool, family| {
            let servers = self.rules.closed_servers.iter().filter(|server| server.is_ipv4() == v4);
            let servers = nonempty_set(servers.map(|server| concat(value(server.ip()), port(server.port()))))?;
            Some(eq(concat(field(family, "daddr"), dport()), servers))
        };
        let closed = [ports, servers(true, "ip"), servers(false, "ip6")].into_iter().flatten();
        let mut rules: Vec<_> = closed.map(|destination| vec![tcp_or_udp(), destination, deny.clone()]).collect();
        rules.extend([vec![ct_established(), ACCEPT], vec![ct_dnat(), ACCEPT]]);
        rules.push(vec![oifname(self.bridge.as_str()), DROP]);
        // The accept rules in other firewalls bypass those with which Docker and Podman isolate their own bridges.
        let to_bridge = eq(meta(MetaKey::Oifkind), value("bridge"));
        rules
            .extend([vec![to_bridge, ne(meta(MetaKey::Oifname), set_named(OPEN_BRIDGES)), deny.clone()], vec![ACCEPT]]);
        rules
    }
}

/// Builds the source address checks. The source must be routed through the bridge, and must belong to the sender's MAC
/// address, to which its bridge port is locked.
fn anti_spoof() -> Vec<Rule> {
    let no_reverse_path = eq(fib(&[FibFlag::Saddr, FibFlag::Iif], FibResult::Oif), Expression::Boolean(false));
    let is_foreign = |family| {
        let (key, allowed) = sender_pair(family, field(family, "saddr"));
        ne(key, allowed)
    };
    vec![
        // `route_localnet` disables the kernel's check on the bridge. Replies to the host's loopback clients pass,
        // because they are still addressed to the bridge at this point.
        vec![is_loopback(field("ip", "daddr")), DROP],
        // Duplicate address detection uses the unspecified source address (RFC 4862 section 5.4.2).
        vec![eq(field("ip6", "saddr"), set([value("::"), prefix("fe80::", 10)])), RETURN],
        vec![is_foreign("ip"), DROP],
        vec![is_foreign("ip6"), DROP],
        vec![no_reverse_path, DROP],
    ]
}
