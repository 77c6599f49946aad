//! Spoofing protection for overlays.
//!
//! A bridge-family nftables table in the overlay's namespace accepts IP packets and ARP and NDP messages from a port
//! only if their IP and MAC address pair belongs to a local endpoint, and drops redirects. Each port is locked to its
//! MAC address. Frames from the VXLAN device were checked by the host that sent them. Any port may also use the
//! network's [`floating`] IPs.

use super::{
    floating,
    nft::{self, Chain, Change, Family, Hook, MessageType, Table},
    nft_rule::{
        Base,
        Comparison::{Equal, Greater, Less, NotEqual},
        Expression, Meta, Verdict, compare, interface, load, lookup, mask, meta, verdict,
    },
    nft_set::{Field, Set},
    socket::NetlinkError,
};
use crate::nat::{PAIRS4, PAIRS6};
use model::MacAddr;
use plan::{Neighbor, floating::FloatingIps, overlay::VXLAN};
use std::{collections::BTreeSet, net::IpAddr};

const TABLE: &str = "trunkline";
/// The set of MAC addresses that may send from any IP address.
const ROUTERS: &str = "routers";

/// A priority before nf_conntrack_bridge (-200), so that a forged packet cannot join the fragments or connections of
/// another endpoint.
const PRIORITY: i32 = -210;

/// Allows address pairs in an overlay. Does nothing if the table is missing, because it is created with all pairs.
pub(super) fn allow(pairs: &[Neighbor]) -> Result<(), NetlinkError> {
    ignore_missing(nft::commit(Family::Bridge, &elements(pairs)))
}

/// Removes an address pair from an overlay's allowed sets. A missing pair is not an error.
pub(super) fn forbid(pair: Neighbor) -> Result<(), NetlinkError> {
    ignore_missing(nft::commit(Family::Bridge, &pair_changes(MessageType::DeleteElement, TABLE, &[pair])))
}

fn ignore_missing(result: Result<(), NetlinkError>) -> Result<(), NetlinkError> {
    result.or_else(|error| if error.errno == libc::ENOENT { Ok(()) } else { Err(error) })
}

/// Builds the changes that add address pairs to an overlay's table.
pub(super) fn elements(pairs: &[Neighbor]) -> Vec<Change> {
    pair_changes(MessageType::NewElement, TABLE, pairs)
}

/// Builds the changes that add or delete address pairs in `table`. Each key component is padded to 4 bytes.
pub(super) fn pair_changes(message_type: MessageType, table: &str, pairs: &[Neighbor]) -> Vec<Change> {
    let (mut v4, mut v6) = (Vec::new(), Vec::new());
    for Neighbor { address, mac } in pairs {
        match address {
            IpAddr::V4(address) => v4.push([&mac.0[..], &[0, 0], &address.octets()].concat()),
            IpAddr::V6(address) => v6.push([&address.octets()[..], &mac.0, &[0, 0]].concat()),
        }
    }
    [(PAIRS4, v4), (PAIRS6, v6)]
        .iter()
        .flat_map(|(set, keys)| nft::set_elements(message_type, table, set, keys))
        .collect()
}

/// Builds an overlay's table, without the address pairs.
pub(super) fn table(routers: &BTreeSet<MacAddr>, floating: &FloatingIps) -> Table {
    let set = |name, fields, keys| Set { keys, ..Set::new(name, fields) };
    // The bridge passes frames for the addresses that IEEE 802.1D reserves to the port's IP stack, without running the
    // prerouting hook or checking the port's lock (net/bridge/br_input.c, `br_handle_frame`).
    let reserved = [load(Base::LinkLayer, 0, 5, 0), compare(0, Equal, &[0x01, 0x80, 0xc2, 0, 0])];
    let mut table = Table {
        family: Family::Bridge,
        name: TABLE.into(),
        sets: vec![
            set(PAIRS4, &[Field::Mac, Field::Ipv4][..], Vec::new()),
            set(PAIRS6, &[Field::Ipv6, Field::Mac], Vec::new()),
            set(ROUTERS, &[Field::Mac], routers.iter().map(|mac| mac.0.to_vec()).collect()),
        ],
        chains: vec![
            Chain { name: "claims", hook: Hook::Prerouting, priority: PRIORITY, rules: rules(floating) },
            Chain {
                name: "input",
                hook: Hook::Input,
                priority: PRIORITY,
                rules: vec![rule(&[&reserved], Verdict::Drop)],
            },
        ],
    };
    table.sets.extend(floating::sets(floating));
    table.chains.extend(floating::chains(floating));
    table
}

fn rule(parts: &[&[Expression]], then: Verdict) -> Vec<Expression> {
    [parts.concat(), vec![verdict(then)]].concat()
}

fn ether_type(kind: u16) -> [Expression; 2] {
    [meta(Meta::Protocol, 0), compare(0, Equal, &kind.to_be_bytes())]
}

/// Builds the prerouting chain's rules in order. Each register holds 4 bytes.
fn rules(floating: &FloatingIps) -> Vec<Vec<Expression>> {
    let first = vec![
        rule(&[&interface(Meta::Device, VXLAN)], Verdict::Accept),
        // The kernel has already stripped the first VLAN tag. The receiver also strips further tags with VID 0
        // (`__netif_receive_skb_core`), so double-tagged frames could bypass the other rules.
        rule(&[&ether_type(0x8100)], Verdict::Drop),
        rule(&[&ether_type(0x88a8)], Verdict::Drop),
    ];
    [first, source_rules(floating), floating::claim_rules(floating), neighbor_rules()].concat()
}

/// Builds the rules that drop IP packets whose source address does not belong to the sender.
fn source_rules(floating: &FloatingIps) -> Vec<Vec<Expression>> {
    let sender = |to| load(Base::LinkLayer, 6, 6, to);
    let source4 = |to| load(Base::Network, 12, 4, to);
    let source6 = |to| load(Base::Network, 8, 16, to);
    let not_router = [sender(0), lookup(ROUTERS, 0, false)];
    let foreign4 = [&ether_type(0x0800)[..], &[sender(0), source4(2), lookup(PAIRS4, 0, false)], &not_router].concat();
    let foreign6 = [&ether_type(0x86dd)[..], &[source6(0), sender(4), lookup(PAIRS6, 0, false)], &not_router].concat();
    let [other4, other6] = floating::other_sources(floating);
    let (foreign4, foreign6) = ([foreign4, other4].concat(), [foreign6, other6].concat());
    // DHCP, duplicate address detection and MLD send from the unspecified address to broadcast or multicast addresses.
    vec![
        rule(&[&foreign4, &[source4(0), compare(0, NotEqual, &[0; 4])]], Verdict::Drop),
        rule(&[&foreign4, &[load(Base::Network, 16, 4, 0), compare(0, NotEqual, &[0xff; 4])]], Verdict::Drop),
        rule(&[&foreign6, &[source6(0), compare(0, NotEqual, &[0; 16])]], Verdict::Drop),
        rule(&[&foreign6, &[load(Base::Network, 24, 1, 0), compare(0, NotEqual, &[0xff])]], Verdict::Drop),
    ]
}

/// Builds the rules that keep an endpoint from changing the neighbor and routing tables of others.
fn neighbor_rules() -> Vec<Vec<Expression>> {
    let arp = ether_type(0x0806);
    let icmpv6 = [meta(Meta::Transport, 0), compare(0, Equal, &[58])];
    let kind = |how, kind| [&icmpv6[..], &[load(Base::Transport, 0, 1, 0), compare(0, how, &[kind])]].concat();
    let (solicitation, advertisement) = (kind(Equal, 135), kind(Equal, 136));
    // Matching the exact IPv6 payload length excludes extension headers and additional options.
    let length = |length: u16| [load(Base::Network, 4, 2, 0), compare(0, Equal, &length.to_be_bytes())];
    let with_option =
        |kind: u8| [&length(32)[..], &[load(Base::Transport, 24, 2, 0), compare(0, Equal, &[kind, 1])]].concat();
    let unspecified_source4 = [load(Base::Network, 14, 4, 0), compare(0, Equal, &[0; 4])];
    let unspecified_source6 = [load(Base::Network, 8, 16, 0), compare(0, Equal, &[0; 16])];
    // Overlay gateways never send IPv4 redirects. Check only first fragments, because later ones have no ICMP header.
    let first_fragment = [load(Base::Network, 6, 2, 0), mask(0, &[0x1f, 0xff]), compare(0, Equal, &[0, 0])];
    let icmp = [meta(Meta::Transport, 0), compare(0, Equal, &[1])];
    let redirect = [load(Base::Transport, 0, 1, 0), compare(0, Equal, &[5])];
    vec![
        rule(&[&icmp, &first_fragment, &redirect], Verdict::Drop),
        // An ARP probe has no sender address to spoof (RFC 5227 section 1.1).
        rule(&[&arp, &unspecified_source4], Verdict::Accept),
        rule(
            &[&arp, &[load(Base::Network, 8, 6, 0), load(Base::Network, 14, 4, 2), lookup(PAIRS4, 0, false)]],
            Verdict::Drop,
        ),
        // NDP uses ICMPv6 types 133 to 137 (RFC 4861 section 4).
        rule(&[&kind(Less, 133)], Verdict::Accept),
        rule(&[&kind(Greater, 137)], Verdict::Accept),
        // Duplicate address detection (RFC 4862 section 5.4.2) and messages without a link-layer address are harmless.
        rule(&[&solicitation, &unspecified_source6], Verdict::Accept),
        rule(&[&solicitation, &length(24)], Verdict::Accept),
        rule(&[&advertisement, &length(24)], Verdict::Accept),
        rule(
            &[
                &solicitation,
                &with_option(1),
                &[load(Base::Network, 8, 16, 0), load(Base::Transport, 26, 6, 4), lookup(PAIRS6, 0, true)],
            ],
            Verdict::Accept,
        ),
        rule(
            &[
                &advertisement,
                &with_option(2),
                &[load(Base::Transport, 8, 16, 0), load(Base::Transport, 26, 6, 4), lookup(PAIRS6, 0, true)],
            ],
            Verdict::Accept,
        ),
        // Drop all other NDP, including router messages, because the bridge is the overlay's only router. Later
        // fragments have no type and pass, but receivers ignore fragmented NDP (RFC 6980 section 5).
        rule(&[&kind(Greater, 132)], Verdict::Drop),
    ]
}
