//! ARP and NDP spoofing protection for overlays.
//!
//! A bridge-family nftables table in the overlay's namespace accepts ARP and NDP messages from a port only if their IP
//! and MAC address pair belongs to a local endpoint, and drops redirects. The VXLAN device replies for remote
//! endpoints.
//!
//! The rules are sent over netlink, because `nft` may not be installed and takes longer than the rest of an attach.

use super::{
    nft::{
        self, Attributes, Base, Comparison::Equal, Comparison::Greater, Comparison::Less, Expression, MessageType,
        Meta, Verdict, compare, load, lookup, mask, meta, verdict,
    },
    socket::NetlinkError,
};
use plan::{Neighbour, overlay::VXLAN};
use std::net::IpAddr;

const TABLE: &str = "trunkline";
const CHAIN: &str = "claims";
/// The sets of allowed (MAC, IPv4) and (IPv6, MAC) address pairs.
const PAIRS4: &str = "pairs4";
const PAIRS6: &str = "pairs6";

/// Each set's name, key type and key length in bytes. The types are `ether_addr . ipv4_addr` and `ipv6_addr .
/// ether_addr` (nftables, datatype.h). Each key component is padded to 4 bytes.
const KEYS: [(&str, u32, u32); 2] = [(PAIRS4, 9 << 6 | 7, 12), (PAIRS6, 8 << 6 | 9, 24)];

/// Adds address pairs to the allowed sets, creating the table if necessary.
pub(super) fn allow(pairs: &[Neighbour]) -> Result<(), NetlinkError> {
    let elements = elements(MessageType::NewElement, pairs);
    match nft::commit(&elements) {
        Err(error) if error.errno == libc::ENOENT => nft::commit(&[table(), elements].concat()),
        done => done,
    }
}

/// Removes an address pair from the allowed sets. A missing pair is not an error.
pub(super) fn forbid(pair: Neighbour) -> Result<(), NetlinkError> {
    match nft::commit(&elements(MessageType::DeleteElement, &[pair])) {
        Err(error) if error.errno == libc::ENOENT => Ok(()),
        done => done,
    }
}

fn elements(message_type: MessageType, pairs: &[Neighbour]) -> Vec<(MessageType, Attributes)> {
    let element = |pair: &Neighbour| {
        let padded = |mac: [u8; 6]| [&mac[..], &[0, 0]].concat();
        let (set, key) = match pair.address {
            IpAddr::V4(address) => (PAIRS4, [padded(pair.mac.0), address.octets().to_vec()].concat()),
            IpAddr::V6(address) => (PAIRS6, [address.octets().to_vec(), padded(pair.mac.0)].concat()),
        };
        let key = Attributes::default().nest(1, Attributes::default().bytes(1, &key));
        let list = Attributes::default().nest(1, key);
        (message_type, Attributes::default().text(1, TABLE).text(2, set).nest(3, list))
    };
    pairs.iter().map(element).collect()
}

/// Builds the messages that create the table with its sets, chain and rules.
fn table() -> Vec<(MessageType, Attributes)> {
    let in_table = || Attributes::default().text(1, TABLE);
    let set = |(number, (name, kind, length)): (usize, (&str, u32, u32))| {
        (
            MessageType::NewSet,
            in_table().text(2, name).number(3, 0).number(4, kind).number(5, length).number(10, 1 + number as u32),
        )
    };
    // Hook NF_BR_PRE_ROUTING at priority NF_BR_PRI_FILTER_BRIDGED, which runs before the bridge processes a frame.
    let hook = Attributes::default().number(1, 0).number(2, -200_i32 as u32);
    let chain = in_table().text(3, CHAIN).nest(4, hook).number(5, Verdict::Accept as u32).text(7, "filter");
    let mut all = vec![(MessageType::NewTable, in_table())];
    all.extend(KEYS.into_iter().enumerate().map(set));
    all.push((MessageType::NewChain, chain));
    all.extend(
        rules()
            .into_iter()
            .map(|rule| (MessageType::NewRule, in_table().text(2, CHAIN).nest(4, nft::expressions(rule)))),
    );
    all
}

/// Builds the chain's rules in order. Each register holds 4 bytes.
fn rules() -> Vec<Vec<Expression>> {
    let mut device = [0; 16];
    device.iter_mut().zip(VXLAN.bytes()).for_each(|(to, from)| *to = from);
    let from_vxlan = [meta(Meta::Device, 0), compare(0, Equal, &device)];
    let arp = [meta(Meta::Protocol, 0), compare(0, Equal, &[0x08, 0x06])];
    let icmpv6 = [meta(Meta::Transport, 0), compare(0, Equal, &[58])];
    let kind = |how, kind| [&icmpv6[..], &[load(Base::Transport, 0, 1, 0), compare(0, how, &[kind])]].concat();
    let (solicitation, advertisement) = (kind(Equal, 135), kind(Equal, 136));
    // Matching the exact IPv6 payload length excludes extension headers and additional options.
    let length = |length: u16| [load(Base::Network, 4, 2, 0), compare(0, Equal, &length.to_be_bytes())];
    let with_option =
        |kind: u8| [&length(32)[..], &[load(Base::Transport, 24, 2, 0), compare(0, Equal, &[kind, 1])]].concat();
    let unspecified_source4 = [load(Base::Network, 14, 4, 0), compare(0, Equal, &[0; 4])];
    let unspecified_source6 = [load(Base::Network, 8, 16, 0), compare(0, Equal, &[0; 16])];
    let rule = |parts: &[&[Expression]], then| [parts.concat(), vec![verdict(then)]].concat();
    // The kernel has already stripped the first VLAN tag. The receiver also strips further tags with VID 0
    // (`__netif_receive_skb_core`), so double-tagged frames could bypass these rules.
    let tagged_twice = |kind: [u8; 2]| rule(&[&[meta(Meta::Protocol, 0), compare(0, Equal, &kind)]], Verdict::Drop);
    // Overlay gateways never send IPv4 redirects. Check only first fragments, because later ones have no ICMP header.
    let first_fragment = [load(Base::Network, 6, 2, 0), mask(0, &[0x1f, 0xff]), compare(0, Equal, &[0, 0])];
    let icmp = [meta(Meta::Transport, 0), compare(0, Equal, &[1])];
    let redirect = [load(Base::Transport, 0, 1, 0), compare(0, Equal, &[5])];
    vec![
        rule(&[&from_vxlan], Verdict::Accept),
        tagged_twice([0x81, 0x00]),
        tagged_twice([0x88, 0xa8]),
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
