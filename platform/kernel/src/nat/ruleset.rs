//! The nftables table that filters and masquerades an egress bridge's traffic.

use super::{
    links::{HostLinks, OPEN_BRIDGES, ROUTED, UPLINKS},
    nft::{
        self, ACCEPT, Command, DROP, Expression, RETURN, Rule, Statement, and, concat, ct, ct_dnat, ct_established,
        ct_flags, eq, families, fib, field, iifname, is_loopback, jump, meta, ne, nfproto, nonempty_set, oifname,
        one_of, port, prefix, set, value,
    },
    program, translate,
};
use crate::Error;
use model::LinkName;
use nftables::{
    expr::{BinaryOperation, CTDir, FibFlag, FibResult, MetaKey, NamedExpression, RT, RTKey, TcpOption},
    schema::{self, NfListObject as Object, SetType, SetTypeValue},
    stmt::{Mangle, Reject, RejectType},
    types::{NfChainPolicy, NfChainType, NfFamily, NfHook, RejectCode},
};
use plan::{Neighbour, SysctlFamily, egress::EgressRules, overlay::GATEWAY_PORT_PREFIX};
use serde::Serialize;
use serde_json::Value;
use std::{
    borrow::Cow,
    collections::BTreeSet,
    fmt::Write,
    hash::{DefaultHasher, Hash, Hasher},
};

/// The set of allowed sources of type `ether_addr . ipv4_addr`. Each overlay has such a set too.
pub(crate) const PAIRS4: &str = "pairs4";
/// The set of allowed sources of type `ipv6_addr . ether_addr`.
pub(crate) const PAIRS6: &str = "pairs6";

/// Lets the sender fail immediately instead of timing out. Requires the `nft_reject_inet` kernel module.
const REJECT: Statement =
    Statement::Reject(Some(Reject { _type: Some(RejectType::ICMPX), expr: Some(RejectCode::AdminProhibited) }));

/// Returns the table name for `bridge`. Bridge names that are not valid nft identifiers are hex-encoded.
pub(crate) fn table(bridge: &LinkName) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    let name = bridge.as_str();
    if name.bytes().all(plain) {
        return format!("trunkline-{name}");
    }
    name.bytes().fold("trunkline-0x".to_owned(), |mut text, byte| {
        // Writing to a String cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn table_object(bridge: &LinkName, family: NfFamily) -> Object<'static> {
    Object::Table(schema::Table { family, name: table(bridge).into(), handle: None })
}

/// Returns the commands that delete the table, and the bridge-family table that earlier versions created. Each table is
/// added first, because deleting a missing table fails the transaction.
pub(super) fn delete_tables(bridge: &LinkName) -> Vec<Command> {
    let tables = [NfFamily::INet, NfFamily::Bridge].map(|family| table_object(bridge, family));
    tables.into_iter().flat_map(|table| [Command::Add(table.clone()), Command::Delete(table)]).collect()
}

/// The inputs from which the table is generated.
pub(super) struct Ruleset<'a> {
    pub(super) bridge: &'a LinkName,
    pub(super) rules: &'a EgressRules,
    /// The address families in which forwarding is enabled only for the bridge.
    pub(super) guarded: Vec<SysctlFamily>,
    pub(super) host: &'a HostLinks,
}

#[derive(Serialize)]
struct Chain {
    name: &'static str,
    /// The type, hook and priority of a base chain.
    base: Option<(NfChainType, NfHook, i32)>,
    rules: Vec<Rule>,
}

fn tcp_or_udp() -> Statement {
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

/// Parses an element of either set of sources in the output of `nft -j`.
fn read_source(element: &Value) -> Option<Neighbour> {
    let parts = || element.get("concat").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
    let address = parts().find_map(|part| part.parse().ok())?;
    Some(Neighbour { address, mac: parts().find_map(|part| part.parse().ok())? })
}

/// Builds a rule that clamps the MSS of TCP SYN packets matching `condition` to the route's MTU.
fn clamp_mss(condition: Statement) -> Rule {
    let syn_or_rst = Expression::BinaryOperation(Box::new(BinaryOperation::OR(vec![value("syn"), value("rst")])));
    let mss = NamedExpression::TcpOption(TcpOption { name: "maxseg".into(), field: Some("size".into()) });
    let mtu = NamedExpression::RT(RT { key: RTKey::MTU, family: None });
    let clamp = Statement::Mangle(Mangle { key: Expression::Named(mss), value: Expression::Named(mtu) });
    vec![condition, eq(and(field("tcp", "flags"), syn_or_rst), value("syn")), clamp]
}

/// Sorts every `flags` array. The `nftables` crate stores flags in a `HashSet`, so their serialized order is random.
fn sort_flags(json: &mut Value) {
    if let Some(Value::Array(flags)) = json.get_mut("flags") {
        flags.sort_by_key(Value::to_string);
    }
    match json {
        Value::Array(items) => items.iter_mut().for_each(sort_flags),
        Value::Object(fields) => fields.values_mut().for_each(sort_flags),
        _ => {}
    }
}

impl Ruleset<'_> {
    /// Returns a hash of the rules, which is stored as each rule's comment to detect stale and foreign rules. The
    /// elements of named sets are not hashed, because they change independently.
    fn fingerprint(&self) -> String {
        let mut chains = serde_json::to_value(self.chains(&REJECT)).unwrap_or_default();
        sort_flags(&mut chains);
        let mut hasher = DefaultHasher::new();
        chains.to_string().hash(&mut hasher);
        format!("rules {:016x}", hasher.finish())
    }

    /// Describes what the output of `nft -j list table` lacks, or returns `None` if the table is up to date.
    pub(super) fn missing(&self, listed: &Value) -> Option<String> {
        let items = || listed.get("nftables").and_then(Value::as_array).into_iter().flatten();
        let elements = |name: &'static str| {
            let sets = items().filter_map(|item| item.get("set")).filter(move |set| set["name"] == name);
            sets.filter_map(|set| set.get("elem")?.as_array()).flatten()
        };
        let (table, fingerprint) = (table(self.bridge), self.fingerprint());
        let comments: Vec<_> =
            items().filter_map(|item| item.get("rule")).map(|rule| rule["comment"].as_str()).collect();
        let count = self.chains(&REJECT).iter().map(|chain| chain.rules.len()).sum();
        let sources: BTreeSet<_> = elements(PAIRS4).chain(elements(PAIRS6)).filter_map(read_source).collect();
        if comments != vec![Some(fingerprint.as_str()); count] || sources != self.rules.sources {
            return Some(format!("nftables table inet {table}"));
        }
        self.host.sets(self.bridge.as_str()).into_iter().find_map(|(set, links)| {
            let mut required = links.into_iter().filter(|link| self.host.is_configured(link));
            let link = required.find(|link| !elements(set).any(|element| *element == link.name))?;
            Some(format!("entry for interface {} in nftables table inet {table}", link.name))
        })
    }

    /// Creates or replaces the table. Falls back to dropping denied packets if the kernel cannot reject them.
    pub(super) fn load(&self, op: &str) -> Result<(), Error> {
        nft::apply(self.commands(&REJECT), op).or_else(|_| nft::apply(self.commands(&DROP), op))?;
        // Add the interfaces whose names cannot be expressed in JSON.
        for (set, links) in self.host.sets(self.bridge.as_str()) {
            for link in links.iter().filter(|link| nft::is_reserved(&link.name)) {
                let (table, name) = (table(self.bridge), nft::escape(&link.name));
                program::run("nft", &["-f", "-"], &format!("add element inet {table} {set} {{ \"{name}\" }}\n"), op)?;
            }
        }
        Ok(())
    }

    /// Builds the named sets of interfaces and source addresses.
    fn sets(&self) -> Vec<Object<'static>> {
        let named = |name: &'static str, set_type, elements: Vec<Expression>| {
            let (family, table, elem) = (NfFamily::INet, table(self.bridge).into(), elements.into());
            let elem = Some(elem).filter(|elem: &Cow<'_, [_]>| !elem.is_empty());
            Object::Set(Box::new(schema::Set {
                family,
                table,
                name: name.into(),
                set_type,
                elem,
                ..Default::default()
            }))
        };
        let links = self.host.sets(self.bridge.as_str()).map(|(name, links)| {
            let names = links.iter().filter(|link| !nft::is_reserved(&link.name)).map(|link| nft::escape(&link.name));
            named(name, SetTypeValue::Single(SetType::Ifname), names.map(value).collect())
        });
        let pair = |first, second| SetTypeValue::Concatenated(vec![first, second].into());
        let sources = |v4: bool| self.rules.sources.iter().filter(move |source| source.address.is_ipv4() == v4);
        let v4 = sources(true).map(|source| concat(value(source.mac), value(source.address))).collect();
        let v6 = sources(false).map(|source| concat(value(source.address), value(source.mac))).collect();
        let mut sets = Vec::from(links);
        sets.push(named(PAIRS4, pair(SetType::EtherAddr, SetType::Ipv4Addr), v4));
        sets.push(named(PAIRS6, pair(SetType::Ipv6Addr, SetType::EtherAddr), v6));
        sets
    }

    fn commands(&self, deny: &Statement) -> Vec<Command> {
        let (family, table, fingerprint) = (NfFamily::INet, table(self.bridge), self.fingerprint());
        let mut objects = [vec![table_object(self.bridge, family)], self.sets()].concat();
        for Chain { name, base, rules } in self.chains(deny) {
            objects.push(Object::Chain(schema::Chain {
                family,
                table: table.clone().into(),
                name: name.into(),
                _type: base.map(|(kind, ..)| kind),
                hook: base.map(|(_, hook, _)| hook),
                prio: base.map(|(.., priority)| priority),
                policy: base.map(|_| NfChainPolicy::Accept),
                ..Default::default()
            }));
            let (table, comment) = (table.clone().into(), Some(fingerprint.clone().into()));
            let blank = schema::Rule { family, table, chain: name.into(), comment, ..Default::default() };
            let rules = rules.into_iter().map(|rule| schema::Rule { expr: rule.into(), ..blank.clone() });
            objects.extend(rules.map(Object::Rule));
        }
        delete_tables(self.bridge).into_iter().chain(objects.into_iter().map(Command::Add)).collect()
    }

    /// Builds all chains, ordered so that each jump target precedes the rules that refer to it.
    fn chains(&self, deny: &Statement) -> Vec<Chain> {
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
            vec![deny.clone()],
        ];
        // A frame for an address that IEEE 802.1D reserves bypasses the bridge and arrives on the port itself
        // (net/bridge/br_input.c, `br_handle_frame`).
        let from_port = vec![eq(meta(MetaKey::Iifname), value(format!("{GATEWAY_PORT_PREFIX}*"))), DROP];
        let mut chains = vec![
            regular("sender", anti_spoof()),
            regular("error", self.icmp_errors()),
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

#[cfg(test)]
mod tests {
    use super::*;

    fn json(ruleset: &Ruleset<'_>) -> String {
        serde_json::to_string(&ruleset.commands(&REJECT)).unwrap()
    }

    #[test]
    fn special_characters_in_link_names_are_escaped() {
        assert_eq!(table(&"tl-gw.1".parse().unwrap()), "trunkline-tl-gw.1");
        assert_eq!(table(&"a*".parse().unwrap()), "trunkline-0x612a");
        assert_eq!(nft::escape("a*"), "a\\*");
    }

    #[test]
    fn rules_and_fingerprint_reflect_inputs() {
        let rules = EgressRules {
            prefixes: ["172.31.0.1/20", "10.0.0.0/24", "fd00::/64"].map(|text| text.parse().unwrap()).to_vec(),
            closed_ports: [4789, 7946].into(),
            closed_servers: ["192.0.2.5:2379", "[fd00::5]:2379"].map(|text| text.parse().unwrap()).into(),
            ..EgressRules::default()
        };
        let gw = "gw".parse().unwrap();
        let host = HostLinks::default();
        let of = |rules, guarded| Ruleset { bridge: &gw, rules, guarded, host: &host };
        let all = of(&rules, vec![SysctlFamily::Ipv4]);
        let actual: Vec<_> = all.chains(&REJECT).into_iter().flat_map(|chain| chain.rules).collect();
        let masquerade = |family, subnets| {
            vec![eq(field(family, "saddr"), subnets), ne(meta(MetaKey::Oifname), value("gw")), nft::MASQUERADE]
        };
        let reject = |key, values| vec![tcp_or_udp(), eq(key, values), REJECT];
        let server = |family, address: &str| {
            reject(concat(field(family, "daddr"), field("th", "dport")), set([concat(value(address), port(2379))]))
        };
        for rule in [
            masquerade("ip", set([prefix("172.31.0.0", 20), prefix("10.0.0.0", 24)])),
            masquerade("ip6", set([prefix("fd00::", 64)])),
            reject(field("th", "dport"), set([4789, 7946].map(port))),
            server("ip", "192.0.2.5"),
            server("ip6", "fd00::5"),
            vec![nfproto("ipv4"), iifname("@uplinks"), DROP],
        ] {
            assert!(actual.contains(&rule), "missing {rule:?}");
        }
        assert!(!json(&all).contains(r#"{"dnat":"#) && !actual.concat().contains(&nfproto("ipv6")));
        let source = Neighbour { address: [172, 31, 0, 2].into(), mac: model::MacAddr([2, 0x42, 172, 31, 0, 2]) };
        let with_source = EgressRules { sources: [source].into(), ..rules.clone() };
        // Repeat to detect a dependence on hash set order.
        for _ in 0..16 {
            assert_eq!(all.fingerprint(), of(&with_source, vec![SysctlFamily::Ipv4]).fingerprint());
        }
        assert_ne!(all.fingerprint(), of(&rules, Vec::new()).fingerprint());
        assert_ne!(all.fingerprint(), of(&EgressRules::default(), vec![SysctlFamily::Ipv4]).fingerprint());
    }
}
