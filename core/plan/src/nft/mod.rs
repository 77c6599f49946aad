//! The nftables tables of all features, as rule text plus set elements.
//!
//! Each feature has a template in the syntax of nft(8), next to the function that fills it in. Loading rules takes an
//! `nft` process, so whatever changes with an ordinary attach is an [`Element`] of a set, which netlink can change.
//!
//! Every packet in a namespace pays for each base chain on its path, even an empty one. A table therefore has one
//! filter chain per hook where it can, which only selects packets for regular chains. Their rules start with an aligned
//! header field where they can, because the kernel compares those without a function call (`nft_payload_fast_eval`).
//! `udp dport` first needs one for the protocol, but `th dport` does not.
//!
//! Other versions of nft read these tables too. Those before 1.1.2 crash on a set that a later version declared with
//! `type`, so all sets use `typeof`. In a user namespace, recent kernels reject a whole table if one rule rewrites a
//! packet header, so a feature with such rules needs a variant without them.

pub mod anti_spoofing;
pub mod docker_dns;
pub mod docker_ports;
pub mod egress;
mod element;
pub mod exposed;
pub mod host_access;
pub mod lan_access;
pub mod mss_clamp;
pub mod multicast;
pub mod podman_dns;
pub mod ports;
pub mod replies;
pub mod sandbox;
pub mod store;
mod text;
pub mod vxlan;

use std::collections::{BTreeMap, BTreeSet};

pub use element::{Element, Entry};
use ipnet::IpNet;
use model::{FindingCode, LinkName};
pub use text::{Family, InterfaceName, Set, Text};

/// The set that names the interfaces in [`Table::forwarded`], so that a later process can undo their accept rules.
const LINKS: &str = "links";

/// The desired state of the tables with one name. There may be one per family, and they are replaced together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// The name.
    pub name: Text,
    /// The code with which `check` reports that the kernel's table differs.
    pub code: FindingCode,
    /// Whether the table should exist.
    pub is_needed: bool,
    /// The definitions of the sets and chains.
    pub rules: Text,
    /// The rules for a kernel that rejects `rules`. They have the same sets.
    pub fallback: Option<Text>,
    /// The sets in `rules`, by name.
    pub sets: BTreeMap<String, Set>,
    /// The contents of the sets.
    pub elements: BTreeSet<Element>,
    /// A set without whose elements the chains of its family have nothing to do. While it is empty, that family's table
    /// is dormant, which takes its chains off their hooks.
    pub switch: Option<&'static str>,
    /// The interfaces whose forwarded traffic the host's other firewalls must accept, with their subnets.
    pub forwarded: BTreeMap<LinkName, Vec<IpNet>>,
}

/// The kernel features that an unprivileged LXC container can lack, and to which the rules adapt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Abilities {
    /// Whether rules may change packet headers.
    pub can_rewrite: bool,
    /// Whether the ports have the [port filter](crate::port_filter), so that rules can require its priority.
    pub has_port_filter: bool,
}

/// The kernel's state of a [`Table`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    /// Whether the table was loaded from the desired rules, and only its elements have changed since.
    pub has_rules: bool,
    /// The contents of the sets that exist and are not dynamic.
    pub sets: BTreeMap<String, BTreeSet<Entry>>,
}

/// A change to the named set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetChange {
    /// Deletes all entries.
    Flush(String),
    /// Deletes entries, which must exist.
    Delete(String, Vec<Entry>),
    /// Adds entries, which may exist.
    Add(String, Vec<Entry>),
}

impl Table {
    fn new(name: Text, code: FindingCode, rules: Text) -> Self {
        let rules = rules.with("table", &name);
        let sets = rules.sets();
        Self {
            name,
            code,
            is_needed: true,
            rules,
            fallback: None,
            sets,
            elements: BTreeSet::new(),
            switch: None,
            forwarded: BTreeMap::new(),
        }
    }

    /// Creates a table whose `${deny}` lets the sender fail at once, or drops if the kernel lacks `nft_reject_inet`.
    fn rejecting(name: &'static str, code: FindingCode, rules: Text) -> Self {
        let table = Self::new(Text::new(name), code, rules);
        let fallback = Some(table.rules.clone().with("deny", "drop"));
        Self { rules: table.rules.with("deny", "reject with icmpx type admin-prohibited"), fallback, ..table }
    }

    /// Returns the same table as one that must not exist.
    pub fn unneeded(self) -> Self {
        Self { is_needed: false, ..self }
    }

    /// Returns the family that has the [`Self::switch`], and whether its table should be dormant.
    pub fn dormancy(&self) -> Option<(Family, bool)> {
        let switch = self.switch?;
        Some((self.sets.get(switch)?.family, self.elements_of(switch).next().is_none()))
    }

    /// Returns the commands that fill the sets, except with the elements that are not safe to write as text.
    pub fn element_commands(&self) -> String {
        let mut commands = String::new();
        for (name, set) in &self.sets {
            let elements: Vec<String> = self.elements_of(name).filter_map(Element::literal).collect();
            if !elements.is_empty() {
                commands += &format!("add element {} {} {name} {{ {} }}\n", set.family, self.name, elements.join(","));
            }
        }
        commands
    }

    /// Returns the changes that give the `observed` sets the desired elements.
    pub fn delta(&self, observed: &Observed) -> Vec<SetChange> {
        let mut changes = Vec::new();
        for (name, current) in &observed.sets {
            let desired: BTreeSet<Entry> = self.elements_of(name).map(Element::entry).collect();
            let stale = current.difference(&desired).cloned().collect();
            let missing = desired.difference(current).cloned().collect();
            changes.extend(set_changes(name, stale, missing));
        }
        changes
    }

    /// Removes and then adds elements, and returns the changes that do the same to an up-to-date kernel. The cost does
    /// not depend on the other elements.
    pub fn update(&mut self, remove: Vec<Element>, add: Vec<Element>) -> Vec<SetChange> {
        let kept: BTreeSet<&Element> = add.iter().collect();
        let mut removed = Vec::new();
        for element in remove {
            if kept.contains(&element) {
                continue;
            }
            if self.elements.remove(&element) {
                removed.push(element);
            }
        }

        let mut added = Vec::new();
        for element in add {
            if self.elements.insert(element.clone()) {
                added.push(element);
            }
        }

        let sets: BTreeSet<&str> = removed.iter().chain(&added).map(|element| element.set).collect();
        sets.into_iter().flat_map(|set| set_changes(set, entries_in(set, &removed), entries_in(set, &added))).collect()
    }

    fn elements_of(&self, set: &str) -> impl Iterator<Item = &Element> {
        self.elements.iter().skip_while(move |element| element.set != set).take_while(move |element| element.set == set)
    }
}

fn set_changes(set: &str, stale: Vec<Entry>, missing: Vec<Entry>) -> Vec<SetChange> {
    if stale.is_empty() && missing.is_empty() {
        return Vec::new();
    }
    vec![SetChange::Delete(set.into(), stale), SetChange::Add(set.into(), missing)]
}

/// Encodes those of `elements` that belong to `set`.
fn entries_in(set: &str, elements: &[Element]) -> Vec<Entry> {
    elements.iter().filter(|element| element.set == set).map(Element::entry).collect()
}

impl Observed {
    /// Returns the interfaces that were in [`Table::forwarded`] when the table was last updated.
    pub fn forwarded(&self) -> impl Iterator<Item = LinkName> {
        self.sets.get(LINKS).into_iter().flatten().filter_map(link_name)
    }
}

/// Decodes the NUL-padded interface name in an entry's key.
fn link_name(entry: &Entry) -> Option<LinkName> {
    let padded = str::from_utf8(&entry.key).ok()?;
    padded.trim_end_matches('\0').parse().ok()
}

#[cfg(test)]
mod tests;
