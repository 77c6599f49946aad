//! Defines which prefixes of the shared store this host watches.
//!
//! Every host watches all network and host records, but only the endpoints and claims of networks that it uses. This
//! limits the load per host in a large cluster. [`crate::cluster::sync::listing`] reads other records on demand.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::time::{Duration, Instant};

use model::{HostId, Network, NetworkId, Runtime};
use store::Entry;

use crate::addresses::hint_record;
use crate::cluster::epoch::epoch_keys;
use crate::registry::Registry;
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

/// The result of listing all watched prefixes.
pub(crate) struct Listed {
    pub(crate) entries: Vec<Entry>,
    /// The lowest revision at which any of the prefixes was listed.
    pub(crate) revision: u64,
    /// The prefixes that were listed.
    pub(crate) parts: WatchSet,
}

fn endpoints_prefix(network: &NetworkId) -> String {
    format!("{}{network}/", schema::ENDPOINTS)
}

/// Returns the prefixes that every host watches.
pub(crate) fn cluster_prefixes(local_host: &HostId, subscriptions: &[Subscription]) -> Vec<String> {
    let mut prefixes = vec![
        schema::HOSTS.to_owned(),
        schema::KNOWN_HOSTS.to_owned(),
        schema::removed_key(local_host),
        schema::LAST_REMOVAL.to_owned(),
        schema::GOSSIP_KEY.to_owned(),
        schema::ADDRESS_SPACE.to_owned(),
        epoch_keys::PREFIX.to_owned(),
        schema::NETWORKS.to_owned(),
    ];
    prefixes.extend(subscriptions.iter().filter_map(|subscription| subscription(local_host, None)));
    prefixes
}

/// Returns the additional prefixes that a host watches while it uses `network`.
pub(crate) fn network_prefixes(network: &Network, local_host: &HostId, subscriptions: &[Subscription]) -> Vec<String> {
    let mut prefixes: Vec<String> = schema::claim_prefixes(network).into_iter().collect();
    prefixes.extend(subscriptions.iter().filter_map(|subscription| subscription(local_host, Some(network))));
    prefixes.push(hint_record::prefix(&network.id));
    // The endpoint prefix must come last, because `covers_network` treats it as proof that the others are watched.
    prefixes.push(endpoints_prefix(&network.id));
    prefixes
}

/// Returns the store prefix that a manager wants watched on the given host, if any.
///
/// It is called without a network for a cluster-wide prefix, and once for each network that the host uses.
pub(crate) type Subscription = fn(&HostId, Option<&Network>) -> Option<String>;

/// Returns whether this host allocates addresses on `network` before it has an endpoint there. That is the case on an
/// overlay with host access, and on a network that Docker created on this host.
pub(crate) fn is_always_needed(network: &Network, local_host: &HostId) -> bool {
    let created_locally = network.subnets.iter().any(|subnet| subnet.space.host.as_ref() == Some(local_host));
    plan::overlay_access::is_enabled(network)
        || (created_locally && network.labels.contains_key(&Runtime::Docker.network_label()))
}

/// Returns the networks that this host uses or recently accessed, and must therefore watch.
pub(crate) fn needed_networks(registry: &Registry) -> BTreeSet<NetworkId> {
    let mut needed: Vec<&NetworkId> = Vec::new();
    needed.extend(registry.endpoints.values().map(|endpoint| &endpoint.network));
    needed.extend(registry.sync.local_copies().values().map(|endpoint| &endpoint.network));
    needed.extend(registry.obsolete.values().map(|endpoint| &endpoint.network));
    needed.extend(&registry.sync.marked);
    needed.extend(registry.ledger().slots().map(|slot| &slot.place.network));
    needed.extend(registry.runtimes.bindings.values().map(|binding| &binding.network));
    if let Some((local_host, _)) = &registry.this_host {
        let permanent = registry.networks.values().filter(|network| is_always_needed(network, local_host));
        needed.extend(permanent.map(|network| &network.id));
    }

    needed.extend(&registry.sync.pinned);
    needed.extend(registry.sync.watched.recent());
    needed.into_iter().cloned().collect()
}

/// Returns whether the watch includes a network that this host no longer needs.
pub(crate) fn watches_unused_network(registry: &Registry) -> bool {
    registry.sync.watched.has_more_than(&needed_networks(registry))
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
