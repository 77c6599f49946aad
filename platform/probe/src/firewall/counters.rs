//! Infers drops from counters, for filters that have no trace events: iptables-legacy and traffic control.

use std::collections::HashMap;
use std::{fs, io};

use explain::remedy::Remedy;

use crate::firewall::{Action, Block, Flow, Owner, Protocol, program, report};

/// The handle of the qdiscs that enforce Trunkline's bandwidth limits (`plan::shaping::QDISC_HANDLE`).
const LIMIT_HANDLE: &str = "746c:";

/// The drop counters of a namespace at one moment.
pub(crate) struct Counters(Vec<Counter>);

struct Counter {
    packets: u64,
    block: Block,
    /// Whether the counter is for IPv4 or for IPv6. `None` if it is for all packets.
    is_ipv4: Option<bool>,
}

impl Counters {
    /// Reads the counters in the calling thread's namespace, and appends any failures to `gaps`.
    pub(crate) fn read(gaps: &mut Vec<String>) -> Self {
        let mut counters = Vec::new();
        for (program, tables) in [("iptables-legacy", "ip_tables_names"), ("ip6tables-legacy", "ip6_tables_names")] {
            // Running the command where it is not in use would load its kernel modules.
            if fs::read(format!("/proc/thread-self/net/{tables}")).is_ok_and(|names| !names.is_empty()) {
                match program::run(&format!("{program}-save"), &["--counters"]) {
                    Ok(listing) => counters.extend(parse_iptables(program, &listing)),
                    Err(error) => gaps.push(format!("{program} rules were not checked: {error}")),
                }
            }
        }

        match program::run("tc", &["-statistics", "qdisc", "show"]) {
            Ok(listing) => counters.extend(parse_qdiscs(&listing)),
            // A host without tc is unlikely to use traffic control.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => gaps.push(format!("traffic control was not checked: {error}")),
        }
        Self(counters)
    }

    /// Returns the blocks whose counters have increased since `before`, and that could apply to one of `flows`.
    pub(crate) fn increased_since(self, before: &Self, flows: &[Flow]) -> Vec<Block> {
        let before: HashMap<_, _> = before.0.iter().map(|old| (&old.block.location, old.packets)).collect();

        let mut blocks = Vec::new();
        for counter in self.0 {
            let Some(&old_packets) = before.get(&counter.block.location) else { continue };
            if counter.packets > old_packets && flows.iter().any(|flow| counter.may_match(flow)) {
                blocks.push(counter.block);
            }
        }
        blocks
    }
}

impl Counter {
    /// Rules out a counter for another address family or protocol. Addresses and ports may have been translated.
    fn may_match(&self, flow: &Flow) -> bool {
        let Some(is_ipv4) = self.is_ipv4 else { return true };

        let rule = &self.block.rule;
        let excludes = |protocol: &str| rule.contains(&format!(" -p {protocol} ")) && !rule.contains("! -p ");
        let is_excluded = match flow.protocol {
            Protocol::Tcp => ["udp", "icmp", "ipv6-icmp"].into_iter().any(excludes),
            Protocol::Udp => ["tcp", "icmp", "ipv6-icmp"].into_iter().any(excludes),
            Protocol::Icmp | Protocol::Neighbor => flow.is_arp() || ["tcp", "udp"].into_iter().any(excludes),
        };
        is_ipv4 == flow.destination.is_ipv4() && !is_excluded
    }
}

/// Finds the dropping rules and policies in the output of `iptables-save --counters`.
fn parse_iptables(program: &str, listing: &str) -> Vec<Counter> {
    let mut counters = Vec::new();
    let mut table = "";
    let mut lengths = HashMap::new();

    for line in listing.lines() {
        let words: Vec<_> = line.split(' ').collect();
        if let [header] = words[..]
            && header.starts_with('*')
        {
            table = header.trim_start_matches('*');
            continue;
        }

        let (count, chain, position, rule) = match words[..] {
            [chain, "DROP", count] => {
                let chain = chain.trim_start_matches(':');
                (count, chain, None, format!("-P {chain} DROP"))
            }
            [count, "-A", chain, ref rest @ ..] => {
                let position = *lengths.entry((table, chain)).and_modify(|length| *length += 1).or_insert(1);
                if !rest.windows(2).any(|pair| matches!(pair, ["-j", "DROP" | "REJECT"])) {
                    continue;
                }
                (count, chain, Some(position), program::printable(&format!("-A {chain} {}", rest.join(" "))))
            }
            _ => continue,
        };

        // The syntax is `[PACKETS:BYTES]`.
        let Some(Ok(packets)) = count.trim_start_matches('[').split(':').next().map(str::parse) else { continue };
        let block = Block {
            packet: None,
            action: Action::of(&rule),
            location: program::printable(&report::iptables_location(program, table, chain, position)),
            rule,
            owner: Owner::of(table, chain),
            hook: matches!(chain, "INPUT" | "FORWARD" | "OUTPUT").then(|| chain.to_lowercase()),
            // The packet's headers are unknown, so there is no exception for just its flow.
            fix: None,
        };
        counters.push(Counter { packets, block, is_ipv4: Some(program.starts_with("iptables")) });
    }
    counters
}

/// Finds the root and ingress qdiscs in the output of `tc -statistics qdisc show`. Their counters include the packets
/// that their children and filters drop.
fn parse_qdiscs(listing: &str) -> Vec<Counter> {
    format!("\n{listing}").split("\nqdisc ").filter_map(parse_qdisc).collect()
}

fn parse_qdisc(entry: &str) -> Option<Counter> {
    let (header, statistics) = entry.split_once('\n')?;
    let (_, after_label) = statistics.split_once("(dropped ")?;
    let dropped = after_label.split(',').next()?;
    let packets = dropped.parse().ok()?;
    let [kind, handle, "dev", device, parent, ..] = header.split(' ').collect::<Vec<_>>()[..] else { return None };

    let is_limit = kind == "tbf" && handle == LIMIT_HANDLE;
    let (location, fix) = if is_limit {
        (format!("the bandwidth limit on {device}"), None)
    } else if matches!(kind, "ingress" | "clsact") {
        // Deleting the qdisc would also delete the filters that protect other traffic.
        (format!("a tc filter on {device}"), None)
    } else if parent == "root" && handle != "0:" {
        (format!("the {kind} qdisc of {device}"), Some(Remedy::DeleteQdisc(device.to_owned())))
    } else {
        // The kernel's default qdiscs have no handle, and drop only under load.
        return None;
    };

    let block = Block {
        packet: None,
        action: Action::Drop,
        location: program::printable(&location),
        rule: program::printable(&format!("qdisc {header}")),
        owner: if is_limit { Owner::Trunkline } else { Owner::Other },
        hook: None,
        fix,
    };
    Some(Counter { packets, block, is_ipv4: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_increased_counters_that_may_match_the_flow_are_reported() {
        let read = |count: u32| {
            let listing = format!(
                "*filter\n:INPUT DROP [7:70]\n:FORWARD DROP [{count}:0]\n[{count}:0] -A INPUT -i lo -j ACCEPT\n\
                 [{count}:0] -A INPUT -p udp -j DROP\n[{count}:0] -A INPUT -p tcp -j REJECT\nCOMMIT\n"
            );
            Counters(parse_iptables("iptables-legacy", &listing))
        };
        let blocks = |to: &str| read(2).increased_since(&read(1), &[Flow::new(Protocol::Tcp, to.parse().unwrap())]);
        assert_eq!(
            blocks("10.0.0.1").iter().map(Block::to_string).collect::<Vec<_>>(),
            [
                "dropped by the policy of the iptables-legacy FORWARD chain: -P FORWARD DROP",
                "rejected by rule 3 of the iptables-legacy INPUT chain: -A INPUT -p tcp -j REJECT",
            ]
        );
        assert_eq!(blocks("fd00::1"), []);
    }
}
