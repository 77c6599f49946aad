//! What endpoints had that left, by the names under which they come back ([`crate::schema::sticky`]).

use crate::schema::sticky::{Departure, Former};
use model::{Name, NetworkId};
use std::collections::BTreeMap;

/// How many are kept of a network, the latest: most names of jobs and pods never come back.
const MOST: usize = 1024;
/// How many go at once for a new one. It is more than one if several hosts added theirs at the same time.
const AT_ONCE: usize = 4;

#[derive(Debug, Clone, Default)]
pub(crate) struct FormerEndpoints(BTreeMap<NetworkId, BTreeMap<String, Former>>);

impl FormerEndpoints {
    pub(crate) fn get(&self, network: &NetworkId, name: &Name) -> Option<&Former> {
        self.0.get(network)?.get(name.as_str())
    }

    /// Takes a record over; false: it is known.
    pub(crate) fn put(&mut self, network: &NetworkId, name: &str, had: Former) -> bool {
        let names = self.0.entry(network.clone()).or_default();
        let is_news = names.get(name) != Some(&had);
        names.insert(name.to_owned(), had);
        is_news
    }

    /// The store remembers an endpoint that left.
    pub(crate) fn remember(&mut self, network: &NetworkId, departure: Departure) {
        departure.forgotten.iter().for_each(|name| self.forget(network, name));
        self.put(network, departure.name.as_str(), departure.had);
    }

    pub(crate) fn forget(&mut self, network: &NetworkId, name: &str) {
        if let Some(names) = self.0.get_mut(network) {
            names.remove(name);
        }
    }

    pub(crate) fn forget_network(&mut self, network: &NetworkId) {
        self.0.remove(network);
    }

    /// Whose records go for that of this name.
    pub(crate) fn surplus(&self, network: &NetworkId, name: &Name) -> Vec<String> {
        let Some(names) = self.0.get(network).filter(|names| names.len() >= MOST) else { return Vec::new() };
        let mut others: Vec<_> = names.iter().filter(|(other, _)| *other != name.as_str()).collect();
        let surplus = (others.len() + 1).saturating_sub(MOST).min(AT_ONCE);
        if surplus > 0 {
            others.select_nth_unstable_by_key(surplus - 1, |(_, had)| had.left);
        }
        others.into_iter().take(surplus).map(|(name, _)| name.clone()).collect()
    }
}
