//! The nftables table that filters and masquerades an egress bridge's traffic.

use super::{
    forwarding::Guarded,
    nft::{
        self, ACCEPT, Command, DROP, Expression, MASQUERADE, RETURN, Statement, and, concat, ct, ct_dnat,
        ct_established, ct_flags, eq, fib, field, iifname, jump, meta, ne, oifname, one_of, port, port_range, prefix,
        set, subnet, value,
    },
    program,
};
use crate::Error;
use model::LinkName;
use nftables::{
    expr::{BinaryOperation, CTDir, FibFlag, FibResult, MetaKey, NamedExpression, RT, RTKey, TcpOption},
    schema::{self, NfListObject as Object, SetType, SetTypeValue},
    stmt::{Mangle, NAT, NATFamily, Reject, RejectType},
    types::{NfChainPolicy, NfChainType, NfFamily, NfHook, RejectCode},
};
use plan::egress::{EgressRules, Publication};
use serde::Serialize;
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fmt::Write,
    hash::{DefaultHasher, Hash, Hasher},
    net::{Ipv4Addr, Ipv6Addr},
    ops::RangeInclusive,
};

/// Lets the sender fail immediately instead of timing out. Requires the `nft_reject_inet` kernel module.
const REJECT: Statement =
    Statement::Reject(Some(Reject { _type: Some(RejectType::ICMPX), expr: Some(RejectCode::AdminProhibited) }));

/// Returns the table name for `bridge`. Bridge names that are not valid nft identifiers are hex-encoded.
pub(super) fn table(bridge: &LinkName) -> String {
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
    pub(super) guarded: Guarded,
    /// The links between which traffic is blocked while forwarding is enabled only for the bridge.
    pub(super) uplinks: Vec<&'a str>,
}

type Rule = Vec<Statement>;

#[derive(Serialize)]
struct Chain {
    name: &'static str,
    /// The type, hook and priority of a base chain.
    base: Option<(NfChainType, NfHook, i32)>,
    rules: Vec<Rule>,
}

/// Returns the longest part of the default ephemeral port range (net.ipv4.ip_local_port_range) without a `closed` port.
fn ephemeral_ports(closed: &BTreeSet<u16>) -> RangeInclusive<u16> {
    const DEFAULT: RangeInclusive<u16> = 32768..=60999;
    let ends = closed.range(DEFAULT).copied().chain([DEFAULT.end() + 1]);
    let free = ends.scan(*DEFAULT.start(), |start, end| Some(std::mem::replace(start, end + 1)..=end - 1));
    free.max_by_key(ExactSizeIterator::len).unwrap_or(DEFAULT)
}

/// Builds an anonymous set. Returns `None` if there are no elements, because nft rejects an empty one.
fn nonempty_set(elements: impl Iterator<Item = Expression>) -> Option<Expression> {
    let mut elements = elements.peekable();
    elements.peek().is_some().then(|| set(elements))
}

fn is_loopback(address: Expression) -> Statement {
    eq(address, prefix("127.0.0.0", 8))
}

fn tcp_or_udp() -> Statement {
    one_of(meta(MetaKey::L4proto), &["tcp", "udp"])
}

fn nfproto(family: &str) -> Statement {
    eq(meta(MetaKey::Nfproto), value(family))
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
    /// Returns a hash of the rules, which is stored as each rule's comment to detect stale and foreign rules. Uplinks
    /// are not hashed, because extra set elements are harmless.
    fn fingerprint(&self) -> String {
        let mut chains = serde_json::to_value(self.chains(&REJECT)).unwrap_or_default();
        sort_flags(&mut chains);
        let mut hasher = DefaultHasher::new();
        chains.to_string().hash(&mut hasher);
        format!("rules {:016x}", hasher.finish())
    }

    /// Returns whether the output of `nft -j list table` has exactly these rules and at least these uplinks.
    pub(super) fn matches(&self, listed: &Value) -> bool {
        let items = || listed.get("nftables").and_then(Value::as_array).into_iter().flatten();
        let fingerprint = self.fingerprint();
        let current = |rule: &&Value| rule.get("comment").and_then(Value::as_str) == Some(&fingerprint);
        let rules: Vec<_> = items().filter_map(|item| item.get("rule")).collect();
        let expected = self.chains(&REJECT).iter().map(|chain| chain.rules.len()).sum::<usize>();
        let elements = items().filter_map(|item| item.get("set")?.get("elem")?.as_array()).flatten();
        let uplinks: Vec<_> = elements.filter_map(Value::as_str).collect();
        rules.len() == expected && rules.iter().all(current) && self.uplinks.iter().all(|link| uplinks.contains(link))
    }

    /// Creates or replaces the table. Falls back to dropping denied packets if the kernel cannot reject them.
    pub(super) fn load(&self, op: &str) -> Result<(), Error> {
        nft::apply(self.commands(&REJECT), op).or_else(|_| nft::apply(self.commands(&DROP), op))?;
        // Add the uplinks whose names cannot be expressed in JSON.
        for link in self.uplinks.iter().filter(|link| nft::is_reserved(link)) {
            let command = format!("add element inet {} uplinks {{ \"{}\" }}\n", table(self.bridge), nft::escape(link));
            program::run("nft", &["-f", "-"], &command, op)?;
        }
        Ok(())
    }

    fn commands(&self, deny: &Statement) -> Vec<Command> {
        let (family, table, fingerprint) = (NfFamily::INet, table(self.bridge), self.fingerprint());
        let uplinks = self.uplinks.iter().filter(|link| !nft::is_reserved(link));
        let uplinks: Vec<_> = uplinks.map(|link| value(nft::escape(link))).collect();
        let uplinks = schema::Set {
            family,
            table: table.clone().into(),
            name: "uplinks".into(),
            set_type: SetTypeValue::Single(SetType::Ifname),
            elem: (!uplinks.is_empty()).then(|| uplinks.into()),
            ..Default::default()
        };
        let mut objects = vec![table_object(self.bridge, family), Object::Set(Box::new(uplinks))];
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
        let mut chains = vec![
            regular("sender", self.anti_spoof()),
            regular("error", self.icmp_errors()),
            regular("to_host", to_host),
            regular("outward", self.outbound(deny)),
            // Validate sources before conntrack (priority -200) can match a spoofed packet to an existing flow.
            filter("senders", NfHook::Prerouting, -300, from_bridge("sender")),
            filter("tracked", NfHook::Prerouting, -150, self.after_conntrack()),
            filter("input", NfHook::Input, 0, from_bridge("to_host")),
            filter("forward", NfHook::Forward, 0, self.forward()),
            nat("postrouting", NfHook::Postrouting, 100, self.masquerade()),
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
                regular("published", self.published()),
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
        let families = [self.guarded.v4.then_some("ipv4"), self.guarded.v6.then_some("ipv6")];
        for family in families.into_iter().flatten() {
            let from_uplink = |rest: &[Statement]| [&[nfproto(family), iifname("@uplinks")], rest].concat();
            rules.extend([
                from_uplink(&[oifname("@uplinks"), DROP]),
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
        for (family, subnets) in self.families() {
            let mut rule = vec![iifname(bridge), ct_flags("state", &["new"]), ne(field(family, "saddr"), subnets)];
            if family == "ip6" {
                rule.push(ne(field(family, "saddr"), set([value("::"), prefix("fe80::", 10)])));
            }
            rule.push(DROP);
            rules.push(rule);
        }
        rules
    }

    /// Builds the DNAT rules for published ports.
    fn published(&self) -> Vec<Rule> {
        let mut rules = Vec::new();
        for Publication { ports, to } in &self.rules.published {
            for to in to.iter().filter(|to| ports.address.is_none_or(|address| address.is_ipv4() == to.is_ipv4())) {
                let (header, version, family) =
                    if to.is_ipv4() { ("ip", "ipv4", NATFamily::IP) } else { ("ip6", "ipv6", NATFamily::IP6) };
                let destination = match ports.address {
                    Some(address) => eq(field(header, "daddr"), value(address)),
                    None => nfproto(version),
                };
                let rule = |host_port, port| {
                    let dport = eq(field(&ports.protocol.to_string(), "dport"), host_port);
                    let nat = NAT { addr: Some(value(to)), family: Some(family), port, flags: None };
                    vec![destination.clone(), dport, Statement::DNAT(Some(nat))]
                };
                if ports.host == ports.endpoint {
                    // DNAT without a port preserves the destination port, so one rule covers the range.
                    rules.push(rule(port_range(ports.host_ports()), None));
                    continue;
                }
                for (host, endpoint) in ports.host_ports().zip(ports.endpoint..) {
                    rules.push(rule(port(host), Some(port(endpoint))));
                }
            }
        }
        rules
    }

    /// Yields the nft keyword of each address family in use, with the set of the bridge's subnets in that family.
    fn families(&self) -> impl Iterator<Item = (&'static str, Expression)> {
        [(true, "ip"), (false, "ip6")].into_iter().filter_map(|(v4, family)| {
            let subnets = self.rules.prefixes.iter().filter(|prefix| prefix.addr().is_ipv4() == v4);
            Some((family, nonempty_set(subnets.map(subnet))?))
        })
    }

    /// Builds the source NAT rules.
    ///
    /// Source ports are mapped into the ephemeral range. Otherwise a container could send from the VXLAN port or from
    /// another container's published port, and conntrack would deliver that port's traffic to it as replies.
    fn masquerade(&self) -> Vec<Rule> {
        let bridge = self.bridge.as_str();
        let port = Some(port_range(ephemeral_ports(&self.rules.closed_ports)));
        let remap = Statement::Masquerade(Some(NAT { addr: None, family: None, port, flags: None }));
        let leaving = ne(meta(MetaKey::Oifname), value(nft::escape(bridge)));
        let mut rules = Vec::new();
        for (family, subnets) in self.families() {
            let source = eq(field(family, "saddr"), subnets);
            rules.push(vec![source.clone(), leaving.clone(), tcp_or_udp(), remap.clone()]);
            rules.push(vec![source, leaving.clone(), MASQUERADE]);
        }
        // Hairpin NAT: a container would otherwise reply directly to a client on the same bridge, which port isolation
        // blocks.
        for (family, subnets) in self.families().filter(|_| !self.rules.published.is_empty()) {
            if family == "ip" {
                rules.push(vec![is_loopback(field(family, "saddr")), oifname(bridge), MASQUERADE]);
            }
            rules.push(vec![eq(field(family, "saddr"), subnets), oifname(bridge), ct_dnat(), MASQUERADE]);
        }
        rules
    }

    /// Builds the source address checks. The source must be routed through the bridge. A source in the bridge's subnets
    /// must also match the MAC address derived from it (`plan::overlay`), which the bridge ports enforce.
    fn anti_spoof(&self) -> Vec<Rule> {
        let no_reverse_path = eq(fib(&[FibFlag::Saddr, FibFlag::Iif], FibResult::Oif), Expression::Boolean(false));
        let mut rules = vec![
            // `route_localnet` disables these two kernel checks on the bridge. Replies to the host's loopback clients
            // pass, because they are still addressed to the bridge at this point.
            vec![is_loopback(field("ip", "saddr")), DROP],
            vec![is_loopback(field("ip", "daddr")), DROP],
            vec![nfproto("ipv4"), no_reverse_path.clone(), DROP],
            // Duplicate address detection uses the unspecified source address (RFC 4862 section 5.4.2).
            vec![ne(field("ip6", "saddr"), value("::")), no_reverse_path, DROP],
        ];
        let v4 = self.rules.prefixes.iter().filter(|prefix| prefix.addr().is_ipv4());
        let host_bits = v4.map(|prefix| 32 - u32::from(prefix.prefix_len())).max().unwrap_or_default();
        // nftables can compare two packet fields only against a set of pairs, so compare four bits at a time.
        for (family, subnets) in self.families() {
            for shift in (0..host_bits).step_by(4) {
                let mac = |bits: u32| {
                    let [a, b, c, d] = (bits << shift).to_be_bytes();
                    value(format!("00:00:{a:02x}:{b:02x}:{c:02x}:{d:02x}"))
                };
                let address = |bits: u32| match family {
                    "ip" => value(Ipv4Addr::from(bits << shift)),
                    _ => value(Ipv6Addr::from(u128::from(bits << shift))),
                };
                let actual = concat(and(field("ether", "saddr"), mac(15)), and(field(family, "saddr"), address(15)));
                let valid = set((0..16).map(|bits| concat(mac(bits), address(bits))));
                rules.push(vec![eq(field(family, "saddr"), subnets.clone()), ne(actual, valid), DROP]);
            }
        }
        rules
    }

    /// Builds the rules that drop ICMP errors unrelated to a container's flow. Such errors could change the path MTUs
    /// of the host and its peers.
    fn icmp_errors(&self) -> Vec<Rule> {
        let related = self.families().flat_map(|(family, subnets)| {
            [CTDir::Original, CTDir::Reply]
                .map(|dir| vec![eq(ct(Some(dir), &format!("{family} saddr")), subnets.clone()), RETURN])
        });
        related.chain([vec![DROP]]).collect()
    }

    /// Builds the rules for forwarded container traffic, which must not reach the cluster's ports and servers.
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
        rules.extend([vec![oifname(self.bridge.as_str()), DROP], vec![ACCEPT]]);
        rules
    }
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
    fn ephemeral_ports_exclude_cluster_ports() {
        assert_eq!(ephemeral_ports(&[4789, 7946].into()), 32768..=60999);
        assert_eq!(ephemeral_ports(&[32768, 60999].into()), 32769..=60998);
        assert_eq!(ephemeral_ports(&[40000, 40001].into()), 40002..=60999);
        assert_eq!(ephemeral_ports(&[50000].into()), 32768..=49999);
    }

    #[test]
    fn published_ports_become_dnat_rules() {
        let (v4, v6) = ((NATFamily::IP, "172.31.0.5"), (NATFamily::IP6, "fd00::ac1f:5"));
        let to = vec![v4.1.parse().unwrap(), v6.1.parse().unwrap()];
        let publication = |text: &str| Publication { ports: text.parse().unwrap(), to: to.clone() };
        let texts = ["8080:80", "192.0.2.1:53:53/udp", "7000-7001:9000-9001"];
        let rules = EgressRules { published: texts.map(publication).to_vec(), ..EgressRules::default() };
        let gw = "gw".parse().unwrap();
        let of = |rules| Ruleset { bridge: &gw, rules, guarded: Guarded { v4: false, v6: false }, uplinks: vec![] };
        let dnat = |(family, to): (_, &str), port| {
            Statement::DNAT(Some(NAT { addr: Some(value(to)), family: Some(family), port, flags: None }))
        };
        let tcp = |version, host, to, endpoint| {
            vec![nfproto(version), eq(field("tcp", "dport"), port(host)), dnat(to, Some(port(endpoint)))]
        };
        let expected = [
            tcp("ipv4", 8080, v4, 80),
            tcp("ipv6", 8080, v6, 80),
            vec![
                eq(field("ip", "daddr"), value("192.0.2.1")),
                eq(field("udp", "dport"), port_range(53..=53)),
                dnat(v4, None),
            ],
            tcp("ipv4", 7000, v4, 9000),
            tcp("ipv4", 7001, v4, 9001),
            tcp("ipv6", 7000, v6, 9000),
            tcp("ipv6", 7001, v6, 9001),
        ];
        assert_eq!(of(&rules).published(), expected);
        assert!(!json(&of(&EgressRules::default())).contains(r#"{"dnat":"#));
    }

    #[test]
    fn rules_and_fingerprint_reflect_inputs() {
        let rules = EgressRules {
            prefixes: ["172.31.0.1/20", "10.0.0.0/24", "fd00::/64"].map(|text| text.parse().unwrap()).to_vec(),
            closed_ports: [4789, 7946].into(),
            closed_servers: ["192.0.2.5:2379", "[fd00::5]:2379"].map(|text| text.parse().unwrap()).into(),
            published: Vec::new(),
        };
        let gw = "gw".parse().unwrap();
        let of = |rules, v4, uplinks| Ruleset { bridge: &gw, rules, guarded: Guarded { v4, v6: false }, uplinks };
        let all = of(&rules, true, vec!["eth0"]);
        let actual: Vec<_> = all.chains(&REJECT).into_iter().flat_map(|chain| chain.rules).collect();
        let masquerade = |family, subnets| {
            vec![eq(field(family, "saddr"), subnets), ne(meta(MetaKey::Oifname), value("gw")), MASQUERADE]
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
        assert!(json(&all).contains(r#""elem":["eth0"]"#));
        assert!(!actual.concat().contains(&nfproto("ipv6")));
        // Repeat to detect a dependence on hash set order.
        for _ in 0..16 {
            assert_eq!(all.fingerprint(), of(&rules, true, vec!["eth1"]).fingerprint());
        }
        assert_ne!(all.fingerprint(), of(&rules, false, vec!["eth0"]).fingerprint());
        assert_ne!(all.fingerprint(), of(&EgressRules::default(), true, vec!["eth0"]).fingerprint());
    }
}
