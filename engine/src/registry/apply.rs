//! What a shared store's records do to the state in memory. No I/O: the caller makes the kernel follow.

#[cfg(test)]
mod tests;

use crate::gossip::read_key;
use crate::registry::apply_hosts::{forget_host, host_gone, host_put, known_host};
use crate::registry::change::{Change, Listing};
use crate::registry::hosts::Removed;
use crate::registry::learned_subnets::take_subnets;
use crate::registry::phase::Phase;
use crate::registry::previous_assignments::FormerEndpoints;
use crate::registry::sticky::load_former;
use crate::registry::watch_scope::Listed;
use crate::registry::{Registry, network_record, reserved_addresses};
use crate::schema;
use crate::schema::keys::{endpoint_id, network_id, unreadable};
use crate::schema::sticky::FORMER;
use crate::schema::{sticky, validate};
use model::{Endpoint, EndpointId, HostId, Network, NetworkId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::{Entry, Event, EventKind};

/// The follow-up work that a batch of store events requires from the store watcher.
#[derive(Debug, Default)]
pub(crate) struct SyncActions {
    /// Networks that another host removed.
    pub(crate) removed: Vec<Network>,
    /// Endpoints of this host whose records or claims are not in the store any more.
    pub(crate) lost: Vec<EndpointId>,
    /// This host was removed.
    pub(crate) removed_here: Option<Removed>,
    /// This host's registration under its lease is gone.
    pub(crate) unregistered: bool,
    /// This host is not on record any more.
    pub(crate) unknown: bool,
    /// Something came back whose other parts may have been overheard: the store is to be listed.
    pub(crate) relist: bool,
    /// Hosts whose record came, changed or went.
    pub(crate) hosts: Vec<HostId>,
}

/// Makes the state that of a list of these parts of the store: what is not in it is gone, but what is younger than the
/// list, under way, or still to be told. Of others nothing is kept that is not followed any more. `keep_own`: this
/// host's endpoints stay even so.
pub(crate) fn adopt(registry: &mut Registry, me: &HostId, listed: &Listed, keep_own: bool) -> SyncActions {
    let Listed { entries, revision, parts } = listed;
    let revision = *revision;
    let present: BTreeSet<&str> = entries.iter().map(|e| e.key.as_str()).collect();
    let old = |written: Option<u64>| written.is_none_or(|written| written <= revision);
    let networks = registry.ready_networks().map(|n| &n.id).filter(|id| old(registry.networks.revision(id)));
    let gone_networks = networks.map(schema::network_key);
    let told = |e: &&Endpoint| !registry.outbox.is_queued(&e.id) && old(registry.endpoints.written(&e.id));
    let own =
        || registry.endpoints.values().filter(|e| !keep_own && !registry.endpoints.is_changing(&e.id)).filter(told);
    let endpoints = own().map(schema::endpoint_key);
    let claims = own().flat_map(|e| claims_of(registry, e));
    let of_others =
        registry.remote.values().map(schema::endpoint_key).chain(registry.addresses.others_claims().cloned());
    let hosts = registry.hosts.values().filter(|h| h.missing_since.is_none()).map(|h| schema::host_key(&h.host.id));
    let hosts = hosts.chain(registry.hosts.keys().map(schema::known_key));

    let known = gone_networks.chain(endpoints).chain(claims).chain(hosts);
    let known = known.filter(|key| parts.covers(key)).chain(of_others);
    let gone = known.filter(|key| !present.contains(key.as_str()));
    let gone = gone.map(|key| Event { key, kind: EventKind::Delete, revision }).collect::<Vec<_>>();
    let put = |e: &Entry| Event { key: e.key.clone(), kind: EventKind::Put(e.value.clone()), revision: e.revision };
    let events: Vec<Event> = gone.into_iter().chain(entries.iter().map(put)).collect();
    let subscribed = present.iter().filter(|key| is_subscribed(key)).map(|key| (*key).to_owned()).collect();
    registry.changes.publish(Change::Resync(Arc::new(Listing::new(subscribed, parts.clone()))));
    registry.sync.postponed_networks.clear();
    registry.sync.followed = parts.clone();
    registry.former = FormerEndpoints::default();
    if !present.contains(schema::ADDRESS_SPACE) {
        registry.addresses.revision = None;
    }
    apply(registry, me, &events, revision)
}

/// Takes changes over. They may be those of several transactions: what goes makes room for what comes.
pub(crate) fn apply(registry: &mut Registry, me: &HostId, events: &[Event], revision: u64) -> SyncActions {
    let mut changes = SyncActions::default();
    // The parts of the store that are followed are not heard of in one order.
    registry.sync.seen = registry.sync.seen.max(revision);
    // Of several changes of one key the last one counts.
    let mut last: BTreeMap<&str, &Event> = BTreeMap::new();
    for event in events {
        last.insert(&event.key, event);
    }
    let gone = |prefix: &str| {
        let all = last.values().filter(|e| e.key.starts_with(prefix) && e.kind == EventKind::Delete);
        all.copied().collect::<Vec<&Event>>()
    };
    let deleted = |prefix: &str| gone(prefix).into_iter().map(|e| e.key.as_str()).collect::<Vec<_>>();
    let put = |prefix: &str| {
        let all = last.values().filter(|e| e.key.starts_with(prefix));
        all.filter_map(|e| if let EventKind::Put(value) = &e.kind { Some((*e, value)) } else { None })
            .collect::<Vec<_>>()
    };
    for event in gone(schema::ENDPOINTS) {
        endpoint_gone(registry, event, &mut changes);
    }
    for event in gone(schema::CLAIMS) {
        claim_gone(registry, event, &mut changes);
    }
    for key in deleted(schema::NETWORKS) {
        network_gone(registry, key, &mut changes);
    }
    let mut networks = put(schema::NETWORKS);
    if !networks.is_empty() {
        // Those that this host has endpoints on come first: others may want the same name, subnet or VNI.
        let here = registry.sync.own_endpoints.values().chain(registry.endpoints.values());
        let used: BTreeSet<String> = here.map(|e| schema::network_key(&e.network)).collect();
        networks.sort_by_key(|(event, _)| !used.contains(&event.key));
    }
    for (event, value) in networks {
        network_put(registry, event, value, &mut changes);
    }
    for (event, value) in put(schema::CLAIMS) {
        claim_put(registry, event, value);
    }
    // Before the endpoints, whose packets go to their hosts' addresses.
    for (event, value) in put(schema::KNOWN_HOSTS) {
        known_host(registry, event, value);
    }
    for (event, value) in put(schema::HOSTS) {
        host_put(registry, event, value, &mut changes.hosts);
    }
    for (event, value) in put(schema::ENDPOINTS) {
        endpoint_put(registry, me, event, value);
    }
    for (network, name) in deleted(FORMER).into_iter().filter_map(sticky::parse_key) {
        registry.former.forget(&network, name);
    }
    load_former(registry, put(FORMER).into_iter().map(|(event, value)| (event.key.as_str(), value.as_slice())));
    for event in last.values().filter(|event| is_subscribed(&event.key)) {
        registry.changes.publish(Change::Record((*event).clone()));
    }
    for (_, value) in put(schema::GOSSIP_KEY) {
        put_gossip_key(registry, value);
    }
    // Without it, hosts could not tell each other anything: a list makes another one.
    changes.relist |= !deleted(schema::GOSSIP_KEY).is_empty();
    for (event, _) in put(schema::ADDRESS_SPACE) {
        registry.addresses.revision = Some(event.revision);
    }
    for key in deleted(schema::HOSTS) {
        changes.unregistered |= key == schema::host_key(me);
        host_gone(registry, key, &mut changes.hosts);
    }
    for key in deleted(schema::KNOWN_HOSTS) {
        changes.unknown |= key == schema::known_key(me);
        forget_host(registry, key);
    }
    for (event, value) in put(schema::REMOVED_HOSTS).into_iter().filter(|(e, _)| e.key == schema::removed_key(me)) {
        match validate::removal(&event.key, value) {
            Ok(removal) => {
                // What is younger is not meant.
                let meant = |id: &&EndpointId| registry.endpoints.written(id).is_none_or(|at| at < event.revision);
                let endpoints = registry.endpoints.keys().filter(meant).cloned().collect();
                changes.removed_here = Some(Removed { removal, revision: event.revision, endpoints });
            }
            Err(error) => unreadable(&error),
        }
    }
    if !changes.hosts.is_empty() {
        registry.refresh_outsiders();
    }
    changes.lost.sort();
    changes.lost.dedup();
    changes
}

/// What an older copy of the store brought back that is gone for certain: networks known to be removed, and
/// endpoints of this host that it does not have. As transactions that remove it.
pub(crate) fn stale_records(registry: &Registry, me: &HostId, entries: &[Entry]) -> Vec<store::Txn> {
    let below = |prefix: &'static str| entries.iter().filter(move |e| e.key.starts_with(prefix));
    let networks: BTreeMap<NetworkId, Network> = below(schema::NETWORKS)
        .filter_map(|e| schema::read::<Network>(&e.key, &e.value).ok())
        .map(|n| (n.id.clone(), n))
        .collect();
    let endpoints = below(schema::ENDPOINTS)
        .filter_map(|e| schema::read::<Endpoint>(&e.key, &e.value).ok())
        // Those that left while the store was away are the outbox's.
        .filter(|e| e.host == *me && !registry.endpoints.contains_key(&e.id) && !registry.outbox.has_departed(&e.id))
        .filter_map(|e| Some(schema::delete_endpoint(networks.get(&e.network)?, &e)));
    let dead = networks.values().filter(|n| registry.sync.tombstones.contains_key(&n.id));
    endpoints.chain(dead.map(schema::delete_network)).collect()
}

fn network_put(registry: &mut Registry, event: &Event, value: &[u8], changes: &mut SyncActions) {
    let network = match network_record::load(&event.key, value) {
        Ok(network) => network,
        Err(error) => return unreadable(&error),
    };
    // The echo of one that was made and removed here in the meantime.
    match registry.sync.tombstones.get(&network.id) {
        Some(removed) if event.revision <= *removed => return,
        // Asserted anew by a host that has endpoints on it.
        Some(_) => changes.relist = registry.sync.tombstones.remove(&network.id).is_some(),
        None => {}
    }
    registry.networks.set_revision(&network.id, event.revision);
    if let Some(known) = registry.networks.get_mut(&network.id) {
        known.in_delete = network.in_delete;
        known.requires.clone_from(&network.requires);
        take_subnets(registry, &network);
        return;
    }
    if let Some(other) = alike(registry, &network.id) {
        // Names of namespaces and links are made of an identifier's first digits. By chance that does not happen.
        tracing::error!(
            network = %network.name, other = %other.name,
            "skipping network because its short ID collides with another network's"
        );
        return;
    }
    if let Err(error) = registry.add_network(&network, Phase::Ready) {
        // One of ours under way has the name or the pool in memory; it loses in the store, and then this one is taken
        // over with the next list.
        tracing::warn!(network = %network.name, %error, "failed to load a network created on another host; will retry");
        registry.sync.postponed_networks.insert(event.key.clone());
        return;
    }
    registry.networks.set_revision(&network.id, event.revision);
}

/// The network whose identifier has the same first digits.
fn alike<'a>(registry: &'a Registry, id: &NetworkId) -> Option<&'a Network> {
    let least: NetworkId = format!("{:0<64}", id.short()).parse().ok()?;
    let next = registry.networks.next_from(least)?;
    (next.id.short() == id.short()).then_some(next)
}

fn network_gone(registry: &mut Registry, key: &str, changes: &mut SyncActions) {
    let Some(id) = network_id(key) else { return };
    registry.sync.postponed_networks.remove(key);
    // Otherwise a removal of our own is under way, or over.
    if let Some(network) = registry.networks.get(&id).filter(|_| registry.networks.is_ready(&id)).cloned() {
        changes.removed.push(network);
    }
}

fn claim_put(registry: &mut Registry, event: &Event, value: &[u8]) {
    let owner = String::from_utf8_lossy(value);
    let mine = owner
        .strip_prefix("endpoint ")
        .and_then(|id| id.parse::<EndpointId>().ok())
        .is_some_and(|id| registry.endpoints.contains_key(&id) || registry.outbox.has_departed(&id));
    let alone = reserved_addresses::read_owner(value)
        .filter(|(host, _)| registry.this_host.as_ref().is_some_and(|(me, _)| me == host));
    if let Some((_, since)) = alone {
        // Otherwise the echo of one that is known, or was.
        if registry.sync.first_pending {
            registry.addresses.forget_others_claim(&event.key);
            registry.load_claim(&event.key, event.revision, since);
        }
        return;
    }
    if mine {
        registry.addresses.note_own_claim(&event.key);
        return;
    }
    let network = schema::claimed(&event.key, registry.networks.values());
    if let Some((name, address)) = network.map(|(network, address)| (network.name.clone(), address)) {
        registry.addresses.note_others_claim(&event.key, &name, address);
    }
}

/// Takes a key over from its record.
pub(crate) fn put_gossip_key(registry: &mut Registry, value: &[u8]) {
    registry.sync.gossip_key = read_key(value);
    if registry.sync.gossip_key.is_none() {
        let key = schema::GOSSIP_KEY;
        tracing::error!("invalid gossip key in the store; hosts ignore each other's gossip until {key} is deleted");
    }
}

fn endpoint_put(registry: &mut Registry, me: &HostId, event: &Event, value: &[u8]) {
    let endpoint = match validate::endpoint(&event.key, value) {
        Ok(endpoint) => endpoint,
        Err(error) => return unreadable(&error),
    };
    if endpoint.host == *me || registry.endpoints.contains_key(&endpoint.id) {
        registry.remote.remove(&endpoint.id);
        own_put(registry, &endpoint.id, event.revision);
        return;
    }
    registry.remote.put(&endpoint, event.revision);
}

/// An endpoint of this host: known already, but at the start. What it is then, this host's own store tells
/// ([`crate::records::cluster::local_copies`]).
fn own_put(registry: &mut Registry, id: &EndpointId, revision: u64) {
    if registry.endpoints.contains_key(id) {
        registry.endpoints.set_written(id, revision);
        return;
    }
    let Some(endpoint) = registry.sync.own_endpoints.get(id).filter(|_| !registry.outbox.has_departed(id)).cloned()
    else {
        return;
    };
    let Some(network) = registry.networks.get(&endpoint.network).cloned() else { return };
    for address in endpoint.ep_iface.addresses() {
        // Its claim was seen before it.
        registry.addresses.forget_others_claim(&schema::claim_key(&network, address.addr()));
        if let Err(error) = registry.addresses.plan.replay(&network.name, address.addr()) {
            tracing::error!(endpoint = %endpoint.name, %error, "failed to restore IP allocation");
        }
    }

    registry.add_endpoint(&endpoint, Phase::Ready);
    registry.endpoints.set_written(&endpoint.id, revision);
}

/// The keys of an endpoint's claims.
fn claims_of(registry: &Registry, endpoint: &Endpoint) -> Vec<String> {
    let Some(network) = registry.networks.get(&endpoint.network) else { return Vec::new() };
    endpoint.ep_iface.addresses().map(|a| schema::claim_key(network, a.addr())).collect()
}

/// Another's claim is released, or one of this host's is gone for no reason.
fn claim_gone(registry: &mut Registry, event: &Event, changes: &mut SyncActions) {
    if registry.addresses.is_others(&event.key) {
        registry.addresses.forget_others_claim(&event.key);
        return;
    }
    let Some(address) = schema::parse_claim(&event.key) else { return };
    let has = |e: &&Endpoint| e.ep_iface.addresses().any(|a| a.addr() == address);
    let owner = registry.endpoints.values().filter(has).find(|e| claims_of(registry, e).contains(&event.key));
    let Some(id) = owner.map(|e| e.id.clone()) else { return };
    if is_missed(registry, &id, event.revision) {
        changes.lost.push(id);
    }
}

/// Whether what went at this revision is missed: not what is under way, is still to be told, or was written since.
fn is_missed(registry: &Registry, id: &EndpointId, revision: u64) -> bool {
    let since = registry.endpoints.written(id).is_some_and(|written| written > revision);
    let known = registry.endpoints.contains_key(id) && !registry.endpoints.is_changing(id);
    known && !since && !registry.outbox.is_queued(id)
}

fn endpoint_gone(registry: &mut Registry, event: &Event, changes: &mut SyncActions) {
    let Some(id) = endpoint_id(&event.key) else { return };
    if registry.remote.remove(&id).is_none() && is_missed(registry, &id, event.revision) {
        changes.lost.push(id);
    }
}

/// Returns whether `key` is left to the managers, because the registry does not interpret it.
fn is_subscribed(key: &str) -> bool {
    let interpreted = [schema::NETWORKS, schema::ENDPOINTS, schema::CLAIMS, schema::HOSTS, schema::KNOWN_HOSTS, FORMER];
    !interpreted.iter().any(|prefix| key.starts_with(prefix))
}
