//! The prefixes of the shared store that this host watches.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::time::{Duration, Instant};

use model::NetworkId;

use crate::schema;

/// How long an unused network stays watched, so that recreating a container does not reload it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The store prefixes and networks that this host watches.
#[derive(Debug, Clone, Default)]
pub(crate) struct WatchSet {
    /// The watched prefixes. None is a prefix of another.
    prefixes: BTreeSet<String>,
    /// The time at which each watched network was last needed.
    networks: BTreeMap<NetworkId, Instant>,
}

impl WatchSet {
    /// Returns a set that covers every key, for stores that cannot watch several prefixes.
    pub(crate) fn everything() -> Self {
        Self { prefixes: BTreeSet::from([String::new()]), networks: BTreeMap::new() }
    }

    /// Adds `prefix`. Returns `false` if it is already covered.
    pub(crate) fn add(&mut self, prefix: &str) -> bool {
        if self.covers(prefix) {
            return false;
        }
        self.prefixes.insert(prefix.to_owned())
    }

    /// Returns whether `key` is under a watched prefix.
    pub(crate) fn covers(&self, key: &str) -> bool {
        // Prefixes do not nest, so only the last one that sorts at or before `key` can match.
        self.prefixes
            .range::<str, _>((Unbounded, Included(key)))
            .next_back()
            .is_some_and(|prefix| key.starts_with(prefix.as_str()))
    }

    pub(crate) fn covers_network(&self, network: &NetworkId) -> bool {
        self.covers(&endpoints_prefix(network))
    }

    /// Resets the idle timer of `network`.
    pub(crate) fn touch(&mut self, network: &NetworkId) {
        self.networks.insert(network.clone(), Instant::now());
    }

    /// Returns whether a network outside `needed` is watched. Always `false` if the whole store is watched.
    pub(crate) fn has_more_than(&self, needed: &BTreeSet<NetworkId>) -> bool {
        !self.covers("") && self.networks.keys().any(|network| !needed.contains(network))
    }

    /// Returns the networks that were needed within [`IDLE_TIMEOUT`].
    pub(crate) fn recent(&self) -> impl Iterator<Item = &NetworkId> {
        self.networks.iter().filter(|(_, last_used)| last_used.elapsed() < IDLE_TIMEOUT).map(|(network, _)| network)
    }
}

pub(crate) fn endpoints_prefix(network: &NetworkId) -> String {
    format!("{}{network}/", schema::ENDPOINTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_below_a_prefix_are_covered() {
        let mut watched = WatchSet::default();
        assert!(watched.add("host/"));
        assert!(watched.add("claim/10.0.0.0_8/"));
        assert!(watched.add("claim/10.0.0.0_8@1/"));
        for key in ["host/a/", "host/", "claim/10.0.0.0_8/10.0.0.1/", "claim/10.0.0.0_8@1/10.0.0.1/"] {
            assert!(watched.covers(key), "{key}");
            assert!(!watched.add(key), "{key}");
        }
        for key in ["hosts/a", "hos", "claim/10.0.0.0_16/10.0.0.1/", "claim/", "", "vni/1/"] {
            assert!(!watched.covers(key), "{key}");
        }
        assert!(WatchSet::everything().covers("vni/1/"));
        assert!(!WatchSet::everything().add("vni/"));
    }
}
