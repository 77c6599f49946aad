//! Knowing who is on a network of a shared store: for good where this host has endpoints, for the moment where somebody
//! asks ([`crate::registry::watch_scope`]).

use crate::records::cluster::ClusterRecords;
use crate::records::cluster::outage::{store_failed, store_outage};
use crate::records::cluster::reachability::WatchScope;
use crate::records::cluster::snapshot::keep_changes;
use crate::registry::apply::apply;
use crate::registry::needed_networks::{is_dockers, needed_networks};
use crate::registry::watch_scope::{Followed, Listed, of_all, of_network};
use crate::schema::access::stored_endpoints;
use crate::schema::validate;
use crate::{Error, schema};
use model::{Endpoint, Network};
use store::{Batch, Entry, Event, EventKind, Watch};

/// Reads what this host follows, and watches it from then on.
pub(crate) fn watch_followed(
    cluster: &ClusterRecords,
    scope: &mut WatchScope<'_>,
) -> Result<(Listed, Watch), store::Error> {
    **scope = None;
    if !cluster.store.capabilities().several_prefixes {
        let (entries, revision) = cluster.store.list("")?;
        let watch = cluster.store.watch("", Some(revision))?;
        return Ok((Listed { entries, revision, parts: Followed::everything() }, watch));
    }
    let mut watch: Option<Watch> = None;
    let listed = list_followed(cluster, |prefix, revision| {
        match &watch {
            None => watch = Some(cluster.store.watch(prefix, Some(revision))?),
            Some(watch) => watch.scope().ok_or(store::Error::Closed)?.add(prefix, revision),
        }
        Ok(())
    })?;
    // There is always something that every host follows.
    let watch = watch.ok_or(store::Error::Closed)?;
    **scope = watch.scope();
    Ok((listed, watch))
}

/// Reads what this host follows, part by part; `found` is told of each, and of its revision.
pub(crate) fn list_followed(
    cluster: &ClusterRecords,
    mut found: impl FnMut(&str, u64) -> Result<(), store::Error>,
) -> Result<Listed, store::Error> {
    let mut listed = Listed { entries: Vec::new(), revision: u64::MAX, parts: Followed::default() };
    let mut list = |listed: &mut Listed, prefix: &str| {
        if listed.parts.add(prefix) {
            let (entries, revision) = cluster.store.list(prefix)?;
            found(prefix, revision)?;
            listed.entries.extend(entries);
            listed.revision = listed.revision.min(revision);
        }
        Ok(())
    };
    for prefix in of_all(&cluster.this_host.id, &cluster.subscriptions) {
        list(&mut listed, &prefix)?;
    }
    let needed = needed_networks(&cluster.registry.lock());
    let networks = listed.entries.iter().filter(|e| e.key.starts_with(schema::NETWORKS));
    let networks: Vec<Network> = networks.filter_map(|e| validate::network(&e.key, &e.value).ok()).collect();
    for network in networks.iter().filter(|n| needed.contains(&n.id) || is_dockers(n, &cluster.this_host.id)) {
        for prefix in of_network(network, &cluster.this_host.id, &cluster.subscriptions) {
            list(&mut listed, &prefix)?;
        }
        listed.parts.ask_for(&network.id);
    }
    Ok(listed)
}

/// Sees to it that this host knows who is on a network and which addresses are taken there, and hears of changes.
/// While the store is away it goes by what it knows.
pub(super) fn follow_network(cluster: &ClusterRecords, network: &Network) -> Result<(), Error> {
    let is_known = || {
        let mut registry = cluster.registry.lock();
        let followed = registry.sync.followed_mut();
        followed.ask_for(&network.id);
        followed.covers_network(&network.id)
    };
    if is_known() || store_outage(cluster).is_some() {
        return Ok(());
    }
    let scope = cluster.reachability.scope();
    if is_known() {
        return Ok(());
    }
    let failed = |error| {
        store_failed(cluster, &error);
        Error::store("list the endpoints of network", &network.name)(error)
    };
    for prefix in of_network(network, &cluster.this_host.id, &cluster.subscriptions) {
        if cluster.registry.lock().sync.followed().covers(&prefix) {
            continue;
        }
        let (entries, revision) = cluster.store.list(&prefix).map_err(failed)?;
        take_in(cluster, &prefix, entries);
        if let Some(scope) = &*scope {
            scope.add(&prefix, revision);
        }
    }
    Ok(())
}

/// Takes over a part of the store that was not followed before.
fn take_in(cluster: &ClusterRecords, prefix: &str, entries: Vec<Entry>) {
    let mut registry = cluster.registry.lock();
    let put = |e: Entry| Event { key: e.key, kind: EventKind::Put(e.value), revision: e.revision };
    let batch = Batch { revision: registry.sync.seen(), events: entries.into_iter().map(put).collect() };
    registry.sync.followed_mut().add(prefix);
    apply(&mut registry, &cluster.this_host.id, &batch.events, batch.revision);
    drop(registry);
    keep_changes(cluster, &batch);
}

/// The endpoints of other hosts on networks that this one does not follow, as they are in the store now. None
/// while it is away.
pub(super) fn unfollowed_endpoints(cluster: &ClusterRecords) -> Vec<Endpoint> {
    let is_partial = || {
        let registry = cluster.registry.lock();
        registry.ready_networks().any(|network| !registry.sync.followed().covers_network(&network.id))
    };
    if store_outage(cluster).is_some() || !is_partial() {
        return Vec::new();
    }
    let mut endpoints = stored_endpoints(&*cluster.store).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to list endpoints on other hosts");
        Vec::new()
    });
    let registry = cluster.registry.lock();
    endpoints.retain(|e| e.host != cluster.this_host.id && !registry.sync.followed().covers_network(&e.network));
    endpoints
}
