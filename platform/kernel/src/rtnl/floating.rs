//! The rules for an overlay's floating IPs, which are part of its anti-spoofing table.
//!
//! A VXLAN device with `proxy` consumes all ARP, and all neighbor solicitations that have code 0 (`vxlan_xmit` in
//! drivers/net/vxlan/vxlan_core.c). Messages about a floating IP must reach the other hosts, so the bridge changes
//! their EtherType or code on the way to the device, and the receiving bridge changes it back. Checksums need no
//! update, because nothing verifies them in between.

use super::{
    nft::{Chain, Hook},
    nft_rule::{
        Base,
        Comparison::{Equal, NotEqual},
        Expression, Meta, Verdict, compare, interface, load, lookup, meta, overwrite, verdict,
    },
    nft_set::{Field, Set},
};
use plan::floating::{FloatingIps, TUNNELED_ARP};
use plan::overlay::VXLAN;
use std::net::IpAddr;

const FLOATING4: &str = "floating4";
const FLOATING6: &str = "floating6";

const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;

// Offsets in the Ethernet, ARP and ICMPv6 headers (RFC 826, and RFC 4861 sections 4.3 and 4.4).
const ETHER_TYPE: u32 = 12;
const ARP_OPERATION: u32 = 6;
const ARP_SENDER: u32 = 14;
const ARP_TARGET: u32 = 24;
const ICMP_CODE: u32 = 1;
const NDP_TARGET: u32 = 8;

const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The code of a solicitation between the hosts. A receiver would discard it (RFC 4861 section 7.1.1).
const TUNNELED_CODE: u8 = 1;

/// Messages are changed after all other chains, and restored before them, so that those chains see the original.
const PRIORITY: i32 = 1000;

/// Returns the sets of floating IPs, or nothing if there are none.
pub(super) fn sets(floating: &FloatingIps) -> Vec<Set> {
    if floating.addresses.is_empty() {
        return Vec::new();
    }
    let (mut v4, mut v6) = (Vec::new(), Vec::new());
    for address in &floating.addresses {
        match address {
            IpAddr::V4(address) => v4.push(address.octets().to_vec()),
            IpAddr::V6(address) => v6.push(address.octets().to_vec()),
        }
    }
    vec![
        Set { keys: v4, ..Set::new(FLOATING4, &[Field::Ipv4]) },
        Set { keys: v6, ..Set::new(FLOATING6, &[Field::Ipv6]) },
    ]
}

/// Returns the conditions that an IPv4 and an IPv6 packet are not from a floating IP.
pub(super) fn other_sources(floating: &FloatingIps) -> [Vec<Expression>; 2] {
    if floating.addresses.is_empty() {
        return Default::default();
    }
    [
        vec![load(Base::Network, 12, 4, 0), lookup(FLOATING4, 0, false)],
        vec![load(Base::Network, 8, 16, 0), lookup(FLOATING6, 0, false)],
    ]
}

/// Builds the rules that accept the messages that can change only a floating IP's neighbor entries.
pub(super) fn claim_rules(floating: &FloatingIps) -> Vec<Vec<Expression>> {
    if floating.addresses.is_empty() {
        return Vec::new();
    }
    let claims = [
        [&protocol(ARP)[..], &is_floating4(ARP_SENDER)].concat(),
        [&icmpv6(&[SOLICITATION])[..], &is_floating6(Base::Network, 8)].concat(),
        [&icmpv6(&[ADVERTISEMENT])[..], &is_floating6(Base::Transport, NDP_TARGET)].concat(),
    ];
    claims.into_iter().map(|claim| [claim, vec![verdict(Verdict::Accept)]].concat()).collect()
}

/// Builds the chains that get messages about floating IPs past the proxy, or nothing if they are not needed.
pub(super) fn chains(floating: &FloatingIps) -> Vec<Chain> {
    if !floating.has_proxy {
        return Vec::new();
    }
    // The next host would turn an endpoint's frame of this type into ARP that no rule has checked.
    let mut vxlan = VXLAN.as_bytes().to_vec();
    vxlan.resize(libc::IFNAMSIZ, 0);
    let from_endpoint = [meta(Meta::Device, 0), compare(0, NotEqual, &vxlan)];
    let forged = [&protocol(TUNNELED_ARP)[..], &from_endpoint, &[verdict(Verdict::Drop)]].concat();
    let (plain, tunneled) = ((ARP, 0), (TUNNELED_ARP, TUNNELED_CODE));
    vec![
        Chain {
            name: "floating_in",
            hook: Hook::Prerouting,
            priority: -PRIORITY,
            rules: [vec![forged], rewrite(Meta::Device, tunneled, plain)].concat(),
        },
        Chain {
            name: "floating_out",
            hook: Hook::Postrouting,
            priority: PRIORITY,
            rules: rewrite(Meta::OutputDevice, plain, tunneled),
        },
    ]
}

/// Builds the rules that replace an EtherType and an ICMPv6 code in the messages about floating IPs whose `device` is
/// the VXLAN device.
fn rewrite(device: Meta, from: (u16, u8), to: (u16, u8)) -> Vec<Vec<Expression>> {
    // Unlike `meta protocol`, the header excludes frames with a VLAN tag, which pass the proxy anyway.
    let is_arp = [load(Base::LinkLayer, ETHER_TYPE, 2, 0), compare(0, Equal, &from.0.to_be_bytes())];
    let is_reply = [load(Base::Network, ARP_OPERATION, 2, 0), compare(0, Equal, &[0, 2])];
    let set_type = overwrite(Base::LinkLayer, ETHER_TYPE, &to.0.to_be_bytes());
    let vxlan = interface(device, VXLAN);
    vec![
        // A request for a floating IP, which includes gratuitous ARP.
        [&is_arp[..], &vxlan, &is_floating4(ARP_TARGET), &set_type].concat(),
        // A reply from its holder. The holder's own requests for other addresses are left to the proxy.
        [&is_arp[..], &vxlan, &is_reply, &is_floating4(ARP_SENDER), &set_type].concat(),
        [
            &icmpv6(&[SOLICITATION, from.1])[..],
            &vxlan,
            &is_floating6(Base::Transport, NDP_TARGET),
            &overwrite(Base::Transport, ICMP_CODE, &[to.1]),
        ]
        .concat(),
    ]
}

fn protocol(ether_type: u16) -> [Expression; 2] {
    [meta(Meta::Protocol, 0), compare(0, Equal, &ether_type.to_be_bytes())]
}

/// Matches ICMPv6 messages that start with `header`.
fn icmpv6(header: &[u8]) -> Vec<Expression> {
    let is_icmpv6 = [meta(Meta::Transport, 0), compare(0, Equal, &[58])];
    let has_header = [load(Base::Transport, 0, header.len() as u32, 0), compare(0, Equal, header)];
    [protocol(IPV6), is_icmpv6, has_header].concat()
}

fn is_floating4(arp_offset: u32) -> [Expression; 2] {
    [load(Base::Network, arp_offset, 4, 0), lookup(FLOATING4, 0, true)]
}

fn is_floating6(base: Base, offset: u32) -> [Expression; 2] {
    [load(base, offset, 16, 0), lookup(FLOATING6, 0, true)]
}
