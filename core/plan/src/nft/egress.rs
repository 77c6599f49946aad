//! The table for the egress bridge: filtering, masquerading and published ports.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use model::{FindingCode, MacAddr, PortProtocol};

use super::element::Field;
use super::{Element, Table, Text, element, text};
use crate::egress::{EgressRules, HostForwarding, Publication};
use crate::overlay::{GATEWAY_BRIDGE, GATEWAY_PORT_PREFIX};
use crate::{Neighbor, SysctlFamily};

/// The table's name.
pub const NAME: &str = "trunkline-egress";

/// The default ephemeral port range (net.ipv4.ip_local_port_range).
const EPHEMERAL: RangeInclusive<u16> = 32768..=60999;
const ABOVE_EPHEMERAL: RangeInclusive<u16> = 61000..=u16::MAX;
const UNPRIVILEGED: RangeInclusive<u16> = 1024..=u16::MAX;

/// The number of source ports below which masquerading also considers the ports that services usually listen on.
const MIN_SOURCE_PORTS: usize = 1024;

/// Builds the table. If the bridge's ports have the [port filter](crate::port_filter), it drops what has skipped that.
pub fn table(egress: &EgressRules, host: &HostForwarding, has_port_filter: bool) -> Table {
    let (subnets4, subnets6) = text::by_family(egress.prefixes.iter().copied());
    let (servers4, servers6): (Vec<SocketAddr>, Vec<_>) = egress.closed_servers.iter().partition(|at| at.is_ipv4());
    let is_guarded = |family| egress.families().contains(&family) && !host.enabled_by_others.contains(&family);

    let rules = Text::new(include_str!("egress.nft"))
        .with("bridge", GATEWAY_BRIDGE)
        .with("port_prefix", GATEWAY_PORT_PREFIX)
        .with("clamp", super::mss_clamp::CLAMP)
        .with("checked", crate::port_filter::CHECKED)
        .when("if_filtered", has_port_filter)
        .with("subnets4", subnets4)
        .with("subnets6", subnets6)
        .with("closed_ports", Vec::from_iter(egress.closed_ports.iter().copied()))
        .with("closed_host_ports", Vec::from_iter(&egress.closed_ports | &egress.closed_host_ports))
        .with("closed_servers4", servers4)
        .with("closed_servers6", servers6)
        .when("if_guarded4", is_guarded(SysctlFamily::Ipv4))
        .when("if_guarded6", is_guarded(SysctlFamily::Ipv6))
        .with("tcp_ports", free_ports(egress, PortProtocol::Tcp))
        .with("udp_ports", free_ports(egress, PortProtocol::Udp))
        .with("sctp_ports", free_ports(egress, PortProtocol::Sctp))
        .when("if_published", !egress.published.is_empty())
        .with("published", Text::from_iter(egress.published.iter().flat_map(destination_nat)));

    let mut table = Table::rejecting(NAME, FindingCode::ConfigurationDrift, rules);
    table.elements.extend(elements(&egress.sources, &egress.host_clients));
    for (set, names) in [("uplinks", &host.uplinks), ("open_bridges", &host.open_bridges), ("routed", &host.routed)] {
        table.elements.extend(names.iter().map(|name| Element::new(set, [Field::Name(name.clone())])));
    }
    if let Ok(bridge) = GATEWAY_BRIDGE.parse() {
        table.forwarded.insert(bridge, egress.prefixes.clone());
    }
    table
}

/// Returns the elements for some of [`EgressRules::sources`] and [`EgressRules::host_clients`].
pub fn elements(sources: &BTreeSet<Neighbor>, host_clients: &BTreeSet<MacAddr>) -> Vec<Element> {
    let clients = host_clients.iter().map(|mac| Element::new("host_clients", [Field::Mac(*mac)]));
    sources.iter().copied().map(Element::pair).chain(clients).collect()
}

/// Builds the rules for one mapping of published ports.
fn destination_nat(Publication { ports, to: targets }: &Publication) -> Vec<Text> {
    let mut rules = Vec::new();
    for &to in targets {
        if ports.address.is_some_and(|address| address.is_ipv4() != to.is_ipv4()) {
            continue;
        }

        let destination = match ports.address {
            Some(address) => Text::new("${ip} daddr ${address}").with("address", address),
            None => Text::new(element::for_family(["meta nfproto ipv4", "meta nfproto ipv6"], to)),
        };
        let rule = Text::new("${destination} ${protocol} dport ${ports} dnat ${ip} to ${target}")
            .with("destination", destination)
            .with("protocol", ports.protocol)
            .with("ip", element::for_family(["ip", "ip6"], to));

        if ports.host == ports.endpoint {
            // DNAT without a port preserves the destination port, so one rule covers the range.
            rules.push(rule.with("ports", ports.host_ports()).with("target", to));
            continue;
        }

        let target = element::for_family(["${address}:${port}", "[${address}]:${port}"], to);
        let rule = rule.with("target", target).with("address", to);
        for (host, endpoint) in ports.host_ports().zip(ports.endpoint..=u16::MAX) {
            rules.push(rule.clone().with("ports", host).with("port", endpoint));
        }
    }
    rules
}

/// Returns the source ports for masquerading, which are neither published nor closed.
fn free_ports(egress: &EgressRules, protocol: PortProtocol) -> RangeInclusive<u16> {
    let mut taken = egress.closed_ports.clone();
    for published in &egress.published {
        if published.ports.protocol == protocol {
            taken.extend(published.ports.host_ports());
        }
    }
    source_ports(&taken)
}

/// Returns the longest run of ports that are not `taken`, preferably within or above the ephemeral range.
fn source_ports(taken: &BTreeSet<u16>) -> RangeInclusive<u16> {
    let high_runs = [free_runs(EPHEMERAL, taken), free_runs(ABOVE_EPHEMERAL, taken)].concat();
    if let Some(run) = high_runs.into_iter().max_by_key(ExactSizeIterator::len)
        && run.len() >= MIN_SOURCE_PORTS
    {
        return run;
    }

    free_runs(UNPRIVILEGED, taken).into_iter().max_by_key(ExactSizeIterator::len).unwrap_or(EPHEMERAL)
}

/// Splits `range` at the `taken` ports.
fn free_runs(range: RangeInclusive<u16>, taken: &BTreeSet<u16>) -> Vec<RangeInclusive<u16>> {
    let mut runs = Vec::new();
    let mut start = *range.start();
    let end = *range.end();
    for &port in taken.range(range) {
        if port > start {
            runs.push(start..=port - 1);
        }
        if port == end {
            return runs;
        }
        start = port + 1;
    }

    runs.push(start..=end);
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::single_range_in_vec_init, reason = "each case is a list of ranges")]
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
}
