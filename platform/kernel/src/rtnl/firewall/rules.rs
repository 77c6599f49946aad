//! The chains that decide about a packet, which all policy tables share.
//!
//! Established connections get no shortcut. A reply is checked against the rule that allows its connection, so removing
//! the rule stops both directions in the same transaction.
//!
//! One lookup cannot use the result of another directly, because `nft` could not list such a rule. The profile is
//! therefore kept in the packet's priority, and the class and then the list of services in its mark.

use super::sets::{
    BY_LINK, EGRESS_PROFILES, GRANTS, INGRESS_PROFILES, PEERS, PORT_BLOCKS, PORTS, PROTOCOLS, RANGES, RESOLVERS,
};
use crate::rtnl::{
    nft::{Chain, Family},
    nft_rule::{
        Base,
        Comparison::{Equal, NotEqual},
        Connection, Expression, Meta, Verdict, compare, connection, counter, goto, immediate, jump, load, lookup, map,
        mask, meta, set_meta, verdict,
    },
};
use plan::firewall::UNRESTRICTED;

pub(super) const DROP_INGRESS: &str = "drop_ingress";
pub(super) const DROP_EGRESS: &str = "drop_egress";

pub(super) type Rule = Vec<Expression>;

/// The way in which a packet crosses a container's interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    FromContainer,
    ToContainer,
}

/// The names of the chains for the packets of each [`Side`] that are not replies, and for those that are.
const DECIDE: [[&str; 2]; 2] = [["egress_request", "ingress_reply"], ["ingress_request", "egress_reply"]];
const CHECK: [[&str; 2]; 2] =
    [["check_egress_request", "check_ingress_reply"], ["check_ingress_request", "check_egress_reply"]];
/// The names of the chains for requests and for replies.
const SERVICES: [&str; 2] = ["request_services", "reply_services"];
const ALLOW: [&str; 2] = ["allow_request", "allow_reply"];

/// The differences between policy tables.
pub(super) struct Layout {
    pub(super) family: Family,
    /// The indexes of the keys that identify containers, such as [`BY_LINK`].
    pub(super) subjects: &'static [usize],
    /// Whether to take the peer's address from connection tracking, because NAT may have changed the packet.
    pub(super) has_nat: bool,
    /// The mark of a reply after it was allowed. Other packets get the mark 0.
    pub(super) reply_mark: u32,
}

/// Builds the verdict that decides about a packet of a guarded container.
pub(super) fn decide(side: Side, is_reply: bool) -> Expression {
    goto(DECIDE[side as usize][usize::from(is_reply)])
}

impl Layout {
    /// Builds the chains that [`decide`] leads to.
    pub(super) fn chains(&self) -> Vec<Chain> {
        let drop = |name| Chain::regular(name, vec![vec![counter(), verdict(Verdict::Drop)]]);
        let mut chains = vec![drop(DROP_INGRESS), drop(DROP_EGRESS)];
        for (reply, is_reply) in [(0, false), (1, true)] {
            let mark = assign(Meta::Mark, if is_reply { self.reply_mark } else { 0 });
            let allow = [assign(Meta::Priority, 0), mark, vec![verdict(Verdict::Accept)]].concat();
            chains.push(Chain::regular(ALLOW[reply], vec![allow]));
            chains.push(Chain::regular(SERVICES[reply], services(is_reply)));
            for side in [Side::FromContainer, Side::ToContainer] {
                let check = CHECK[side as usize][reply];
                chains.push(Chain::regular(check, self.check(side, is_reply)));
                // A transaction can take effect between two lookups of one packet. IDs are not reused, so the check
                // then fails, and the second attempt sees only the new elements.
                let drop = goto(if is_egress(side, is_reply) { DROP_EGRESS } else { DROP_INGRESS });
                let rules = vec![vec![jump(check)], vec![jump(check)], vec![drop]];
                chains.push(Chain::regular(DECIDE[side as usize][reply], rules));
            }
        }
        chains
    }

    /// Builds the rules that accept a packet if the container's profile allows it.
    fn check(&self, side: Side, is_reply: bool) -> Vec<Rule> {
        let (reply, is_egress) = (usize::from(is_reply), is_egress(side, is_reply));
        let profiles = if is_egress { EGRESS_PROFILES } else { INGRESS_PROFILES };
        let mut rules = vec![assign(Meta::Priority, 0)];
        for &key in self.subjects {
            rules.push([self.subject(side, key), vec![map(profiles[key], 0), set_meta(Meta::Priority, 0)]].concat());
        }
        rules.push([has(Meta::Priority, UNRESTRICTED), vec![goto(ALLOW[reply])]].concat());
        for classes in [PEERS, RANGES] {
            for family in [0, 1] {
                let class = vec![map(classes[family], 0), set_meta(Meta::Mark, 0)];
                let grant = vec![meta(Meta::Priority, 0), meta(Meta::Mark, 1), map(GRANTS, 0), set_meta(Meta::Mark, 0)];
                rules.push([self.peer(side, is_egress, family), class, grant, vec![jump(SERVICES[reply])]].concat());
            }
        }
        for (family, number) in [(0, 17), (1, 17), (0, 6), (1, 6)].into_iter().filter(|_| is_egress) {
            let port = vec![service_port(is_reply, 0), compare(0, Equal, &plan::dns::PORT.to_be_bytes())];
            let resolver = vec![lookup(RESOLVERS[family], 0, true)];
            let peer = self.peer(side, is_egress, family);
            rules.push([peer, resolver, protocol(number), port, vec![goto(ALLOW[reply])]].concat());
        }
        rules
    }

    /// Builds the expressions that match IPv4 (0) or IPv6 (1) packets.
    pub(super) fn is_family(&self, family: usize) -> Rule {
        match self.family {
            Family::Inet => {
                vec![
                    meta(Meta::Family, 0),
                    compare(0, Equal, &[[libc::NFPROTO_IPV4, libc::NFPROTO_IPV6][family] as u8]),
                ]
            }
            _ => vec![meta(Meta::Protocol, 0), compare(0, Equal, &[0x0800_u16, 0x86dd][family].to_be_bytes())],
        }
    }

    /// Builds the expressions that load the key of a packet's container.
    pub(super) fn subject(&self, side: Side, key: usize) -> Rule {
        // A bridge receives what the container sends. The other families use this key inside the sandbox.
        let is_received = matches!(self.family, Family::Bridge) == (side == Side::FromContainer);
        match key {
            BY_LINK => vec![meta(if is_received { Meta::InputGroup } else { Meta::OutputGroup }, 0)],
            family => [self.is_family(family), vec![address(family, side == Side::FromContainer)]].concat(),
        }
    }

    /// Builds the expressions that load the address of the container's peer.
    fn peer(&self, side: Side, is_egress: bool, family: usize) -> Rule {
        let tracked = match is_egress {
            true => [Connection::Destination4, Connection::Destination6],
            false => [Connection::Source4, Connection::Source6],
        };
        let load =
            if self.has_nat { connection(tracked[family], 0) } else { address(family, side == Side::ToContainer) };
        [self.is_family(family), vec![load]].concat()
    }

    /// Builds the conditions that match IGMP (RFC 9776) and MLD (RFC 9777), which are never routed.
    pub(super) fn group_management(&self) -> Vec<Rule> {
        let igmp = [self.is_family(0), protocol(2), is_multicast(0)].concat();
        [vec![igmp], self.listener_discovery()].concat()
    }

    /// Builds the conditions that match MLD.
    pub(super) fn listener_discovery(&self) -> Vec<Rule> {
        [130, 131, 132, 143].map(|kind| [self.icmpv6(kind), is_multicast(1)].concat()).into()
    }

    /// Builds the conditions that match neighbor discovery without redirects (RFC 4861 sections 6.1 and 7.1).
    pub(super) fn neighbor_discovery(&self) -> Vec<Rule> {
        let hop_limit = vec![load(Base::Network, 7, 1, 0), compare(0, Equal, &[255])];
        (133..=136).map(|kind| [self.icmpv6(kind), hop_limit.clone()].concat()).collect()
    }

    fn icmpv6(&self, kind: u8) -> Rule {
        [self.is_family(1), protocol(58), vec![load(Base::Transport, 0, 1, 0), compare(0, Equal, &[kind])]].concat()
    }
}

/// Returns whether a packet belongs to a connection that the container opened.
fn is_egress(side: Side, is_reply: bool) -> bool {
    (side == Side::FromContainer) != is_reply
}

/// Builds the rules that accept a packet if the list of services in its mark includes it.
fn services(is_reply: bool) -> Vec<Rule> {
    let key = vec![meta(Meta::Mark, 0), meta(Meta::Transport, 1)];
    let port = service_port(is_reply, 2);
    let conditions = [
        has(Meta::Mark, UNRESTRICTED),
        [key.clone(), vec![port.clone(), lookup(PORTS, 0, true)]].concat(),
        [key.clone(), vec![lookup(PROTOCOLS, 0, true)]].concat(),
        [key, vec![port, mask(2, &[0xff, 0]), lookup(PORT_BLOCKS, 0, true)]].concat(),
    ];
    with_verdict(conditions.into(), &goto(ALLOW[usize::from(is_reply)]))
}

/// Builds an expression that loads the server's port.
fn service_port(is_reply: bool, to: u32) -> Expression {
    load(Base::Transport, if is_reply { 0 } else { 2 }, 2, to)
}

/// Builds an expression that loads the source or destination address of an IPv4 (0) or IPv6 (1) packet.
pub(super) fn address(family: usize, is_source: bool) -> Expression {
    let (source, length) = [(12, 4), (8, 16)][family];
    load(Base::Network, if is_source { source } else { source + length }, length, 0)
}

/// Builds the expressions that match a multicast destination in an IPv4 (0) or IPv6 (1) packet.
pub(super) fn is_multicast(family: usize) -> Rule {
    match family {
        0 => vec![address(0, false), mask(0, &[0xf0, 0, 0, 0]), compare(0, Equal, &[224, 0, 0, 0])],
        _ => vec![load(Base::Network, 24, 1, 0), compare(0, Equal, &[0xff])],
    }
}

pub(super) fn protocol(number: u8) -> Rule {
    vec![meta(Meta::Transport, 0), compare(0, Equal, &[number])]
}

/// Builds the expressions that match packets in the opposite direction of their connection's first packet.
pub(super) fn is_tracked_reply() -> Rule {
    vec![connection(Connection::Direction, 0), compare(0, Equal, &[1])]
}

/// The bit of [`Connection::State`] for ICMP errors about a tracked connection.
pub(super) const RELATED: u32 = 4;
/// The bit of [`Connection::State`] for connections that have had no reply.
pub(super) const NEW: u32 = 8;

pub(super) fn has_state(bit: u32) -> Rule {
    vec![connection(Connection::State, 0), mask(0, &bit.to_ne_bytes()), compare(0, NotEqual, &[0; 4])]
}

pub(super) fn has(key: Meta, value: u32) -> Rule {
    vec![meta(key, 0), compare(0, Equal, &value.to_ne_bytes())]
}

pub(super) fn assign(key: Meta, value: u32) -> Rule {
    vec![immediate(&value.to_ne_bytes(), 0), set_meta(key, 0)]
}

/// Appends `verdict` to each of `conditions`.
pub(super) fn with_verdict(mut conditions: Vec<Rule>, verdict: &Expression) -> Vec<Rule> {
    conditions.iter_mut().for_each(|condition| condition.push(verdict.clone()));
    conditions
}
