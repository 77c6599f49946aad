//! The previous assignments that the store has, which are listed only to bound their number.

use std::collections::BTreeMap;

use ledger::PreviousAssignment;
use model::NetworkId;

/// Maximum number of assignments kept per network. The oldest are evicted, because most job and pod names never recur.
const MAX_PER_NETWORK: usize = 1024;
/// Maximum number of evictions per new assignment. Concurrent writes by several hosts can require more than one.
const MAX_EVICTIONS: usize = 4;

/// The records in the store, by network and key.
#[derive(Debug, Clone, Default)]
pub(crate) struct Hints(BTreeMap<NetworkId, BTreeMap<String, PreviousAssignment>>);

impl Hints {
    /// Returns a network's assignments with their keys.
    pub(crate) fn on(&self, network: &NetworkId) -> impl Iterator<Item = (&str, &PreviousAssignment)> + use<'_> {
        self.0.get(network).into_iter().flatten().map(|(key, assignment)| (key.as_str(), assignment))
    }

    /// Inserts or replaces an assignment. Returns whether it changed.
    pub(crate) fn put(&mut self, network: &NetworkId, key: &str, assignment: PreviousAssignment) -> bool {
        let keys = self.0.entry(network.clone()).or_default();
        let changed = keys.get(key) != Some(&assignment);
        keys.insert(key.to_owned(), assignment);
        changed
    }

    pub(crate) fn remove(&mut self, network: &NetworkId, key: &str) -> Option<PreviousAssignment> {
        self.0.get_mut(network)?.remove(key)
    }

    pub(crate) fn remove_network(&mut self, network: &NetworkId) {
        self.0.remove(network);
    }

    /// Returns the keys of the oldest assignments that must be evicted to make room for `key`.
    pub(crate) fn surplus(&self, network: &NetworkId, key: &str) -> Vec<String> {
        let Some(keys) = self.0.get(network).filter(|keys| keys.len() >= MAX_PER_NETWORK) else { return Vec::new() };

        let mut others: Vec<_> = keys.iter().filter(|(other, _)| *other != key).collect();
        let surplus = (others.len() + 1).saturating_sub(MAX_PER_NETWORK).min(MAX_EVICTIONS);
        if surplus > 0 {
            others.select_nth_unstable_by_key(surplus - 1, |(_, assignment)| assignment.released);
        }
        others.into_iter().take(surplus).map(|(key, _)| key.clone()).collect()
    }
}
