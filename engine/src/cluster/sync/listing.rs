//! Lists and watches the parts of the shared store that this host needs. See [`crate::cluster::sync::watch_scope`].

use model::{Endpoint, Network};
use store::{Batch, Entry, Event, EventKind, Watch};

use crate::cluster::outage::detection;
use crate::cluster::outage::reachability::WatchScope;
use crate::cluster::records::ClusterRecords;
use crate::cluster::sync::watch_scope::Listed;
use crate::cluster::sync::{apply, snapshot, watch_scope};
use crate::registry::watch_set::WatchSet;
use crate::schema::{access, validate};
use crate::{Error, schema};

/// Lists the prefixes that this host needs and starts a watch on them.
pub(crate) fn start_watch(
    cluster: &ClusterRecords,
    scope: &mut WatchScope<'_>,
) -> Result<(Listed, Watch), store::Error> {
    **scope = None;
    if !cluster.store.capabilities().several_prefixes {
        cluster.newer.reset();
        let (entries, revision) = cluster.newer.list(&*cluster.store, "")?;
        let watch = cluster.store.watch("", Some(revision))?;
        return Ok((Listed { entries, revision, parts: WatchSet::everything() }, watch));
    }

    let mut watch: Option<Watch> = None;
    let listed = list_watched(cluster, |prefix, revision| {
        match &watch {
            None => watch = Some(cluster.store.watch(prefix, Some(revision))?),
            Some(watch) => watch.scope().ok_or(store::Error::Closed)?.add(prefix, revision),
        }
        Ok(())
    })?;

    // The cluster-wide prefixes are always listed, so the watch exists.
    let watch = watch.ok_or(store::Error::Closed)?;
    **scope = watch.scope();
    Ok((listed, watch))
}

/// Lists the prefixes that this host needs. Calls `on_listed` with each prefix and its revision.
pub(crate) fn list_watched(
    cluster: &ClusterRecords,
    mut on_listed: impl FnMut(&str, u64) -> Result<(), store::Error>,
) -> Result<Listed, store::Error> {
    cluster.newer.reset();
    let mut listed = Listed { entries: Vec::new(), revision: u64::MAX, parts: WatchSet::default() };
    for prefix in watch_scope::cluster_prefixes(&cluster.this_host.id, &cluster.subscriptions) {
        list_prefix(cluster, &mut listed, &prefix, &mut on_listed)?;
    }

    let needed = watch_scope::needed_networks(&cluster.registry.lock());
    let networks = listed.entries.iter().filter(|e| e.key.starts_with(schema::NETWORKS));
    let networks: Vec<Network> = networks.filter_map(|e| validate::network(&e.key, &e.value).ok()).collect();
    for network in &networks {
        if !needed.contains(&network.id) && !watch_scope::is_always_needed(network, &cluster.this_host.id) {
            continue;
        }
        for prefix in watch_scope::network_prefixes(network, &cluster.this_host.id, &cluster.subscriptions) {
            list_prefix(cluster, &mut listed, &prefix, &mut on_listed)?;
        }
        listed.parts.touch(&network.id);
    }
    Ok(listed)
}

/// Adds the entries below `prefix` to `listed`, unless it already covers them.
fn list_prefix(
    cluster: &ClusterRecords,
    listed: &mut Listed,
    prefix: &str,
    on_listed: impl FnOnce(&str, u64) -> Result<(), store::Error>,
) -> Result<(), store::Error> {
    if listed.parts.add(prefix) {
        let (entries, revision) = cluster.newer.list(&*cluster.store, prefix)?;
        on_listed(prefix, revision)?;
        listed.entries.extend(entries);
        listed.revision = listed.revision.min(revision);
    }
    Ok(())
}

/// Marks a network as recently needed, and returns whether it is already watched.
fn touch_network(cluster: &ClusterRecords, network: &Network) -> bool {
    let mut registry = cluster.registry.lock();
    registry.sync.watched.touch(&network.id);
    registry.sync.watched.covers_network(&network.id)
}

/// Loads a network's endpoints and claims and adds them to the watch. Does nothing during a store outage.
pub(in crate::cluster) fn watch_network(cluster: &ClusterRecords, network: &Network) -> Result<(), Error> {
    let is_watched = touch_network(cluster, network);
    if is_watched || detection::store_outage(cluster).is_some() {
        return Ok(());
    }

    let scope = cluster.reachability.scope();
    if touch_network(cluster, network) {
        return Ok(());
    }

    for prefix in watch_scope::network_prefixes(network, &cluster.this_host.id, &cluster.subscriptions) {
        if cluster.registry.lock().sync.watched.covers(&prefix) {
            continue;
        }
        let (entries, revision) = match cluster.newer.list(&*cluster.store, &prefix) {
            Ok(listed) => listed,
            Err(error) => {
                detection::store_failed(cluster, &error);
                return Err(Error::store("list the containers of network", &network.name)(error));
            }
        };
        load_prefix(cluster, &prefix, entries);
        if let Some(scope) = &*scope {
            scope.add(&prefix, revision);
        }
    }
    Ok(())
}

/// Adds the entries of a newly watched prefix to the registry and the cached snapshot.
fn load_prefix(cluster: &ClusterRecords, prefix: &str, mut entries: Vec<Entry>) {
    let mut registry = cluster.registry.lock();
    cluster.newer.correct_listing(prefix, &mut entries);
    let events = entries
        .into_iter()
        .map(|entry| Event { key: entry.key, kind: EventKind::Put(entry.value), revision: entry.revision })
        .collect();
    let batch = Batch { revision: registry.sync.revision, events };
    registry.sync.watched.add(prefix);
    apply::apply(&mut registry, &cluster.this_host.id, &batch.events, batch.revision);
    drop(registry);

    snapshot::update_snapshot(cluster, &batch);
}

/// Reads the remote endpoints on networks that are not watched. Returns an empty list during a store outage.
pub(in crate::cluster) fn unwatched_endpoints(cluster: &ClusterRecords) -> Vec<Endpoint> {
    if detection::store_outage(cluster).is_some() || watches_all_networks(cluster) {
        return Vec::new();
    }

    let mut endpoints = access::stored_endpoints(&*cluster.store).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to list endpoints on other hosts");
        Vec::new()
    });

    let registry = cluster.registry.lock();
    endpoints.retain(|e| e.host != cluster.this_host.id && !registry.sync.watched.covers_network(&e.network));
    endpoints
}

fn watches_all_networks(cluster: &ClusterRecords) -> bool {
    let registry = cluster.registry.lock();
    registry.ready_networks().all(|network| registry.sync.watched.covers_network(&network.id))
}
