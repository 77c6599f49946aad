//! The reference evaluator, which defines what policies mean.
//!
//! It reads the rules one by one and shares no logic with the compiler except for peers. Tests compare it with the
//! lookup tables and with real packets, and `trunkline explain` uses it to name a rule.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::internet;
use crate::policy::{Direction, Peer, Policy, Rule, Subnets};
use crate::selector::Identity;

/// The first packet of a connection, as one of its two ends sees it.
#[derive(Debug, Clone, Copy)]
pub struct Packet<'a> {
    /// The endpoint whose policies are evaluated.
    pub subject: &'a Identity,
    /// Whether the subject receives or sends the packet.
    pub direction: Direction,
    /// The source address for ingress, or the destination address for egress.
    pub address: IpAddr,
    /// The endpoint that has `address`, if any.
    pub peer: Option<&'a Identity>,
    /// The IP protocol number.
    pub protocol: u8,
    /// The destination port, or 0 if the protocol has no ports.
    pub port: u16,
}

/// The decision for a packet at one end of its connection. Both ends must allow the packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// No policy isolates the subject in this direction.
    NotIsolated,
    /// A rule allows the packet.
    Allowed {
        /// The first policy with a matching rule.
        policy: &'a Policy,
        /// The index of the rule among the policy's rules for this direction, from 0.
        rule: usize,
    },
    /// No rule allows the packet.
    Dropped {
        /// The policies that isolate the subject.
        isolated_by: Vec<&'a Policy>,
    },
}

impl Verdict<'_> {
    /// Returns whether the packet passes.
    pub fn is_allowed(&self) -> bool {
        !matches!(self, Self::Dropped { .. })
    }

    /// Combines the verdicts for two endpoints that share a port. Either one can isolate it, and either can allow.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        match (self, other) {
            (allowed @ Self::Allowed { .. }, _) | (_, allowed @ Self::Allowed { .. }) => allowed,
            (Self::NotIsolated, verdict) | (verdict, Self::NotIsolated) => verdict,
            (Self::Dropped { mut isolated_by }, Self::Dropped { isolated_by: mut others }) => {
                others.retain(|policy| !isolated_by.contains(policy));
                isolated_by.extend(others);
                Self::Dropped { isolated_by }
            }
        }
    }
}

/// Decides whether `policies` allow a packet.
pub fn evaluate<'a>(policies: &'a [Policy], subnets: &Subnets, packet: &Packet<'_>) -> Verdict<'a> {
    let mut isolated_by = Vec::new();
    for policy in policies.iter().filter(|policy| policy.may_select(packet.subject)) {
        let Some(rules) = policy.rules(packet.direction) else { continue };
        if policy.selects(packet.subject)
            && let Some(rule) = rules.iter().position(|rule| allows(rule, subnets, packet))
        {
            return Verdict::Allowed { policy, rule };
        }
        isolated_by.push(policy);
    }

    if isolated_by.is_empty() { Verdict::NotIsolated } else { Verdict::Dropped { isolated_by } }
}

fn allows(rule: &Rule, subnets: &Subnets, packet: &Packet<'_>) -> bool {
    rule.peers.iter().any(|peer| matches_peer(peer, subnets, packet))
        && rule.services.iter().any(|set| set.contains(packet.protocol, packet.port))
}

fn matches_peer(peer: &Peer, subnets: &Subnets, packet: &Packet<'_>) -> bool {
    let address = &packet.address;
    match peer {
        Peer::Any => true,
        Peer::Containers(selector) => {
            packet.peer.is_some_and(|peer| peer.network == packet.subject.network && selector.matches(peer))
        }
        Peer::Network(name) => subnets.get(name).is_some_and(|prefixes| any_contains(prefixes, address)),
        Peer::Internet(except) => internet::blocks(except, subnets)
            .iter()
            .any(|(cidr, except)| cidr.contains(address) && !any_contains(except, address)),
        Peer::Addresses { cidr, except } => cidr.contains(address) && !any_contains(except, address),
    }
}

fn any_contains(prefixes: &[IpNet], address: &IpAddr) -> bool {
    prefixes.iter().any(|prefix| prefix.contains(address))
}
