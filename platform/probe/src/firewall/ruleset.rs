//! Reads a namespace's nftables chains, and describes a rule in the terms of the tool that created it.
//!
//! This module reads text listings, because nft 1.0 omits a chain's devices from JSON, and because users know their
//! rules as text.

use std::{fs, io};

use explain::remedy::{Chain, Remedy, is_plain};

use crate::firewall::events::{Hit, Outcome, Place};
use crate::firewall::{Action, Block, Flow, Owner, fix, program, report};

/// The base chains of a namespace.
pub(crate) struct Ruleset {
    /// A chain with several devices has one entry for each.
    pub(crate) base_chains: Vec<BaseChain>,
    uses_ufw: bool,
}

#[derive(Debug)]
pub(crate) struct BaseChain {
    pub(crate) family: String,
    table: String,
    name: String,
    pub(crate) hook: String,
    pub(crate) device: Option<String>,
    pub(crate) is_nat: bool,
}

impl Ruleset {
    /// Lists the chains in the calling thread's namespace.
    pub(crate) fn read() -> io::Result<Self> {
        let listing = program::run("nft", &["list", "chains"])?;
        Ok(Self::parse(&listing))
    }

    fn parse(listing: &str) -> Self {
        let mut family = "";
        let mut table = "";
        let mut name = "";
        let mut base_chains = Vec::new();
        let mut uses_ufw = false;

        for line in listing.lines() {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["table", new_family, new_table, ..] => {
                    family = new_family;
                    table = new_table;
                }
                ["chain", new_name, ..] => {
                    name = new_name;
                    uses_ufw |= Owner::of(table, name) == Owner::Ufw;
                }
                // Skip the tables of concurrent traces.
                ["type", kind, "hook", hook, ref rest @ ..]
                    if is_plain(hook) && !table.starts_with("trunkline_trace_") =>
                {
                    for device in devices(hook, rest) {
                        base_chains.push(BaseChain {
                            family: family.to_owned(),
                            table: table.to_owned(),
                            name: name.to_owned(),
                            hook: hook.to_owned(),
                            device: device.map(str::to_owned),
                            is_nat: kind == "nat",
                        });
                    }
                }
                _ => {}
            }
        }
        Self { base_chains, uses_ufw }
    }

    /// Returns the iptables command that manages the table of `place`, if there is one.
    fn iptables(&self, place: &Place) -> Option<&'static str> {
        let program = match place.family {
            "ip" => "iptables",
            "ip6" => "ip6tables",
            _ => return None,
        };

        let mut chains = self.base_chains.iter().filter(|c| c.family == place.family && c.table == place.table);
        let is_builtin = matches!(place.table.as_str(), "filter" | "nat" | "mangle" | "raw" | "security");
        (is_builtin && chains.any(|chain| chain.name == chain.hook.to_uppercase())).then_some(program)
    }

    /// Returns the location and text of a rule or policy in the terms of iptables, if that manages its table.
    fn describe_iptables(&self, place: &Place, position: Option<usize>) -> Option<(String, String)> {
        let command = self.iptables(place)?;
        let text = iptables_rule(command, &place.table, &place.chain, position)?;
        let location = report::iptables_location(command, &place.table, &place.chain, position);
        Some((location, program::printable(&text)))
    }

    /// Looks up the rule that a packet of `flow` matched. Returns `None` if the rule may have been harmless.
    pub(crate) fn describe(&self, hit: &Hit, flow: &Flow) -> Option<Block> {
        let Place { family, table, chain, handle } = &hit.place;
        let has_plain_names = is_plain(table) && is_plain(chain);
        let listing = if has_plain_names {
            program::run("nft", &["-a", "-s", "-t", "list", "chain", family, table, chain]).unwrap_or_default()
        } else {
            String::new()
        };
        let rules = parse_rules(&listing);
        let index = rules.iter().position(|(other, _)| Some(*other) == *handle);
        let position = index.map(|index| index + 1);

        // iptables identifies a rule only by its position.
        let is_located = handle.is_none() || position.is_some();
        let as_iptables =
            if has_plain_names && is_located { self.describe_iptables(&hit.place, position) } else { None };
        let is_iptables = as_iptables.is_some();
        let (location, rule) = as_iptables.unwrap_or_else(|| nftables_rule(&hit.place, &rules, index));
        let action = classify(hit.outcome, &rule)?;

        let owner = match Owner::of(table, chain) {
            // ufw blocks with the policies of the built-in chains.
            Owner::Other if self.uses_ufw && is_iptables && handle.is_none() => Owner::Ufw,
            owner => owner,
        };
        let earlier = rules.get(..index.unwrap_or(rules.len())).unwrap_or_default();
        let accepts_replies = earlier.iter().any(|(_, text)| text.contains("established"));
        let chain =
            Chain { family: (*family).to_owned(), table: table.clone(), name: chain.clone(), iptables: is_iptables };
        let number = if chain.iptables { position.map(|position| position as u64) } else { *handle };
        let fix = match action {
            Action::Translate => number.map(|number| Remedy::DeleteRule(chain, number)),
            _ => fix::exception(flow, hit, owner, chain, accepts_replies),
        };

        let packet = Some((hit.flow, hit.direction));
        let hook = hit.hook.clone();
        Some(Block { packet, action, location, rule, owner, hook, fix })
    }
}

/// Returns the devices in the `words` that follow a hook, or a single `None` if the hook has no devices.
fn devices<'a>(hook: &str, words: &[&'a str]) -> Vec<Option<&'a str>> {
    if !matches!(hook, "ingress" | "egress") {
        return vec![None];
    }

    // The syntax is `device "a"` or `devices = { a, b }`.
    let list = words.iter().copied().take_while(|word| *word != "priority").skip(1);
    list.map(|word| word.trim_matches(['"', ','])).filter(|word| is_plain(word)).map(Some).collect()
}

/// Returns the location and text of a rule or policy in the terms of nftables. `index` is its place in `rules`.
fn nftables_rule(place: &Place, rules: &[(u64, &str)], index: Option<usize>) -> (String, String) {
    let Place { family, table, chain, handle } = place;
    let name = program::printable(&format!("nftables chain {family} {table} {chain}"));
    let Some(handle) = handle else {
        return (format!("the policy of {name}"), "policy drop".to_owned());
    };

    if let Some(index) = index
        && let Some((_, text)) = rules.get(index)
    {
        (format!("rule {} of {name} (handle {handle})", index + 1), program::printable(text))
    } else {
        (format!("a rule of {name}"), format!("handle {handle}"))
    }
}

/// Returns a rule's effect on a packet, or `None` if the rule may have been harmless.
fn classify(outcome: Outcome, rule: &str) -> Option<Action> {
    let translates = rule.contains("-j DNAT") || (rule.contains("dnat ") && rule.contains(" to "));
    match outcome {
        Outcome::Queued if rule.contains("bypass") || has_queue_listener() => None,
        Outcome::Passed if rule.to_lowercase().contains("notrack") => Some(Action::Untrack),
        Outcome::Passed if translates => Some(Action::Translate),
        Outcome::Passed => None,
        Outcome::Dropped | Outcome::Queued => Some(Action::of(rule)),
    }
}

/// Returns the handle and text of each rule in the output of `nft -a list chain`.
fn parse_rules(listing: &str) -> Vec<(u64, &str)> {
    listing.lines().filter_map(parse_rule).collect()
}

fn parse_rule(line: &str) -> Option<(u64, &str)> {
    let rule = line.strip_prefix("\t\t")?;
    let (text, handle) = rule.rsplit_once(" # handle ")?;
    let handle = handle.parse().ok()?;
    Some((handle, text))
}

/// Returns a rule or policy as iptables prints it, or `None` if iptables is missing or cannot read the chain.
fn iptables_rule(program: &str, table: &str, chain: &str, position: Option<usize>) -> Option<String> {
    let listing = program::run(&format!("{program}-nft"), &["-t", table, "-S", chain]).ok()?;
    // The first line is the policy, or the declaration of a user-defined chain.
    listing.lines().filter(|line| line.starts_with('-')).nth(position.unwrap_or(0)).map(str::to_owned)
}

/// Returns whether any process reads a netfilter queue. Without one, the kernel drops queued packets.
fn has_queue_listener() -> bool {
    fs::read_to_string("/proc/thread-self/net/netfilter/nfnetlink_queue").is_ok_and(|queues| !queues.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_yields_one_base_chain_for_each_safe_device() {
        let ruleset = Ruleset::parse(
            "table netdev n {\n chain one {\n type filter hook ingress device \"eth0\" priority filter; policy drop;\n \
             }\n chain many {\n type filter hook egress devices = { a, b\";x, c } priority 0; policy accept;\n }\n}\n\
             table ip nat {\n chain DOCKER {\n }\n chain OUTPUT {\n type nat hook output priority -100;\n }\n}\n",
        );
        let chains = ruleset.base_chains.iter().map(|c| (c.hook.as_str(), c.device.as_deref(), c.is_nat));
        let expected = [
            ("ingress", Some("eth0"), false),
            ("egress", Some("a"), false),
            ("egress", Some("c"), false),
            ("output", None, true),
        ];
        assert_eq!(chains.collect::<Vec<_>>(), expected);
    }
}
