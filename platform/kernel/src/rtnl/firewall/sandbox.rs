//! The policy tables in the sandbox of a macvlan or ipvlan interface, whose packets pass no hook on the host.
//!
//! The inet table decides. A packet socket (`CAP_NET_RAW`) skips it, and the netdev family cannot track connections.
//! The inet table therefore stamps the packets that it allows, and the netdev table drops all others. The stamp is a
//! secret number, because the same capability lets a socket set any mark and priority.

use super::{
    TABLE,
    egress::{AFTER_NAT, AFTER_TRACKING},
    rules::{
        DROP_EGRESS, Layout, NEW, RELATED, Rule, Side, address, assign, decide, has, has_state, is_multicast,
        is_tracked_reply, protocol, with_verdict,
    },
    sets::{self, BY_LINK},
    tracking::{ACK, SYN, looks_like_reply, tcp_flags},
};
use crate::rtnl::{
    nft::{Chain, Family, Hook, Table},
    nft_rule::{
        Base, Comparison::Equal, Connection, Meta, Verdict, compare, connection, counter, goto, immediate, interface,
        jump, load, mask, set_connection_mark, source_address_type, verdict,
    },
};
use plan::{LinkTag, firewall::Seal};

const LAYOUT: Layout = Layout { family: Family::Inet, subjects: &[BY_LINK], has_nat: false, reply_mark: 0 };

/// The names of the chains for each [`Side`].
const GUARD: [&str; 2] = ["from_guarded", "to_guarded"];
const CONTROL: [&str; 2] = ["control_from_guarded", "control_to_guarded"];
const SOURCES: &str = "sources";

/// The connection mark of a connection whose first tracked packet came from the server.
const REVERSED: u32 = u32::from_be_bytes(*b"trnk");

const ICMPV6: u8 = 58;
const IGMP: u8 = 2;
const UDP: u8 = 17;
/// The client and server ports of DHCP (RFC 2131) and DHCPv6 (RFC 8415).
const DHCP_PORTS: [(u16, u16); 2] = [(68, 67), (546, 547)];

/// Builds both tables for the interface with `tag`. Without a `seal`, the netdev table is empty.
pub(super) fn tables(tag: LinkTag, seal: Option<&Seal>) -> Vec<Table> {
    let name = format!("{TABLE}-{:08x}", tag.0);
    let on_link = |side| [LAYOUT.subject(side, BY_LINK), vec![compare(0, Equal, &tag.0.to_ne_bytes())]].concat();
    let mut chains = LAYOUT.chains();
    for (side, name, hook, priority) in [
        (Side::ToContainer, "delivered", Hook::Prerouting, AFTER_TRACKING),
        (Side::FromContainer, "sent", Hook::Postrouting, AFTER_NAT),
    ] {
        chains.extend([
            Chain::regular(CONTROL[side as usize], with_verdict(control(side), &verdict(Verdict::Accept))),
            Chain::regular(GUARD[side as usize], guard(side, seal)),
            Chain { name, hook, priority, rules: vec![[on_link(side), vec![goto(GUARD[side as usize])]].concat()] },
        ]);
    }
    if let Some(seal) = seal {
        // A forged packet on the loopback interface would make the container's own packets count as replies.
        let is_new_on_loopback = [interface(Meta::OutputDevice, "lo").to_vec(), has_state(NEW)].concat();
        let generated = with_verdict(vec![on_link(Side::FromContainer), is_new_on_loopback], &goto(SOURCES));
        let stamp =
            [on_link(Side::FromContainer), assign(Meta::Mark, seal.mark), assign(Meta::Priority, seal.priority)];
        chains.extend([
            Chain::regular(SOURCES, sources()),
            Chain { name: "generated", hook: Hook::Output, priority: AFTER_TRACKING, rules: generated },
            Chain { name: "stamp", hook: Hook::Postrouting, priority: AFTER_NAT + 1, rules: vec![stamp.concat()] },
        ]);
    }
    vec![
        Table { family: LAYOUT.family, name: name.clone(), sets: sets::definitions(LAYOUT.subjects), chains },
        Table { family: Family::Netdev, name, sets: Vec::new(), chains: seal.map(frames).unwrap_or_default() },
    ]
}

/// Builds the conditions that match the protocols that keep an interface working.
fn control(side: Side) -> Vec<Rule> {
    let dhcp = |family: usize| {
        let (client, server) = DHCP_PORTS[family];
        let (ports, destination) = match (side, family) {
            (Side::ToContainer, _) => ([server, client], Vec::new()),
            // A client whose unicast renewals are denied renews by broadcast instead.
            (Side::FromContainer, 0) => ([client, server], vec![address(0, false), compare(0, Equal, &[0xff; 4])]),
            (Side::FromContainer, _) => ([client, server], is_multicast(1)),
        };
        let is_port =
            |offset, port: u16| vec![load(Base::Transport, offset, 2, 0), compare(0, Equal, &port.to_be_bytes())];
        [LAYOUT.is_family(family), protocol(UDP), is_port(0, ports[0]), is_port(2, ports[1]), destination].concat()
    };
    [vec![dhcp(0), dhcp(1)], LAYOUT.group_management(), LAYOUT.neighbor_discovery()].concat()
}

fn guard(side: Side, seal: Option<&Seal>) -> Vec<Rule> {
    let mut rules = Vec::new();
    // The kernel loops multicast back after it was stamped, and a socket could read the stamp.
    rules.extend(seal.filter(|_| side == Side::ToContainer).map(accept_stamped));
    rules.extend(with_verdict([IGMP, UDP, ICMPV6].map(protocol).into(), &jump(CONTROL[side as usize])));
    rules.push([has_state(RELATED), vec![verdict(Verdict::Accept)]].concat());
    // Opening a connection always needs a rule, even if conntrack has an entry in the opposite direction.
    rules.push([tcp_flags(SYN | ACK, SYN), vec![decide(side, false)]].concat());
    // Recognize connections that are older than the first policy, but not if a raw socket could use that to get out.
    if side == Side::ToContainer || seal.is_none() {
        let reverse = vec![immediate(&REVERSED.to_ne_bytes(), 0), set_connection_mark(0)];
        rules.push([has_state(NEW), tcp_flags(SYN, 0), looks_like_reply(), reverse].concat());
    }
    let is_reversed = vec![connection(Connection::Mark, 0), compare(0, Equal, &REVERSED.to_ne_bytes())];
    rules.extend([
        [is_reversed.clone(), is_tracked_reply(), vec![decide(side, false)]].concat(),
        [is_reversed, vec![decide(side, true)]].concat(),
        [is_tracked_reply(), vec![decide(side, true)]].concat(),
        vec![decide(side, false)],
    ]);
    rules
}

/// Builds the rules that drop a socket's packets unless their source address is assigned in the sandbox.
fn sources() -> Vec<Rule> {
    let is_local = vec![source_address_type(0), compare(0, Equal, &u32::from(libc::RTN_LOCAL).to_ne_bytes())];
    let mut rules = with_verdict(vec![is_local], &verdict(Verdict::Accept));
    // DHCP, duplicate address detection and group management send before there is an address.
    for (family, unspecified) in [(0, &[0; 4][..]), (1, &[0; 16][..])] {
        let is_unspecified = vec![address(family, true), compare(0, Equal, unspecified)];
        rules.push(
            [LAYOUT.is_family(family), is_unspecified, vec![jump(CONTROL[Side::FromContainer as usize])]].concat(),
        );
    }
    rules.push(vec![goto(DROP_EGRESS)]);
    rules
}

fn accept_stamped(seal: &Seal) -> Rule {
    let is_stamped = [has(Meta::Mark, seal.mark), has(Meta::Priority, seal.priority)].concat();
    [is_stamped, assign(Meta::Mark, 0), assign(Meta::Priority, 0), vec![verdict(Verdict::Accept)]].concat()
}

/// Builds the netdev chains. All offsets are from the start of the frame, because a packet socket chooses the protocol
/// and the header positions in the packet's metadata.
fn frames(seal: &Seal) -> Vec<Chain> {
    let at =
        |offset, bytes: &[u8]| vec![load(Base::LinkLayer, offset, bytes.len() as u32, 0), compare(0, Equal, bytes)];
    let arp = at(12, &[0x08, 0x06]);
    // IPv4 without options, not a later fragment, UDP, to 255.255.255.255, and from the client to the server port.
    let is_first_fragment = vec![load(Base::LinkLayer, 20, 2, 0), mask(0, &[0x1f, 0xff]), compare(0, Equal, &[0, 0])];
    let dhcp =
        [at(12, &[0x08, 0, 0x45]), is_first_fragment, at(23, &[UDP]), at(30, &[0xff; 4]), at(34, &[0, 68, 0, 67])];
    // The daemon announces IPv6 addresses with unsolicited neighbor advertisements to a link-local group.
    let advertisement = [at(12, &[0x86, 0xdd]), at(20, &[ICMPV6, 255]), at(38, &[0xff, 0x02]), at(54, &[136])];
    let mut rules = vec![accept_stamped(seal)];
    rules.extend(with_verdict(vec![arp, advertisement.concat(), dhcp.concat()], &verdict(Verdict::Accept)));
    rules.push(vec![goto(DROP_EGRESS)]);
    vec![
        Chain::regular(DROP_EGRESS, vec![vec![counter(), verdict(Verdict::Drop)]]),
        Chain { name: "transmitted", hook: Hook::Egress(seal.interface.clone()), priority: 0, rules },
    ]
}
