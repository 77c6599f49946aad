//! Defines which prefixes of the shared store this host watches.
//!
//! Every host watches all network and host records, but only the endpoints and claims of networks that it uses. This
//! limits the load per host in a large cluster. [`crate::cluster::sync::listing`] reads other records on demand.

use std::collections::BTreeSet;

use model::{HostId, Network, NetworkId, Runtime};
use store::Entry;

use crate::cluster::epoch::epoch_keys;
use crate::managers::Subscription;
use crate::registry::watch_set::WatchSet;
use crate::registry::{Registry, watch_set};
use crate::schema;
use crate::schema::hint_record;

/// The result of listing all watched prefixes.
pub(crate) struct Listed {
    pub(crate) entries: Vec<Entry>,
    /// The lowest revision at which any of the prefixes was listed.
    pub(crate) revision: u64,
    /// The prefixes that were listed.
    pub(crate) parts: WatchSet,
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
    prefixes.push(watch_set::endpoints_prefix(&network.id));
    prefixes
}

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
