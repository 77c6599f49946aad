//! The source and destination NAT rules of an egress bridge.

use super::nft::{
    self, MASQUERADE, Rule, Statement, ct_dnat, eq, families, field, is_loopback, meta, ne, nfproto, oifname, port,
    port_range, value,
};
use model::{LinkName, PortProtocol};
use nftables::{
    expr::MetaKey,
    stmt::{NAT, NATFamily},
};
use plan::egress::{EgressRules, Publication};
use std::{collections::BTreeSet, ops::RangeInclusive};

/// The default ephemeral port range (net.ipv4.ip_local_port_range).
const EPHEMERAL: RangeInclusive<u16> = 32768..=60999;

/// The number of source ports below which masquerading also considers the ports that services usually listen on.
const MIN_SOURCE_PORTS: usize = 1024;

/// Builds the DNAT rules for published ports.
pub(super) fn published(egress: &EgressRules) -> Vec<Rule> {
    let mut rules = Vec::new();
    for Publication { ports, to } in &egress.published {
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

/// Builds the source NAT rules.
///
/// Source ports are mapped into a range that has no VXLAN, gossip or published port. Otherwise a container could send
/// from such a port, and conntrack would deliver that port's traffic to it as replies.
pub(super) fn masquerade(bridge: &LinkName, egress: &EgressRules) -> Vec<Rule> {
    let bridge = bridge.as_str();
    let leaving = ne(meta(MetaKey::Oifname), value(nft::escape(bridge)));
    let remap = |protocol: PortProtocol| {
        let published = egress.published.iter().filter(|published| published.ports.protocol == protocol);
        let taken = published.flat_map(|published| published.ports.host_ports()).chain(egress.closed_ports.clone());
        let port = Some(port_range(source_ports(&taken.collect())));
        let nat = NAT { addr: None, family: None, port, flags: None };
        [eq(meta(MetaKey::L4proto), value(protocol)), Statement::Masquerade(Some(nat))]
    };
    let remapped = [PortProtocol::Tcp, PortProtocol::Udp, PortProtocol::Sctp].map(remap);
    let mut rules = Vec::new();
    for (family, subnets) in families(&egress.prefixes) {
        let outbound = [eq(field(family, "saddr"), subnets), leaving.clone()];
        rules.extend(remapped.iter().map(|remap| [&outbound[..], remap].concat()));
        rules.push([&outbound[..], &[MASQUERADE]].concat());
    }
    // Hairpin NAT: a container would otherwise reply directly to a client on the same bridge, which port isolation
    // blocks.
    for (family, subnets) in families(&egress.prefixes).filter(|_| !egress.published.is_empty()) {
        if family == "ip" {
            rules.push(vec![is_loopback(field(family, "saddr")), oifname(bridge), MASQUERADE]);
        }
        rules.push(vec![eq(field(family, "saddr"), subnets), oifname(bridge), ct_dnat(), MASQUERADE]);
    }
    rules
}

/// Returns the longest run of ports that are not `taken`, preferably within or above the ephemeral range.
fn source_ports(taken: &BTreeSet<u16>) -> RangeInclusive<u16> {
    let longest = |ranges: &[RangeInclusive<u16>]| {
        ranges.iter().flat_map(|range| free_runs(range.clone(), taken)).max_by_key(ExactSizeIterator::len)
    };
    let high = longest(&[EPHEMERAL, 61000..=u16::MAX]).filter(|run| run.len() >= MIN_SOURCE_PORTS);
    high.or_else(|| longest(&[1024..=u16::MAX])).unwrap_or(EPHEMERAL)
}

/// Splits `range` at the `taken` ports.
fn free_runs(range: RangeInclusive<u16>, taken: &BTreeSet<u16>) -> Vec<RangeInclusive<u16>> {
    let inside = || taken.range(range.clone());
    let starts = [Some(*range.start())].into_iter().chain(inside().map(|port| port.checked_add(1)));
    let ends = inside().map(|port| port.saturating_sub(1)).chain([*range.end()]);
    starts.zip(ends).filter_map(|(start, end)| Some(start?..=end)).filter(|run| !run.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_ports_avoid_taken_ports() {
        for (taken, expected) in [
            (vec![4789..=4789, 7946..=7946], 32768..=60999),
            (vec![32768..=32768, 60999..=60999], 32769..=60998),
            (vec![40000..=40001], 40002..=60999),
            (vec![49152..=65535], 32768..=49151),
            (vec![32768..=60000], 61000..=65535),
            (vec![4789..=4789, 10000..=65535], 4790..=9999),
        ] {
            assert_eq!(source_ports(&taken.into_iter().flatten().collect()), expected);
        }
    }

    #[test]
    fn published_ports_become_dnat_rules() {
        let (v4, v6) = ((NATFamily::IP, "172.31.0.5"), (NATFamily::IP6, "fd00::ac1f:5"));
        let to = vec![v4.1.parse().unwrap(), v6.1.parse().unwrap()];
        let publication = |text: &str| Publication { ports: text.parse().unwrap(), to: to.clone() };
        let texts = ["8080:80", "192.0.2.1:53:53/udp", "7000-7001:9000-9001"];
        let rules = EgressRules { published: texts.map(publication).to_vec(), ..EgressRules::default() };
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
        assert_eq!(published(&rules), expected);
    }
}
