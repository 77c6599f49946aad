//! Our own nftables table, as `nft -f` reads it.

use super::forwarding::Guarded;
use ipnet::IpNet;
use model::LinkName;
use plan::egress::{EgressRules, Publication};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fmt::Write,
    hash::{DefaultHasher, Hash, Hasher},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::RangeInclusive,
};

/// The name of a bridge's table. nft takes letters, digits and few signs in a name, a link's may have others.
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

/// A link's name as nft reads it: in quotes, in which `*` at the end is a wildcard unless escaped.
pub(super) fn quoted(link: &str) -> String {
    match link.strip_suffix('*') {
        Some(head) => format!("\"{head}\\*\""),
        None => format!("\"{link}\""),
    }
}

/// The table goes, whether it is there or not: added first, for a deletion of what is not there is an error, and that
/// fails the whole transaction. Earlier versions had one of the bridge family, too.
pub(super) fn nothing(bridge: &LinkName) -> String {
    let table = table(bridge);
    ["inet", "bridge"].map(|family| format!("add table {family} {table}\ndelete table {family} {table}\n")).concat()
}

/// How a packet is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Refusal {
    /// The sender is told, and need not wait: the kernel's nft_reject_inet.
    Told,
    /// For kernels without.
    Silent,
}

/// What the rules are made of.
pub(super) struct Ruleset<'a> {
    pub(super) bridge: &'a LinkName,
    pub(super) rules: &'a EgressRules,
    pub(super) guarded: Guarded,
    /// The links between which nothing is forwarded as long as forwarding is on for the bridge alone.
    pub(super) uplinks: Vec<&'a str>,
}

#[derive(Debug, Hash)]
struct Chain {
    name: &'static str,
    hook: Option<&'static str>,
    rules: Vec<String>,
}

/// The ports that clients have by default (net.ipv4.ip_local_port_range), or the most of them in a row that are not the
/// cluster's own.
fn client_ports(closed: &BTreeSet<u16>) -> RangeInclusive<u16> {
    const CLIENTS: RangeInclusive<u16> = 32768..=60999;
    let ends = closed.range(CLIENTS).copied().chain([CLIENTS.end() + 1]);
    let free = ends.scan(*CLIENTS.start(), |start, end| Some(std::mem::replace(start, end + 1)..=end - 1));
    free.max_by_key(ExactSizeIterator::len).unwrap_or(CLIENTS)
}

fn list(of: impl IntoIterator<Item = impl ToString>) -> Option<String> {
    let list: Vec<_> = of.into_iter().map(|item| item.to_string()).collect();
    (!list.is_empty()).then(|| format!("{{ {} }}", list.join(", ")))
}

/// The prefixes of a family as a set; none if there are none.
fn prefixes(all: &[IpNet], v4: bool) -> Option<String> {
    list(all.iter().filter(|prefix| prefix.addr().is_ipv4() == v4).map(IpNet::trunc))
}

impl Ruleset<'_> {
    /// The comment of each rule, by which other rules are told from these. The uplinks are not in it: what matters is
    /// that none is missing.
    fn mark(&self) -> String {
        let mut hasher = DefaultHasher::new();
        self.chains(Refusal::Told).hash(&mut hasher);
        format!("rules {:016x}", hasher.finish())
    }

    /// Whether a table, as `nft -j list table` has it, has all of these rules and no others. An emptied or changed
    /// chain is one that lets everything pass.
    pub(super) fn is_in(&self, listed: &Value) -> bool {
        let items = || listed.get("nftables").and_then(Value::as_array).into_iter().flatten();
        let mark = self.mark();
        let ours = |rule: &&Value| rule.get("comment").and_then(Value::as_str) == Some(&mark);
        let rules: Vec<_> = items().filter_map(|item| item.get("rule")).collect();
        let wanted = self.chains(Refusal::Told).iter().map(|chain| chain.rules.len()).sum::<usize>();
        let elements = items().filter_map(|item| item.get("set")?.get("elem")?.as_array()).flatten();
        let uplinks: Vec<_> = elements.filter_map(Value::as_str).collect();
        rules.len() == wanted && rules.iter().all(ours) && self.uplinks.iter().all(|link| uplinks.contains(link))
    }

    /// The table in place of any that was there.
    pub(super) fn text(&self, refusal: Refusal) -> String {
        let uplinks = list(self.uplinks.iter().map(|link| quoted(link)));
        let elements = uplinks.map(|list| format!("elements = {list}")).unwrap_or_default();
        let mark = self.mark();
        let chain = |Chain { name, hook, rules }: Chain| {
            let hook = hook.map(|hook| format!("    type {hook}; policy accept;\n")).unwrap_or_default();
            let rules: String = rules.iter().map(|rule| format!("    {rule} comment \"{mark}\"\n")).collect();
            format!("  chain {name} {{\n{hook}{rules}  }}\n")
        };
        // A chain is named in a rule after it is made.
        let chains: String = self.chains(refusal).into_iter().map(chain).collect();
        let table = table(self.bridge);
        let set = format!("  set uplinks {{\n    type ifname\n    {elements}\n  }}\n");
        format!("{}table inet {table} {{\n{set}{chains}}}\n", nothing(self.bridge))
    }

    fn chains(&self, refusal: Refusal) -> Vec<Chain> {
        let name = quoted(self.bridge.as_str());
        let refuse = match refusal {
            Refusal::Told => "reject with icmpx type admin-prohibited",
            Refusal::Silent => "drop",
        };
        let texts = |rules: &[&str]| rules.iter().map(|rule| (*rule).to_owned()).collect::<Vec<_>>();
        let mut forward = vec![
            format!("iifname {name} tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu"),
            format!("oifname {name} tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu"),
            // The host's own traffic is never forwarded. This ends flows that older rules translated for others.
            format!("oifname {name} ct original ip daddr 127.0.0.0/8 drop"),
            format!("iifname {name} jump outward"),
            format!("oifname {name} ct state established,related accept"),
            format!("oifname {name} ct status dnat accept"),
            format!("oifname {name} drop"),
        ];
        forward.extend(self.guard());
        let mut outward = self.closed(refuse);
        outward.extend(texts(&["ct state established,related accept", "ct status dnat accept"]));
        outward.extend([format!("oifname {name} drop"), "accept".to_owned()]);
        let to_host = [
            // The host's own flows to ports that are published on its loopback addresses, too.
            "ct state established,related accept",
            "ip daddr 127.0.0.0/8 drop",
            "icmp type echo-request accept",
            "icmpv6 type { echo-request, nd-neighbor-solicit, nd-neighbor-advert } accept",
            "meta l4proto { tcp, udp } th dport 53 accept",
            refuse,
        ];
        // Senders are looked at before connection tracking (-200) takes their packets for somebody's answers.
        let from_port = vec![format!("iifname {name} jump sender")];
        let mut tracked = vec![
            format!(
                "iifname {name} icmp type {{ destination-unreachable, source-quench, redirect, time-exceeded, \
                 parameter-problem }} jump error"
            ),
            format!(
                "iifname {name} icmpv6 type {{ destination-unreachable, packet-too-big, time-exceeded, \
                 parameter-problem }} jump error"
            ),
        ];
        // From a container's address in its overlay come answers alone, those of published ports.
        let local = |family| if family == "ip6" { " ip6 saddr != { ::, fe80::/10 }" } else { "" };
        let begins =
            |(family, set)| format!("iifname {name} ct state new {family} saddr != {set}{} drop", local(family));
        tracked.extend(self.families().map(begins));
        let mut chains = vec![
            Chain { name: "sender", hook: None, rules: self.sender() },
            Chain { name: "error", hook: None, rules: self.error() },
            Chain { name: "to_host", hook: None, rules: texts(&to_host) },
            Chain { name: "outward", hook: None, rules: outward },
            Chain { name: "senders", hook: Some("filter hook prerouting priority -300"), rules: from_port },
            Chain { name: "tracked", hook: Some("filter hook prerouting priority -150"), rules: tracked },
            Chain {
                name: "input",
                hook: Some("filter hook input priority 0"),
                rules: vec![format!("iifname {name} jump to_host")],
            },
            Chain { name: "forward", hook: Some("filter hook forward priority 0"), rules: forward },
            Chain { name: "postrouting", hook: Some("nat hook postrouting priority 100"), rules: self.masquerade() },
        ];
        if !self.rules.published.is_empty() {
            let jump = "fib daddr type local jump published";
            // DNAT runs before the kernel rejects loopback destinations (net/ipv4/route.c, `ip_route_input_slow`).
            // Leave such packets untranslated instead of dropping them: other software may use `route_localnet`.
            let from_others = texts(&["ip daddr 127.0.0.0/8 return", "ip6 daddr ::1 return", jump]);
            chains.extend([
                Chain { name: "published", hook: None, rules: self.published() },
                Chain { name: "from_others", hook: Some("nat hook prerouting priority -100"), rules: from_others },
                Chain { name: "from_host", hook: Some("nat hook output priority -100"), rules: texts(&[jump]) },
            ]);
        }
        chains
    }

    /// What is sent to a published port goes to its container.
    fn published(&self) -> Vec<String> {
        let mut rules = Vec::new();
        for Publication { ports, to } in &self.rules.published {
            for to in to.iter().filter(|to| ports.address.is_none_or(|address| address.is_ipv4() == to.is_ipv4())) {
                let (family, nfproto) = if to.is_ipv4() { ("ip", "ipv4") } else { ("ip6", "ipv6") };
                let at = match ports.address {
                    Some(address) => format!("{family} daddr {address}"),
                    None => format!("meta nfproto {nfproto}"),
                };
                let protocol = ports.protocol;
                let rule = |dport: String, to: String| format!("{at} {protocol} dport {dport} dnat {family} to {to}");
                if ports.host == ports.endpoint {
                    // Without a port it stays as it is.
                    let all = ports.host_ports();
                    rules.push(rule(format!("{}-{}", all.start(), all.end()), to.to_string()));
                    continue;
                }
                for (port, inner) in ports.host_ports().zip(ports.endpoint..) {
                    rules.push(rule(port.to_string(), SocketAddr::new(*to, inner).to_string()));
                }
            }
        }
        rules
    }

    /// Each family's word in a rule, with the bridge's prefixes of that family.
    fn families(&self) -> impl Iterator<Item = (&'static str, String)> {
        let of = |v4, family| Some((family, prefixes(&self.rules.prefixes, v4)?));
        [of(true, "ip"), of(false, "ip6")].into_iter().flatten()
    }

    /// Masquerading would keep a sender's port where it is free. From the hosts' VXLAN port, or one that another
    /// container has published, he would be sent what others send to that port: connection tracking takes it for his
    /// answers. So he gets one of those that clients have.
    fn masquerade(&self) -> Vec<String> {
        let name = quoted(self.bridge.as_str());
        let ports = client_ports(&self.rules.closed_ports);
        // To a container a neighbour that uses its published port is the host: it would answer a neighbour directly,
        // which its port of the bridge does not let through.
        let inward = self.families().flat_map(|(family, set)| {
            let loopback = (family == "ip").then(|| format!("ip saddr 127.0.0.0/8 oifname {name} masquerade"));
            loopback.into_iter().chain([format!("{family} saddr {set} oifname {name} ct status dnat masquerade")])
        });
        let inward: Vec<String> = inward.filter(|_| !self.rules.published.is_empty()).collect();
        let rules = self.families().flat_map(|(family, set)| {
            let outward = format!("{family} saddr {set} oifname != {name}");
            [
                format!("{outward} meta l4proto {{ tcp, udp }} masquerade to :{}-{}", ports.start(), ports.end()),
                format!("{outward} masquerade"),
            ]
        });
        rules.chain(inward).collect()
    }

    /// Nobody sends in another's name. A container's packets come from addresses that the host has its route to by the
    /// bridge, and those on the bridge itself from the MAC address that is made of them (`plan::overlay`), which the
    /// bridge's ports see to.
    fn sender(&self) -> Vec<String> {
        let mut rules = vec![
            // `route_localnet` disables these two kernel checks on the bridge. Replies to the host's loopback clients
            // pass, because they are still addressed to the bridge at this point.
            "ip saddr 127.0.0.0/8 drop".to_owned(),
            "ip daddr 127.0.0.0/8 drop".to_owned(),
            "meta nfproto ipv4 fib saddr . iif oif missing drop".to_owned(),
            // Who has no address yet looks whether one is free (RFC 4862 section 5.4.2).
            "ip6 saddr != :: fib saddr . iif oif missing drop".to_owned(),
        ];
        let v4 = self.rules.prefixes.iter().filter(|prefix| prefix.addr().is_ipv4());
        let open = v4.map(|prefix| 32 - u32::from(prefix.prefix_len())).max().unwrap_or_default();
        // Four bits at a time: nftables compares two fields of a packet only by a list of pairs.
        for (family, set) in self.families() {
            for shift in (0..open).step_by(4) {
                let pair = |bits: u32| {
                    let [a, b, c, d] = (bits << shift).to_be_bytes();
                    let mac = format!("00:00:{a:02x}:{b:02x}:{c:02x}:{d:02x}");
                    let address: IpAddr = match family {
                        "ip" => Ipv4Addr::from(bits << shift).into(),
                        _ => Ipv6Addr::from(u128::from(bits << shift)).into(),
                    };
                    (mac, address)
                };
                let (mac, address) = pair(15);
                let pairs = (0..16).map(pair).map(|(mac, address)| format!("{mac} . {address}"));
                let pairs = pairs.collect::<Vec<_>>().join(", ");
                rules.push(format!(
                    "{family} saddr {set} ether saddr & {mac} . {family} saddr & {address} != {{ {pairs} }} drop"
                ));
            }
        }
        rules
    }

    /// An ICMP error is about a flow that a container is part of. Others would change path MTUs of the host and of whom
    /// it talks to.
    fn error(&self) -> Vec<String> {
        let of_containers = self.families().flat_map(|(family, set)| {
            ["original", "reply"].map(|direction| format!("ct {direction} {family} saddr {set} return"))
        });
        of_containers.chain(["drop".to_owned()]).collect()
    }

    /// What the outside world is without: the cluster's own ports and servers.
    fn closed(&self, refuse: &str) -> Vec<String> {
        let ports = list(&self.rules.closed_ports);
        let ports = ports.map(|set| format!("meta l4proto {{ tcp, udp }} th dport {set} {refuse}"));
        let servers = |v4: bool| {
            let of_family = self.rules.closed_servers.iter().filter(|server| server.is_ipv4() == v4);
            list(of_family.map(|server: &SocketAddr| format!("{} . {}", server.ip(), server.port())))
        };
        let v4 = servers(true).map(|set| format!("meta l4proto {{ tcp, udp }} ip daddr . th dport {set} {refuse}"));
        let v6 = servers(false).map(|set| format!("meta l4proto {{ tcp, udp }} ip6 daddr . th dport {set} {refuse}"));
        ports.into_iter().chain(v4).chain(v6).collect()
    }

    /// The host is no router for others just because containers leave by it. A neighbour on an uplink reaches nothing
    /// behind the host but published ports, whatever link comes later. The bridges of containers and virtual machines
    /// still lead out: Docker may start while nobody is here to make way for it.
    fn guard(&self) -> Vec<String> {
        let families = [(self.guarded.v4, "ipv4"), (self.guarded.v6, "ipv6")];
        let rules = families.into_iter().filter(|(guarded, _)| *guarded).flat_map(|(_, family)| {
            ["oifname @uplinks drop", "ct state established,related accept", "ct status dnat accept", "drop"]
                .map(|rule| format!("meta nfproto {family} iifname @uplinks {rule}"))
        });
        rules.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_nft_would_not_take() {
        assert_eq!(table(&"tl-gw.1".parse().unwrap()), "trunkline-tl-gw.1");
        assert_eq!(table(&"a*".parse().unwrap()), "trunkline-0x612a");
        assert_eq!(quoted("a*"), "\"a\\*\"");
    }

    #[test]
    fn ports_of_clients_are_none_of_the_clusters() {
        assert_eq!(client_ports(&[4789, 7946].into()), 32768..=60999);
        assert_eq!(client_ports(&[32768, 60999].into()), 32769..=60998);
        assert_eq!(client_ports(&[40000, 40001].into()), 40002..=60999);
        assert_eq!(client_ports(&[50000].into()), 32768..=49999);
    }

    #[test]
    fn what_is_published() {
        let to = vec!["172.31.0.5".parse().unwrap(), "fd00::ac1f:5".parse().unwrap()];
        let publication = |text: &str| Publication { ports: text.parse().unwrap(), to: to.clone() };
        let texts = ["8080:80", "192.0.2.1:53:53/udp", "7000-7001:9000-9001"];
        let rules = EgressRules { published: texts.map(publication).to_vec(), ..EgressRules::default() };
        let gw = "gw".parse().unwrap();
        let of = |rules| Ruleset { bridge: &gw, rules, guarded: Guarded { v4: false, v6: false }, uplinks: vec![] };
        let expected = [
            "meta nfproto ipv4 tcp dport 8080 dnat ip to 172.31.0.5:80",
            "meta nfproto ipv6 tcp dport 8080 dnat ip6 to [fd00::ac1f:5]:80",
            "ip daddr 192.0.2.1 udp dport 53-53 dnat ip to 172.31.0.5",
            "meta nfproto ipv4 tcp dport 7000 dnat ip to 172.31.0.5:9000",
            "meta nfproto ipv4 tcp dport 7001 dnat ip to 172.31.0.5:9001",
            "meta nfproto ipv6 tcp dport 7000 dnat ip6 to [fd00::ac1f:5]:9000",
            "meta nfproto ipv6 tcp dport 7001 dnat ip6 to [fd00::ac1f:5]:9001",
        ];
        assert_eq!(of(&rules).published(), expected);
        assert!(!of(&EgressRules::default()).text(Refusal::Told).contains("dnat ip"));
    }

    #[test]
    fn what_the_rules_are_made_of() {
        let rules = EgressRules {
            prefixes: ["172.31.0.1/20", "10.0.0.0/24", "fd00::/64"].map(|text| text.parse().unwrap()).to_vec(),
            closed_ports: [4789, 7946].into(),
            closed_servers: ["192.0.2.5:2379", "[fd00::5]:2379"].map(|text| text.parse().unwrap()).into(),
            published: Vec::new(),
        };
        let gw = "gw".parse().unwrap();
        let of = |rules, v4, uplinks| Ruleset { bridge: &gw, rules, guarded: Guarded { v4, v6: false }, uplinks };
        let all = of(&rules, true, vec!["eth0"]);
        let text = all.text(Refusal::Told);
        for part in [
            "ip saddr { 172.31.0.0/20, 10.0.0.0/24 } oifname != \"gw\" masquerade comment",
            "ip6 saddr { fd00::/64 } oifname != \"gw\" masquerade comment",
            "th dport { 4789, 7946 } reject",
            "ip daddr . th dport { 192.0.2.5 . 2379 } reject",
            "ip6 daddr . th dport { fd00::5 . 2379 } reject",
            "elements = { \"eth0\" }",
            "meta nfproto ipv4 iifname @uplinks",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("nfproto ipv6"));
        assert_eq!(all.mark(), of(&rules, true, vec!["eth1"]).mark());
        assert_ne!(all.mark(), of(&rules, false, vec!["eth0"]).mark());
        assert_ne!(all.mark(), of(&EgressRules::default(), true, vec!["eth0"]).mark());
    }
}
