//! The result of a trace.

use std::fmt;

use explain::remedy::Remedy;

use crate::firewall::Direction;

/// The rules that blocked packets during a trace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The traced blocks in the order in which they first occurred, followed by those inferred from counters.
    pub blocks: Vec<Block>,
    /// The nftables rules that exempted a packet from connection tracking, which also keeps NAT from applying.
    pub untracked: Vec<Block>,
    /// The nftables rules that changed a packet's destination address.
    pub translations: Vec<Block>,
    /// Descriptions of what could not be traced, and why.
    pub gaps: Vec<String>,
}

/// A rule, chain policy or queueing discipline that discarded a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// The index of the packet's flow, and its direction. `None` if the block was inferred from a counter, which other
    /// traffic may have increased.
    pub packet: Option<(usize, Direction)>,
    /// The rule's effect.
    pub action: Action,
    /// The rule's position, such as "rule 1 of the iptables FORWARD chain".
    pub location: String,
    /// The rule as its own tool prints it, without control characters.
    pub rule: String,
    /// The software that manages the rule.
    pub owner: Owner,
    /// The netfilter hook, such as "input" or "forward", if it is known.
    pub hook: Option<String>,
    /// The change that keeps the rule from applying to the packet. `None` for Trunkline's own filters, which follow
    /// from a network's options, and if the packet is not known well enough for a narrow exception.
    pub fix: Option<Remedy>,
}

/// The effect of a rule on a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The packet was discarded silently.
    Drop,
    /// The sender received an ICMP error or a TCP reset.
    Reject,
    /// The packet continued without connection tracking. This occurs only in [`Report::untracked`].
    Untrack,
    /// The packet continued to another destination. This occurs only in [`Report::translations`].
    Translate,
}

/// The software that manages a rule, as indicated by the names of its table and chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// Trunkline.
    Trunkline,
    /// Docker Engine.
    Docker,
    /// firewalld.
    Firewalld,
    /// Uncomplicated Firewall.
    Ufw,
    /// An administrator or unknown software.
    Other,
}

impl Owner {
    pub(crate) fn of(table: &str, chain: &str) -> Self {
        if table.starts_with("trunkline") {
            Self::Trunkline
        } else if table == "firewalld" {
            Self::Firewalld
        } else if table == "docker-bridges" || (chain.starts_with("DOCKER") && chain != "DOCKER-USER") {
            Self::Docker
        } else if chain.starts_with("ufw-") || chain.starts_with("ufw6-") {
            Self::Ufw
        } else {
            Self::Other
        }
    }
}

impl Action {
    /// Classifies an nftables or iptables rule. The kernel reports both actions as a drop.
    pub(crate) fn of(rule: &str) -> Self {
        let mut unquoted = rule.split('"').step_by(2).flat_map(str::split_whitespace);
        if unquoted.any(|word| word.eq_ignore_ascii_case("reject")) { Self::Reject } else { Self::Drop }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Drop => "dropped",
            Self::Reject => "rejected",
            Self::Untrack => "exempted from connection tracking",
            Self::Translate => "translated",
        })
    }
}

impl fmt::Display for Block {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} by {}: {}", self.action, self.location, self.rule)
    }
}

/// Describes a rule of an iptables chain by its one-based `position`, or the chain's policy if there is none.
pub(crate) fn iptables_location(program: &str, table: &str, chain: &str, position: Option<usize>) -> String {
    let subject = position.map_or_else(|| "the policy".to_owned(), |position| format!("rule {position}"));
    let table = if table == "filter" { String::new() } else { format!(" in the {table} table") };
    format!("{subject} of the {program} {chain} chain{table}")
}
