//! The addresses of removed endpoints, indexed by network and name. See [`crate::schema::sticky`].

use crate::schema::sticky::{Departure, PreviousAssignment};
use model::{Name, NetworkId};
use std::collections::BTreeMap;

/// Maximum number of assignments kept per network. The oldest are evicted, because most job and pod names never recur.
const MAX_PER_NETWORK: usize = 1024;
/// Maximum number of evictions per new assignment. Concurrent writes by several hosts can require more than one.
const MAX_EVICTIONS: usize = 4;

#[derive(Debug, Clone, Default)]
pub(crate) struct PreviousAssignments(BTreeMap<NetworkId, BTreeMap<String, PreviousAssignment>>);

impl PreviousAssignments {
    pub(crate) fn get(&self, network: &NetworkId, name: &Name) -> Option<&PreviousAssignment> {
        self.0.get(network)?.get(name.as_str())
    }

    /// Inserts or replaces an assignment. Returns whether it changed.
    pub(crate) fn put(&mut self, network: &NetworkId, name: &str, assignment: PreviousAssignment) -> bool {
        let names = self.0.entry(network.clone()).or_default();
        let changed = names.get(name) != Some(&assignment);
        names.insert(name.to_owned(), assignment);
        changed
    }

    /// Stores a removed endpoint's assignment and drops the assignments that it evicts.
    pub(crate) fn remember(&mut self, network: &NetworkId, departure: Departure) {
        departure.evicted.iter().for_each(|name| self.remove(network, name));
        self.put(network, departure.name.as_str(), departure.assignment);
    }

    pub(crate) fn remove(&mut self, network: &NetworkId, name: &str) {
        if let Some(names) = self.0.get_mut(network) {
            names.remove(name);
        }
    }

    pub(crate) fn remove_network(&mut self, network: &NetworkId) {
        self.0.remove(network);
    }

    /// Returns the names of the oldest assignments that must be evicted to make room for `name`.
    pub(crate) fn surplus(&self, network: &NetworkId, name: &Name) -> Vec<String> {
        let Some(names) = self.0.get(network).filter(|names| names.len() >= MAX_PER_NETWORK) else { return Vec::new() };
        let mut others: Vec<_> = names.iter().filter(|(other, _)| *other != name.as_str()).collect();
        let surplus = (others.len() + 1).saturating_sub(MAX_PER_NETWORK).min(MAX_EVICTIONS);
        if surplus > 0 {
            others.select_nth_unstable_by_key(surplus - 1, |(_, assignment)| assignment.left);
        }
        others.into_iter().take(surplus).map(|(name, _)| name.clone()).collect()
    }
}
