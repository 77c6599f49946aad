//! The host's rules for VXLAN packets, which do three things.
//!
//! - They accept an overlay's packets only from the cluster's hosts and its configured peer.
//! - They exempt these packets from connection tracking. VXLAN derives the source port from the inner flow (RFC 7348
//!   section 5), so each direction of every overlay connection would take an entry in the host's table.
//! - They keep containers behind other software's NAT, such as Docker's, away from the VXLAN ports. Masquerading
//!   preserves source ports. If a container sends from the VXLAN port, connection tracking treats tracked packets that
//!   come back as replies, and delivers them to the container. If it sends to that port, its packets appear to come
//!   from this host, and pass the other hosts' rules.
//!
//! The rules depend only on the ports. Hosts and overlays are set elements, so the cost per packet does not grow with
//! them. The rules do not use `ct` expressions, which would enable connection tracking on hosts that do not need it.

use super::{
    nft::{Chain, Family, Hook, Table},
    nft_rule::{
        Base,
        Comparison::{Equal, NotEqual},
        Expression, Meta, Verdict, compare, counter, destination_address_type, interface, load, lookup, meta, notrack,
        source_address_type, verdict,
    },
    nft_set::{Field, Set},
};
use crate::{VxlanPolicy, VxlanSenders};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// The bridges that are known to have only containers behind them. Any other bridge may be the underlay.
const DOCKER_BRIDGES: [&str; 2] = ["docker0", "docker_gwbridge"];

/// The kinds of interfaces through which container runtimes connect containers to the host.
const CONTAINER_LINK_KINDS: [&str; 2] = ["bridge", "veth"];

/// The offsets of the ports and the VNI from the start of the UDP header.
const SOURCE_PORT: u32 = 0;
const DESTINATION_PORT: u32 = 2;
const VNI: u32 = 12;

/// NF_IP_PRI_RAW, which precedes connection tracking.
const RAW_PRIORITY: i32 = -300;

/// The addresses of the cluster's hosts, for IPv4 and IPv6.
const MEMBERS: [&str; 2] = ["members4", "members6"];
/// The configured peers with the port and VNI of their overlay, for IPv4 and IPv6.
const PEERS: [&str; 2] = ["peers4", "peers6"];
/// The overlays that accept only members and peers.
const RESTRICTED: &str = "restricted";
/// The overlays that are exempt from connection tracking.
const UNTRACKED: &str = "untracked";

const SETS: [(&str, &[Field]); 6] = [
    (MEMBERS[0], &[Field::Ipv4]),
    (MEMBERS[1], &[Field::Ipv6]),
    (PEERS[0], &[Field::Ipv4, Field::Port, Field::Vni]),
    (PEERS[1], &[Field::Ipv6, Field::Port, Field::Vni]),
    (RESTRICTED, &[Field::Port, Field::Vni]),
    (UNTRACKED, &[Field::Port, Field::Vni]),
];

/// Builds the table that guards `ports`, without set elements. It has no rules if there are no ports.
pub(super) fn table(ports: &BTreeSet<u16>) -> Table {
    let chain = |name, hook, priority, rules: fn(u16) -> Vec<Vec<Expression>>| Chain {
        name,
        hook,
        priority,
        rules: ports.iter().copied().flat_map(rules).collect(),
    };
    Table {
        family: Family::Inet,
        name: "trunkline-vxlan".into(),
        sets: SETS.map(|(name, fields)| Set::new(name, fields)).into(),
        chains: vec![
            chain("received", Hook::Prerouting, RAW_PRIORITY, received),
            chain("sent", Hook::Output, RAW_PRIORITY, sent),
            chain("input", Hook::Input, 0, input),
            // Run after source NAT (priority 100), but before the connection tracking entry is confirmed.
            chain("translated", Hook::Postrouting, 200, translated),
        ],
    }
}

/// Returns the keys that each of the table's sets should have.
pub(super) fn elements(policy: &VxlanPolicy) -> BTreeMap<&'static str, BTreeSet<Vec<u8>>> {
    let mut sets: BTreeMap<_, BTreeSet<_>> = SETS.iter().map(|(name, _)| (*name, BTreeSet::new())).collect();
    let mut add = |set, key| sets.entry(set).or_default().extend([key]);
    let split = |address: &IpAddr| match address {
        IpAddr::V4(address) => (0, address.octets().to_vec()),
        IpAddr::V6(address) => (1, address.octets().to_vec()),
    };
    policy.members.iter().map(split).for_each(|(family, address)| add(MEMBERS[family], address));
    for ((port, vni), senders) in &policy.overlays {
        let overlay = [&port.to_be_bytes()[..], &[0, 0], &(vni.get() << 8).to_be_bytes()].concat();
        if let VxlanSenders::MembersAnd(peer) = senders {
            let (family, address) = split(peer);
            add(PEERS[family], [address, overlay.clone()].concat());
        }
        if !policy.tracked.contains(port) {
            add(UNTRACKED, overlay.clone());
        }
        if *senders != VxlanSenders::Any {
            add(RESTRICTED, overlay);
        }
    }
    sets
}

fn udp(offset: u32, port: u16) -> Vec<Expression> {
    let protocol = [meta(Meta::Transport, 0), compare(0, Equal, &[17])];
    [protocol, [load(Base::Transport, offset, 2, 0), compare(0, Equal, &port.to_be_bytes())]].concat()
}

/// Builds the expressions that load the port and the VNI, starting at register `to`.
fn overlay(to: u32) -> [Expression; 2] {
    [load(Base::Transport, DESTINATION_PORT, 2, to), load(Base::Transport, VNI, 3, to + 1)]
}

/// Exempts packets for this host. Forwarded packets stay tracked, because NAT and `translated` depend on it.
fn received(port: u16) -> Vec<Vec<Expression>> {
    let is_not_forwarded =
        [destination_address_type(0), compare(0, NotEqual, &u32::from(libc::RTN_UNICAST).to_ne_bytes())];
    let is_exempt = [lookup(UNTRACKED, 0, true)];
    vec![[&udp(DESTINATION_PORT, port)[..], &overlay(0), &is_exempt, &is_not_forwarded, &[notrack()]].concat()]
}

fn sent(port: u16) -> Vec<Vec<Expression>> {
    vec![[&udp(DESTINATION_PORT, port)[..], &overlay(0), &[lookup(UNTRACKED, 0, true), notrack()]].concat()]
}

fn input(port: u16) -> Vec<Vec<Expression>> {
    let rule = |matches: &[&[Expression]], then| [udp(DESTINATION_PORT, port), matches.concat(), vec![verdict(then)]];
    let source = |family: usize| {
        let (number, offset, length) = [(libc::NFPROTO_IPV4, 12, 4), (libc::NFPROTO_IPV6, 8, 16)][family];
        [meta(Meta::Family, 0), compare(0, Equal, &[number as u8]), load(Base::Network, offset, length, 0)]
    };
    let mut rules = Vec::from(DOCKER_BRIDGES.map(|name| rule(&[&interface(Meta::Device, name)], Verdict::Drop)));
    rules.extend([0, 1].map(|family| rule(&[&source(family), &[lookup(MEMBERS[family], 0, true)]], Verdict::Accept)));
    rules.extend([(0, 1), (1, 4)].map(|(family, next_register)| {
        rule(&[&source(family), &overlay(next_register), &[lookup(PEERS[family], 0, true)]], Verdict::Accept)
    }));
    // Accept other VNIs instead of dropping ours, because IPv6 reassembles packets after this hook. A first fragment
    // that ends before the VNI matches no lookup.
    rules.push(rule(&[&overlay(0), &[lookup(RESTRICTED, 0, false)]], Verdict::Accept));
    rules.push(rule(&[&[counter()]], Verdict::Drop));
    rules.iter().map(|parts| parts.concat()).collect()
}

fn translated(port: u16) -> Vec<Vec<Expression>> {
    let has_host_address = [source_address_type(0), compare(0, Equal, &u32::from(libc::RTN_LOCAL).to_ne_bytes())];
    let rule = |kind, offset| {
        let forwarded = interface(Meta::DeviceKind, kind);
        [&udp(offset, port)[..], &forwarded, &has_host_address, &[verdict(Verdict::Drop)]].concat()
    };
    CONTAINER_LINK_KINDS.iter().flat_map(|kind| [SOURCE_PORT, DESTINATION_PORT].map(|at| rule(kind, at))).collect()
}
