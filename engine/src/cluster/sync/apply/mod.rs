//! Applies shared store events to the registry. Performs no I/O: the caller updates the kernel.
//!
//! Events and listings are never older than the registry, because `cluster::sync::ordering` has corrected them.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::{Endpoint, EndpointId, HostId, Network, NetworkId};
use store::{Entry, Event, EventKind};

use crate::addresses::{hints, slots};
use crate::cluster::sync::apply_hosts;
use crate::cluster::sync::watch_scope::Listed;
use crate::registry::addresses::learned_subnets;
use crate::registry::change::{Change, Listing};
use crate::registry::hint_index::Hints;
use crate::registry::host_state::Eviction;
use crate::registry::phase::Phase;
use crate::registry::{Registry, networks, pending_updates, runtime_networks};
use crate::schema;
use crate::schema::hint_record::PREVIOUS_ASSIGNMENTS;
use crate::schema::{hint_record, host_addresses, keys, validate};

/// The follow-up work that a batch of store events requires from the store watcher.
#[derive(Debug, Default)]
pub(crate) struct SyncActions {
    /// Networks that another host removed.
    pub(crate) removed: Vec<Network>,
    /// Networks whose record was written and has been updated at some time.
    pub(crate) updated: Vec<NetworkId>,
    /// Local endpoints whose records or claims are missing from the store.
    pub(crate) lost: Vec<EndpointId>,
    /// Set if another host evicted this host from the cluster.
    pub(crate) eviction: Option<Eviction>,
    /// Whether this host's leased `host/` record was deleted.
    pub(crate) unregistered: bool,
    /// Whether this host's persistent `known-host/` record was deleted.
    pub(crate) unknown: bool,
    /// Whether the store must be listed again, for example because a removed network reappeared.
    pub(crate) relist: bool,
    /// Hosts whose record was added, changed or deleted.
    pub(crate) hosts: Vec<HostId>,
}

/// The last event for each key of a batch, which is the only one that matters.
struct LastEvents<'a>(BTreeMap<&'a str, &'a Event>);

impl<'a> LastEvents<'a> {
    fn new(events: &'a [Event]) -> Self {
        let mut last = BTreeMap::new();
        for event in events {
            last.insert(event.key.as_str(), event);
        }
        Self(last)
    }

    fn all(&self) -> impl Iterator<Item = &'a Event> {
        self.0.values().copied()
    }

    fn below(&self, prefix: &'static str) -> impl Iterator<Item = &'a Event> {
        self.all().filter(move |event| event.key.starts_with(prefix))
    }

    fn deletions(&self, prefix: &'static str) -> impl Iterator<Item = &'a Event> {
        self.below(prefix).filter(|event| event.kind == EventKind::Delete)
    }

    fn puts(&self, prefix: &'static str) -> impl Iterator<Item = (&'a Event, &'a [u8])> {
        self.below(prefix).filter_map(|event| Some((event, written_value(event)?)))
    }
}

fn written_value(event: &Event) -> Option<&[u8]> {
    match &event.kind {
        EventKind::Put(value) => Some(value.as_slice()),
        EventKind::Delete => None,
    }
}

/// Synchronizes the registry with a full listing of the watched prefixes.
///
/// Objects missing from the listing count as deleted, unless they are being created or removed.
/// Remote endpoints and claims that are no longer watched are dropped. With `keep_local`, missing
/// local endpoints are not reported as lost.
pub(crate) fn adopt(registry: &mut Registry, local_host: &HostId, listed: &Listed, keep_local: bool) -> SyncActions {
    let Listed { entries, revision, parts } = listed;
    let revision = *revision;
    let present: BTreeSet<&str> = entries.iter().map(|e| e.key.as_str()).collect();

    let mut events = Vec::new();
    for key in expected_keys(registry, listed, keep_local) {
        if !present.contains(key.as_str()) {
            events.push(Event { key, kind: EventKind::Delete, revision });
        }
    }
    for entry in entries {
        events.push(Event {
            key: entry.key.clone(),
            kind: EventKind::Put(entry.value.clone()),
            revision: entry.revision,
        });
    }

    let subscribed = present.iter().filter(|key| is_subscribed(key)).map(|key| (*key).to_owned()).collect();
    registry.changes.publish(Change::Resync(Arc::new(Listing::new(subscribed, parts.clone()))));
    registry.sync.start_listing(parts.clone());
    registry.hints = Hints::default();
    if !present.contains(schema::ADDRESS_SPACE) {
        registry.addresses.revision = None;
    }

    apply(registry, local_host, &events, revision)
}

/// Returns the keys that count as deleted if `listed` lacks them.
fn expected_keys(registry: &Registry, listed: &Listed, keep_local: bool) -> Vec<String> {
    let mut expected: Vec<String> = registry.ready_networks().map(|network| schema::network_key(&network.id)).collect();

    if !keep_local {
        for endpoint in registry.endpoints.values() {
            if !registry.endpoints.is_changing(&endpoint.id) {
                expected.push(schema::endpoint_key(endpoint));
            }
        }
    }
    expected.extend(registry.ledger().slots().map(|slot| slot.place.key.clone()));

    let registered = registry.hosts.values().filter(|state| state.missing_since.is_none());
    expected.extend(registered.map(|state| schema::host_key(&state.host.id)));
    expected.extend(registry.hosts.keys().map(schema::known_key));
    expected.retain(|key| listed.parts.covers(key));

    // The records of other hosts are also dropped if they are no longer watched.
    expected.extend(registry.remote.values().map(schema::endpoint_key));
    expected.extend(registry.addresses.remote_claims().cloned());
    expected.extend(registry.overlay_hosts.keys());
    expected
}

/// Applies events from one or more transactions. Deletions run first, to free names and addresses for new records.
pub(crate) fn apply(registry: &mut Registry, local_host: &HostId, events: &[Event], revision: u64) -> SyncActions {
    let mut changes = SyncActions::default();
    // Events for different prefixes can arrive out of order.
    registry.sync.revision = registry.sync.revision.max(revision);

    let events = LastEvents::new(events);
    apply_deletions(registry, &events, &mut changes);
    apply_puts(registry, local_host, &events, &mut changes);
    apply_previous_assignments(registry, &events);
    publish_subscribed(registry, local_host, &events);
    apply_cluster_keys(registry, &events, &mut changes);
    apply_membership(registry, local_host, &events, &mut changes);

    changes.lost.sort();
    changes.lost.dedup();
    changes
}

/// Applies the deletions of endpoints, claims and networks.
fn apply_deletions(registry: &mut Registry, events: &LastEvents<'_>, changes: &mut SyncActions) {
    for event in events.deletions(schema::ENDPOINTS) {
        endpoint_deleted(registry, event, changes);
    }

    for event in events.deletions(schema::CLAIMS) {
        claim_deleted(registry, event, changes);
    }

    for event in events.deletions(schema::NETWORKS) {
        network_deleted(registry, &event.key, changes);
    }
}

/// Applies the written networks, claims, hosts and endpoints.
fn apply_puts(registry: &mut Registry, local_host: &HostId, events: &LastEvents<'_>, changes: &mut SyncActions) {
    let mut networks: Vec<_> = events.puts(schema::NETWORKS).collect();
    if networks.len() > 1 {
        // Load networks with local endpoints first, so that they win conflicts over a name, subnet or VNI.
        let here = registry.sync.local_copies().values().chain(registry.endpoints.values());
        let used: BTreeSet<String> = here.map(|e| schema::network_key(&e.network)).collect();
        networks.sort_by_key(|(event, _)| !used.contains(&event.key));
    }
    for (event, value) in networks {
        network_put(registry, event, value, changes);
    }

    for (event, value) in events.puts(schema::CLAIMS) {
        let claim = Entry { key: event.key.clone(), value: value.to_vec(), revision: event.revision };
        slots::observe(registry, local_host, &claim, event.revision);
    }

    // Load hosts before endpoints, because traffic for an endpoint is sent to its host's address.
    for (event, value) in events.puts(schema::KNOWN_HOSTS) {
        apply_hosts::known_host_put(registry, event, value);
    }
    for (event, value) in events.puts(schema::HOSTS) {
        apply_hosts::host_put(registry, event, value, &mut changes.hosts);
    }
    for (event, value) in events.puts(schema::ENDPOINTS) {
        endpoint_put(registry, local_host, event, value);
    }
}

fn apply_previous_assignments(registry: &mut Registry, events: &LastEvents<'_>) {
    for (network, name) in events.deletions(PREVIOUS_ASSIGNMENTS).filter_map(|event| hint_record::parse_key(&event.key))
    {
        hints::remove(registry, &network, name);
    }

    let written = events.puts(PREVIOUS_ASSIGNMENTS).map(|(event, value)| (event.key.as_str(), value));
    hints::load(registry, written);
}

/// Passes the events that the managers interpret on to them.
fn publish_subscribed(registry: &mut Registry, local_host: &HostId, events: &LastEvents<'_>) {
    for event in events.all().filter(|event| is_subscribed(&event.key)) {
        if let Some((network, host)) = host_addresses::parse_key(&event.key).filter(|(_, host)| host != local_host)
            && let Some(network) = registry.networks.get(&network).filter(|n| n.settings.driver.is_overlay())
        {
            registry.overlay_hosts.apply(network, host, event);
        }
        registry.changes.publish(Change::Record(event.clone()));
    }
}

/// Applies the removal of a host, and changes to the gossip key and the revision of the address space.
fn apply_cluster_keys(registry: &mut Registry, events: &LastEvents<'_>, changes: &mut SyncActions) {
    // Only a listing drops the records of a removed host whose deletion this host has ignored.
    changes.relist |= events.puts(schema::LAST_REMOVAL).next().is_some();

    for (_, value) in events.puts(schema::GOSSIP_KEY) {
        registry.sync.put_gossip_key(value);
    }
    // Gossip needs the key, and listing the store generates a new one.
    changes.relist |= events.deletions(schema::GOSSIP_KEY).next().is_some();

    for (event, _) in events.puts(schema::ADDRESS_SPACE) {
        registry.addresses.revision = Some(event.revision);
    }
}

/// Applies the departures of hosts and this host's eviction, and publishes any change of the members.
fn apply_membership(registry: &mut Registry, local_host: &HostId, events: &LastEvents<'_>, changes: &mut SyncActions) {
    for event in events.deletions(schema::HOSTS) {
        changes.unregistered |= event.key == schema::host_key(local_host);
        apply_hosts::host_deleted(registry, &event.key, &mut changes.hosts);
    }
    for event in events.deletions(schema::KNOWN_HOSTS) {
        changes.unknown |= event.key == schema::known_key(local_host);
        apply_hosts::known_host_deleted(registry, &event.key);
    }

    let eviction = events.puts(schema::REMOVED_HOSTS).find(|(event, _)| event.key == schema::removed_key(local_host));
    if let Some((event, value)) = eviction {
        match validate::removal(&event.key, value) {
            Ok(removal) => {
                // The eviction does not apply to endpoints written after it.
                let endpoints = registry
                    .endpoints
                    .keys()
                    .filter(|id| registry.endpoints.written(id).is_none_or(|at| at < event.revision))
                    .cloned()
                    .collect();
                changes.eviction = Some(Eviction { removal, revision: event.revision, endpoints });
            }
            Err(error) => keys::log_invalid_record(&error),
        }
    }

    if events.all().any(|event| event.key.starts_with(schema::HOSTS) || event.key.starts_with(schema::KNOWN_HOSTS)) {
        registry.changes.publish(Change::Members);
    }
    if !changes.hosts.is_empty() {
        registry.refresh_exclusions();
    }
}

/// Returns transactions that delete the removed networks that a restore has brought back.
pub(crate) fn stale_networks(registry: &Registry, entries: &[Entry]) -> Vec<store::Txn> {
    entries
        .iter()
        .filter(|entry| entry.key.starts_with(schema::NETWORKS))
        .filter_map(|entry| schema::read::<Network>(&entry.key, &entry.value).ok())
        .filter(|network| registry.sync.tombstones.contains(&network.id))
        .map(|network| schema::delete_network(&network))
        .collect()
}

/// Applies the record of a postponed network again. Returns whether the network is no longer postponed.
pub(crate) fn retry_network(registry: &mut Registry, entry: Entry) -> bool {
    registry.sync.postponed_networks.remove(&entry.key);
    let event = Event { key: entry.key, kind: EventKind::Put(entry.value.clone()), revision: entry.revision };
    // The listing that follows a success produces the same actions.
    network_put(registry, &event, &entry.value, &mut SyncActions::default());
    !registry.sync.postponed_networks.contains(&event.key)
}

fn network_put(registry: &mut Registry, event: &Event, value: &[u8], changes: &mut SyncActions) {
    let network = match networks::load_record(&event.key, value) {
        Ok(network) => network,
        Err(error) => {
            keys::log_invalid_record(&error);
            return;
        }
    };

    // A host with endpoints on a removed network restores its record.
    changes.relist |= registry.sync.tombstones.remove(&network.id);

    if let Err(error) = runtime_networks::adopt_names(registry, &network) {
        tracing::warn!(network = %network.name, %error, "failed to rename a network; will retry");
        registry.sync.postponed_networks.insert(event.key.clone());
    }
    registry.networks.set_revision(&network.id, event.revision);

    if let Some(known) = registry.networks.get_mut(&network.id) {
        known.in_delete = network.in_delete;
        known.client.clone_from(&network.client);
        known.requires.clone_from(&network.requires);
        learned_subnets::sync(registry, &network);
        pending_updates::adopt_update(registry, &network);
        if network.history.generation > 0 {
            // The watch may have started before host access was enabled, and then lacks this host's record.
            changes.relist |= network.settings.host_access;
            changes.updated.push(network.id);
        }
        return;
    }

    add_remote_network(registry, event, &network, changes);
}

/// Adds a network that another host created.
fn add_remote_network(registry: &mut Registry, event: &Event, network: &Network, changes: &mut SyncActions) {
    if let Some(other) = short_id_collision(registry, &network.id) {
        // Namespace and interface names use the short ID. An accidental collision is very unlikely.
        tracing::error!(
            network = %network.name, other = %other.name,
            "skipping network because its short ID collides with another network's"
        );
        return;
    }

    if let Err(error) = registry.add_network(network, Phase::Ready) {
        // A local create in progress holds the name or subnet. Its commit will fail, and the next listing will load
        // this network.
        tracing::warn!(network = %network.name, %error, "failed to load a network created on another host; will retry");
        registry.sync.postponed_networks.insert(event.key.clone());
        return;
    }
    registry.networks.set_revision(&network.id, event.revision);
    // Every host watches an overlay with host access.
    changes.relist |= plan::overlay_access::is_enabled(network);
}

/// Returns the network that has the same short ID as `id`, if any.
fn short_id_collision<'a>(registry: &'a Registry, id: &NetworkId) -> Option<&'a Network> {
    let least: NetworkId = format!("{:0<64}", id.short()).parse().ok()?;
    let next = registry.networks.next_from(least)?;
    (next.id.short() == id.short()).then_some(next)
}

fn network_deleted(registry: &mut Registry, key: &str, changes: &mut SyncActions) {
    let Some(id) = keys::network_id(key) else { return };
    registry.sync.postponed_networks.remove(key);
    // Ignore the event if this host is removing the network or has already removed it.
    if registry.networks.is_ready(&id)
        && let Some(network) = registry.networks.get(&id)
    {
        changes.removed.push(network.clone());
    }
}

fn endpoint_put(registry: &mut Registry, local_host: &HostId, event: &Event, value: &[u8]) {
    let endpoint = match validate::endpoint(&event.key, value) {
        Ok(endpoint) => endpoint,
        Err(error) => {
            keys::log_invalid_record(&error);
            return;
        }
    };

    if endpoint.host == *local_host || registry.endpoints.contains_key(&endpoint.id) {
        registry.remote.remove(&endpoint.id);
        local_endpoint_put(registry, &endpoint, event.revision);
        if registry.endpoints.written(&endpoint.id) == Some(event.revision) {
            registry.endpoints.compare_with_stored(&endpoint);
        }
        return;
    }
    registry.announced.supersede(&endpoint.host, &endpoint.id);
    registry.remote.put(&endpoint, event.revision);
}

/// Records the store revision of a local endpoint, or that its record is obsolete. At startup, also loads the endpoint
/// from its local copy.
fn local_endpoint_put(registry: &mut Registry, stored: &Endpoint, revision: u64) {
    if !registry.endpoints.contains_key(&stored.id) {
        let Some(network) = registry.networks.get(&stored.network).cloned() else { return };
        let Some(endpoint) = registry.sync.take_local_copy(stored) else {
            registry.obsolete.insert(stored.id.clone(), stored.clone());
            return;
        };

        if let Err(error) = slots::load_endpoint(registry, &network, &endpoint) {
            tracing::error!(endpoint = %endpoint.display_name(), %error, "failed to restore IP allocation");
            registry.add_endpoint(&endpoint, Phase::Ready);
        }
    }
    registry.endpoints.set_written(&stored.id, revision);
}

/// Records that a claim is gone, and reports a local endpoint that still uses it as lost.
fn claim_deleted(registry: &mut Registry, event: &Event, changes: &mut SyncActions) {
    registry.addresses.remove_remote_claim(&event.key);
    slots::observe_absence(registry, &event.key, event.revision);

    if let Some(slot) = registry.ledger().get(&event.key)
        && let Some(user) = &slot.user
        && is_unexpected_deletion(registry, user)
    {
        changes.lost.push(user.clone());
    }
}

/// Returns whether a deletion hit a local endpoint that is ready.
fn is_unexpected_deletion(registry: &Registry, id: &EndpointId) -> bool {
    registry.endpoints.contains_key(id) && !registry.endpoints.is_changing(id)
}

fn endpoint_deleted(registry: &mut Registry, event: &Event, changes: &mut SyncActions) {
    let Some(id) = keys::endpoint_id(&event.key) else { return };
    let was_remote = registry.remote.remove(&id).is_some();
    if !was_remote && is_unexpected_deletion(registry, &id) {
        changes.lost.push(id);
    }
}

/// Returns whether `key` is left to the managers, because the registry does not interpret it.
fn is_subscribed(key: &str) -> bool {
    let interpreted =
        [schema::NETWORKS, schema::ENDPOINTS, schema::CLAIMS, schema::HOSTS, schema::KNOWN_HOSTS, PREVIOUS_ASSIGNMENTS];
    !interpreted.iter().any(|prefix| key.starts_with(prefix))
}
