//! nftables tables, whose rules are only stored.

use std::collections::{BTreeMap, BTreeSet};

use plan::nft::{Entry, Observed, SetChange, Table, Text};

use super::{FakeKernel, HOST, State};
use crate::{Error, KernelEvent, Netns};

/// A table as the kernel has it.
pub(super) struct Loaded {
    rules: Text,
    sets: BTreeMap<String, BTreeSet<Entry>>,
}

impl FakeKernel {
    /// Returns the rules of a table on the host.
    pub fn host_rules(&self, table: &str) -> Option<String> {
        self.state().tables.get(&(HOST, table.to_owned())).map(|table| table.rules.to_string())
    }

    /// Returns the keys in a set of a table on the host.
    pub fn host_keys(&self, table: &str, set: &str) -> Vec<Vec<u8>> {
        let state = self.state();
        let entries = state.tables.get(&(HOST, table.to_owned())).and_then(|table| table.sets.get(set));
        entries.into_iter().flatten().map(|entry| entry.key.clone()).collect()
    }

    /// Returns a line for each rule and set element in all namespaces, and for each entry of the port filter.
    pub fn ruleset(&self) -> Vec<String> {
        let mut lines: Vec<String> =
            self.port_filter_entries().iter().map(|entry| format!("entry {entry:?}")).collect();
        for ((namespace, table), Loaded { rules, sets }) in &self.state().tables {
            lines.extend(rules.to_string().lines().map(|rule| format!("rule {namespace} {table} {rule}")));
            for (set, entries) in sets {
                lines.extend(entries.iter().map(|entry| format!("element {namespace} {table} {set} {entry:?}")));
            }
        }
        lines
    }

    /// Simulates `nft flush ruleset` on the host.
    pub fn flush_rules(&self) {
        let mut state = self.state();
        state.tables.retain(|(namespace, _), _| *namespace != HOST);
        state.publish(&KernelEvent::RulesChanged);
    }
}

impl State {
    pub(super) fn table_key(&self, netns: &Netns, table: &Table) -> Result<(u64, String), Error> {
        Ok((self.netns(netns)?, table.name.to_string()))
    }

    pub(super) fn read_table(&mut self, netns: &Netns, table: &Table) -> Result<Option<Observed>, Error> {
        let Some(Loaded { rules, sets }) = self.tables.get(&self.table_key(netns, table)?) else { return Ok(None) };
        self.counts.objects += sets.values().flatten().count() as u64;
        Ok(Some(Observed { has_rules: *rules == table.rules, sets: sets.clone() }))
    }

    pub(super) fn load_table(&mut self, netns: &Netns, table: &Table) -> Result<(), Error> {
        if self.missing.contains("nftables") {
            let op = format!("load table {}", table.name);
            return Err(Error::Program { op, program: "nft".into(), reason: "Operation not supported".into() });
        }

        let sets =
            table.sets.iter().filter(|(_, set)| !set.is_dynamic).map(|(name, _)| (name.clone(), BTreeSet::new()));
        let empty = Observed { has_rules: true, sets: sets.collect() };
        let changes = table.delta(&empty);

        self.tables.insert(self.table_key(netns, table)?, Loaded { rules: table.rules.clone(), sets: empty.sets });
        self.update_sets(netns, table, &changes)
    }

    pub(super) fn update_sets(&mut self, netns: &Netns, table: &Table, changes: &[SetChange]) -> Result<(), Error> {
        let key = self.table_key(netns, table)?;
        let missing = || Error::refused("update sets", libc::ENOENT);
        let loaded = self.tables.get_mut(&key).ok_or_else(missing)?;

        let mut sets = loaded.sets.clone();
        for change in changes {
            match change {
                SetChange::Flush(set) => {
                    if let Some(set) = sets.get_mut(set) {
                        set.clear();
                    }
                }
                SetChange::Delete(set, entries) => {
                    self.counts.objects += entries.len() as u64;
                    let set = sets.get_mut(set).ok_or_else(missing)?;
                    for entry in entries {
                        if !set.remove(entry) {
                            return Err(missing());
                        }
                    }
                }
                SetChange::Add(set, entries) => {
                    self.counts.objects += entries.len() as u64;
                    sets.get_mut(set).ok_or_else(missing)?.extend(entries.iter().cloned());
                }
            }
        }

        loaded.sets = sets;
        Ok(())
    }
}
