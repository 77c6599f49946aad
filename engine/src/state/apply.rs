//! What a shared store's records do to the state in memory. No I/O: the caller makes the kernel follow.

use crate::parts::gossip::{LearnedByGossip, read_key};
use crate::records;
use crate::records::former::{self, FORMER};
use crate::records::{believed, host_addresses};
use crate::state::followed::Listed;
use crate::state::former::FormerEndpoints;
use crate::state::hosts::{HostState, Removed};
use crate::state::phase::Phase;
use crate::state::{State, network_record, reserved_addresses};
use model::{Endpoint, EndpointId, HostId, LinkName, Network, NetworkId};
use plan::{Peer, PeerOp};
use std::collections::{BTreeMap, BTreeSet};
use store::{Entry, Event, EventKind};

/// What there is to do about changes.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Changes of overlays' tables.
    pub(crate) peers: BTreeMap<NetworkId, Vec<PeerOp>>,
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
    /// Networks on which this host's shim has no record any more.
    pub(crate) shims_lost: Vec<NetworkId>,
    /// Something came back whose other parts may have been overheard: the store is to be listed.
    pub(crate) relist: bool,
    /// Hosts whose record came, changed or went.
    pub(crate) hosts: Vec<HostId>,
}

/// The device that peers are programmed on.
pub(crate) fn vxlan() -> Option<LinkName> {
    plan::overlay::VXLAN.parse().ok()
}

/// Makes the state that of a list of these parts of the store: what is not in it is gone, but what is younger than the
/// list, under way, or still to be told. Of others nothing is kept that is not followed any more. `keep_own`: this
/// host's endpoints stay even so.
pub(crate) fn adopt(state: &mut State, me: &HostId, listed: &Listed, keep_own: bool) -> Changes {
    let Listed { entries, revision, parts } = listed;
    let revision = *revision;
    let present: BTreeSet<&str> = entries.iter().map(|e| e.key.as_str()).collect();
    let old = |written: Option<u64>| written.is_none_or(|written| written <= revision);
    let networks = state.ready_networks().map(|n| &n.id).filter(|id| old(state.networks.revision(id)));
    let gone_networks = networks.map(records::network_key);
    let told = |e: &&Endpoint| !state.outbox.is_queued(&e.id) && old(state.endpoints.written(&e.id));
    let own = || state.endpoints.values().filter(|e| !keep_own && !state.endpoints.is_changing(&e.id)).filter(told);
    let endpoints = own().map(records::endpoint_key);
    let claims = own().flat_map(|e| claims_of(state, e));
    let of_others = state.remote.values().map(records::endpoint_key).chain(state.addresses.others_claims().cloned());
    let hosts = state.hosts.values().filter(|h| h.missing_since.is_none()).map(|h| records::host_key(&h.host.id));
    let hosts = hosts.chain(state.hosts.keys().map(records::known_key));
    let shims = state.addresses.shims.keys().map(|network| host_addresses::key(network, me));
    let known = gone_networks.chain(endpoints).chain(claims).chain(hosts).chain(shims);
    let known = known.filter(|key| parts.covers(key)).chain(of_others);
    let gone = known.filter(|key| !present.contains(key.as_str()));
    let gone = gone.map(|key| Event { key, kind: EventKind::Delete, revision }).collect::<Vec<_>>();
    let put = |e: &Entry| Event { key: e.key.clone(), kind: EventKind::Put(e.value.clone()), revision: e.revision };
    let events: Vec<Event> = gone.into_iter().chain(entries.iter().map(put)).collect();
    state.sync.followed = parts.clone();
    state.former = FormerEndpoints::default();
    if !present.contains(records::ADDRESS_SPACE) {
        state.addresses.revision = None;
    }
    apply(state, me, &events, revision)
}

/// Takes changes over. They may be those of several transactions: what goes makes room for what comes.
pub(crate) fn apply(state: &mut State, me: &HostId, events: &[Event], revision: u64) -> Changes {
    let mut changes = Changes::default();
    // The parts of the store that are followed are not heard of in one order.
    state.sync.seen = state.sync.seen.max(revision);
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
    for event in gone(records::ENDPOINTS) {
        endpoint_gone(state, event, &mut changes);
    }
    for event in gone(records::CLAIMS) {
        claim_gone(state, event, &mut changes);
    }
    for key in deleted(records::NETWORKS) {
        network_gone(state, key, &mut changes);
    }
    let mut networks = put(records::NETWORKS);
    if !networks.is_empty() {
        // Those that this host has endpoints on come first: others may want the same name, subnet or VNI.
        let here = state.sync.own_endpoints.values().chain(state.endpoints.values());
        let used: BTreeSet<String> = here.map(|e| records::network_key(&e.network)).collect();
        networks.sort_by_key(|(event, _)| !used.contains(&event.key));
    }
    for (event, value) in networks {
        network_put(state, event, value, &mut changes);
    }
    for (event, value) in put(records::CLAIMS) {
        claim_put(state, event, value);
    }
    // Before the endpoints, whose packets go to their hosts' addresses.
    for (event, value) in put(records::KNOWN_HOSTS) {
        known_host(state, event, value);
    }
    for (event, value) in put(records::HOSTS) {
        host_put(state, event, value, &mut changes);
    }
    for (event, value) in put(records::ENDPOINTS) {
        endpoint_put(state, me, event, value, &mut changes);
    }
    for (network, name) in deleted(FORMER).into_iter().filter_map(former::parse_key) {
        state.former.forget(&network, name);
    }
    state.load_former(put(FORMER).into_iter().map(|(event, value)| (event.key.as_str(), value.as_slice())));
    let own_shims = deleted(records::SHIMS).into_iter().filter_map(|key| mine(key, me));
    // A removal of the network that is under way here takes it away itself.
    let missed = |network: &NetworkId| state.addresses.shims.contains_key(network) && state.networks.is_ready(network);
    changes.shims_lost.extend(own_shims.filter(missed));
    for (_, value) in put(records::GOSSIP_KEY) {
        put_gossip_key(state, value);
    }
    // Without it, hosts could not tell each other anything: a list makes another one.
    changes.relist |= !deleted(records::GOSSIP_KEY).is_empty();
    for (event, _) in put(records::ADDRESS_SPACE) {
        state.addresses.revision = Some(event.revision);
    }
    for key in deleted(records::HOSTS) {
        changes.unregistered |= key == records::host_key(me);
        host_gone(state, key, &mut changes);
    }
    for key in deleted(records::KNOWN_HOSTS) {
        changes.unknown |= key == records::known_key(me);
        forget_host(state, key);
    }
    for (event, value) in put(records::REMOVED_HOSTS).into_iter().filter(|(e, _)| e.key == records::removed_key(me)) {
        match believed::removal(&event.key, value) {
            Ok(removal) => {
                // What is younger is not meant.
                let meant = |id: &&EndpointId| state.endpoints.written(id).is_none_or(|at| at < event.revision);
                let endpoints = state.endpoints.keys().filter(meant).cloned().collect();
                changes.removed_here = Some(Removed { removal, revision: event.revision, endpoints });
            }
            Err(error) => unreadable(&error),
        }
    }
    if !changes.hosts.is_empty() {
        state.refresh_outsiders();
    }
    changes.lost.sort();
    changes.lost.dedup();
    changes
}

/// What an older copy of the store brought back that is gone for certain: networks known to be removed, and
/// endpoints of this host that it does not have. As transactions that remove it.
pub(crate) fn stale_records(state: &State, me: &HostId, entries: &[Entry]) -> Vec<store::Txn> {
    let below = |prefix: &'static str| entries.iter().filter(move |e| e.key.starts_with(prefix));
    let networks: BTreeMap<NetworkId, Network> = below(records::NETWORKS)
        .filter_map(|e| records::read::<Network>(&e.key, &e.value).ok())
        .map(|n| (n.id.clone(), n))
        .collect();
    let endpoints = below(records::ENDPOINTS)
        .filter_map(|e| records::read::<Endpoint>(&e.key, &e.value).ok())
        // Those that left while the store was away are the outbox's.
        .filter(|e| e.host == *me && !state.endpoints.contains_key(&e.id) && !state.outbox.has_departed(&e.id))
        .filter_map(|e| Some(records::delete_endpoint(networks.get(&e.network)?, &e)));
    let dead = networks.values().filter(|n| state.sync.tombstones.contains_key(&n.id));
    endpoints.chain(dead.map(records::delete_network)).collect()
}

/// The network that a record's key names.
pub(crate) fn network_id(key: &str) -> Option<NetworkId> {
    parts(key, records::NETWORKS).first()?.parse().ok()
}

/// The endpoint that a record's key names.
pub(crate) fn endpoint_id(key: &str) -> Option<EndpointId> {
    parts(key, records::ENDPOINTS).get(1)?.parse().ok()
}

/// The identifiers in a key, after its prefix.
fn parts<'a>(key: &'a str, prefix: &str) -> Vec<&'a str> {
    key.strip_prefix(prefix).unwrap_or_default().trim_end_matches('/').split('/').collect()
}

/// The network that a shim's record of this host is for.
fn mine(key: &str, me: &HostId) -> Option<NetworkId> {
    host_addresses::parse_key(key).filter(|(_, host)| host == me).map(|(network, _)| network)
}

fn unreadable(error: &crate::Error) {
    tracing::error!(%error, "skipping invalid record in the shared store");
}

fn network_put(state: &mut State, event: &Event, value: &[u8], changes: &mut Changes) {
    let network = match network_record::load(&event.key, value) {
        Ok(network) => network,
        Err(error) => return unreadable(&error),
    };
    // The echo of one that was made and removed here in the meantime.
    match state.sync.tombstones.get(&network.id) {
        Some(removed) if event.revision <= *removed => return,
        // Asserted anew by a host that has endpoints on it.
        Some(_) => changes.relist = state.sync.tombstones.remove(&network.id).is_some(),
        None => {}
    }
    state.networks.set_revision(&network.id, event.revision);
    if let Some(known) = state.networks.get_mut(&network.id) {
        known.in_delete = network.in_delete;
        known.requires.clone_from(&network.requires);
        state.take_subnets(&network);
        return;
    }
    if let Some(other) = alike(state, &network.id) {
        // Names of namespaces and links are made of an identifier's first digits. By chance that does not happen.
        tracing::error!(
            network = %network.name, other = %other.name,
            "skipping network because its short ID collides with another network's"
        );
        return;
    }
    if let Err(error) = state.add_network(&network, Phase::Ready) {
        // One of ours under way has the name or the pool in memory; it loses in the store, and then this one is taken
        // over with the next list.
        tracing::warn!(network = %network.name, %error, "failed to load a network created on another host; will retry");
        state.sync.postponed_networks.insert(event.key.clone());
        return;
    }
    state.networks.set_revision(&network.id, event.revision);
}

/// The network whose identifier has the same first digits.
fn alike<'a>(state: &'a State, id: &NetworkId) -> Option<&'a Network> {
    let least: NetworkId = format!("{:0<64}", id.short()).parse().ok()?;
    let next = state.networks.next_from(least)?;
    (next.id.short() == id.short()).then_some(next)
}

fn network_gone(state: &mut State, key: &str, changes: &mut Changes) {
    let Some(id) = network_id(key) else { return };
    state.sync.postponed_networks.remove(key);
    // Otherwise a removal of our own is under way, or over.
    if let Some(network) = state.networks.get(&id).filter(|_| state.networks.is_ready(&id)).cloned() {
        changes.removed.push(network);
    }
}

fn claim_put(state: &mut State, event: &Event, value: &[u8]) {
    let owner = String::from_utf8_lossy(value);
    let mine = owner
        .strip_prefix("endpoint ")
        .and_then(|id| id.parse::<EndpointId>().ok())
        .is_some_and(|id| state.endpoints.contains_key(&id) || state.outbox.has_departed(&id));
    let alone = reserved_addresses::read_owner(value)
        .filter(|(host, _)| state.this_host.as_ref().is_some_and(|(me, _)| me == host));
    if let Some((_, since)) = alone {
        // Otherwise the echo of one that is known, or was.
        if state.sync.first_pending {
            state.addresses.forget_others_claim(&event.key);
            state.load_claim(&event.key, event.revision, since);
        }
        return;
    }
    if mine {
        state.addresses.note_own_claim(&event.key);
        return;
    }
    let network = records::claimed(&event.key, state.networks.values());
    if let Some((name, address)) = network.map(|(network, address)| (network.name.clone(), address)) {
        state.addresses.note_others_claim(&event.key, &name, address);
    }
}

/// Takes a key over from its record.
pub(crate) fn put_gossip_key(state: &mut State, value: &[u8]) {
    state.sync.gossip_key = read_key(value);
    if state.sync.gossip_key.is_none() {
        let key = records::GOSSIP_KEY;
        tracing::error!("invalid gossip key in the store; hosts ignore each other's gossip until {key} is deleted");
    }
}

fn endpoint_put(state: &mut State, me: &HostId, event: &Event, value: &[u8], changes: &mut Changes) {
    let endpoint = match believed::endpoint(&event.key, value) {
        Ok(endpoint) => endpoint,
        Err(error) => return unreadable(&error),
    };
    if endpoint.host == *me || state.endpoints.contains_key(&endpoint.id) {
        if let Some(other) = state.remote.remove(&endpoint.id) {
            remove_peer(state, &other, changes);
        }
        own_put(state, &endpoint.id, event.revision);
        return;
    }
    state.remote.put(&endpoint);
    let withdrawn = state.hosts.get(&endpoint.host).is_some_and(|h| h.withdrawn);
    if !withdrawn {
        put_peer(state, &endpoint, event.revision, changes);
    }
}

/// An endpoint of this host: known already, but at the start. What it is then, this host's own store tells
/// ([`crate::cluster::own_records`]).
fn own_put(state: &mut State, id: &EndpointId, revision: u64) {
    if state.endpoints.contains_key(id) {
        state.endpoints.set_written(id, revision);
        return;
    }
    let Some(endpoint) = state.sync.own_endpoints.get(id).filter(|_| !state.outbox.has_departed(id)).cloned() else {
        return;
    };
    let Some(network) = state.networks.get(&endpoint.network).cloned() else { return };
    for address in endpoint.ep_iface.addresses() {
        // Its claim was seen before it.
        state.addresses.forget_others_claim(&records::claim_key(&network, address.addr()));
        if let Err(error) = state.addresses.plan.replay(&network.name, address.addr()) {
            tracing::error!(endpoint = %endpoint.name, %error, "failed to restore IP allocation");
        }
    }
    for address in &endpoint.egress {
        crate::state::egress::replay(&mut state.addresses.egress, *address);
    }
    state.add_endpoint(&endpoint, Phase::Ready);
    state.endpoints.set_written(&endpoint.id, revision);
}

/// Takes out of the tables what the gossip alone told of: the store knows better.
pub(crate) fn forget_hints(state: &mut State) -> BTreeMap<NetworkId, Vec<PeerOp>> {
    let mut all: BTreeMap<NetworkId, Vec<PeerOp>> = BTreeMap::new();
    let Some(link) = vxlan() else { return all };
    for (id, LearnedByGossip { network, .. }) in std::mem::take(&mut state.sync.learned_by_gossip) {
        if let Some(table) = state.networks.peers_mut(&network) {
            all.entry(network).or_default().extend(table.remove(&link, &id));
        }
    }
    all
}

/// Adds a remote endpoint to its overlay's peers.
pub(crate) fn put_peer(state: &mut State, endpoint: &Endpoint, revision: u64, changes: &mut Changes) {
    let Some(link) = vxlan() else { return };
    let network = state.networks.get(&endpoint.network).filter(|n| n.settings.driver.has_stored_peers());
    let vtep = state.vtep_of(endpoint).filter(|vtep| believed::is_host_address(*vtep));
    let (Some(mac), Some(vtep), Some(network)) = (endpoint.ep_iface.mac, vtep, network) else { return };
    let addresses = endpoint.ep_iface.addresses().map(|a| a.addr());
    let addresses = addresses.filter(|address| network.subnet_of(*address).is_some()).collect();
    let Some(table) = state.networks.peers_mut(&endpoint.network) else { return };
    let ops = table.put(&link, &endpoint.id, Peer { addresses, mac, vtep, revision });
    changes.peers.entry(endpoint.network.clone()).or_default().extend(ops);
}

/// Takes a remote endpoint out of its overlay's peers.
pub(crate) fn remove_peer(state: &mut State, endpoint: &Endpoint, changes: &mut Changes) {
    let Some(link) = vxlan() else { return };
    if let Some(table) = state.networks.peers_mut(&endpoint.network) {
        let ops = table.remove(&link, &endpoint.id);
        changes.peers.entry(endpoint.network.clone()).or_default().extend(ops);
    }
}

/// The keys of an endpoint's claims.
fn claims_of(state: &State, endpoint: &Endpoint) -> Vec<String> {
    let Some(network) = state.networks.get(&endpoint.network) else { return Vec::new() };
    endpoint.ep_iface.addresses().map(|a| records::claim_key(network, a.addr())).collect()
}

/// Another's claim is released, or one of this host's is gone for no reason.
fn claim_gone(state: &mut State, event: &Event, changes: &mut Changes) {
    if state.addresses.is_others(&event.key) {
        state.addresses.forget_others_claim(&event.key);
        return;
    }
    let Some(address) = records::parse_claim(&event.key) else { return };
    let has = |e: &&Endpoint| e.ep_iface.addresses().any(|a| a.addr() == address);
    let owner = state.endpoints.values().filter(has).find(|e| claims_of(state, e).contains(&event.key));
    let Some(id) = owner.map(|e| e.id.clone()) else { return };
    if is_missed(state, &id, event.revision) {
        changes.lost.push(id);
    }
}

/// Whether what went at this revision is missed: not what is under way, is still to be told, or was written since.
fn is_missed(state: &State, id: &EndpointId, revision: u64) -> bool {
    let since = state.endpoints.written(id).is_some_and(|written| written > revision);
    let known = state.endpoints.contains_key(id) && !state.endpoints.is_changing(id);
    known && !since && !state.outbox.is_queued(id)
}

fn endpoint_gone(state: &mut State, event: &Event, changes: &mut Changes) {
    let Some(id) = endpoint_id(&event.key) else { return };
    if let Some(endpoint) = state.remote.remove(&id) {
        remove_peer(state, &endpoint, changes);
    } else if is_missed(state, &id, event.revision) {
        changes.lost.push(id);
    }
}

/// A host that is known but may not live: its lease tells.
fn known_host(state: &mut State, event: &Event, value: &[u8]) {
    match believed::host(&event.key, value) {
        Ok(host) => {
            let unseen = HostState { host, missing_since: Some(std::time::Instant::now()), withdrawn: false };
            state.hosts.entry(unseen.host.id.clone()).or_insert(unseen);
        }
        Err(error) => unreadable(&error),
    }
}

fn forget_host(state: &mut State, key: &str) {
    let id = parts(key, records::KNOWN_HOSTS).first().and_then(|id| id.parse::<HostId>().ok());
    // One that lives puts itself on record again.
    if let Some(id) = id.filter(|id| state.hosts.get(id).is_some_and(|h| h.missing_since.is_some())) {
        state.hosts.remove(&id);
    }
}

fn host_put(state: &mut State, event: &Event, value: &[u8], changes: &mut Changes) {
    let host = match believed::host(&event.key, value) {
        Ok(host) => host,
        Err(error) => return unreadable(&error),
    };
    let id = host.id.clone();
    let known = state.hosts.get(&id);
    if known.is_none_or(|h| h.missing_since.is_some() || h.host != host) {
        changes.hosts.push(id.clone());
    }
    let withdrawn = known.is_some_and(|h| h.withdrawn);
    let has_moved = known.is_some_and(|h| h.host.vtep != host.vtep);
    state.hosts.insert(id.clone(), HostState { host, missing_since: None, withdrawn });
    if has_moved && !withdrawn {
        let there: Vec<Endpoint> = state.remote.values().filter(|e| e.host == id).cloned().collect();
        for endpoint in there {
            let known = state.networks.peers(&endpoint.network).and_then(|table| table.get(&endpoint.id));
            if let Some(revision) = known.map(|peer| peer.revision) {
                put_peer(state, &endpoint, revision, changes);
            }
        }
    }
}

fn host_gone(state: &mut State, key: &str, changes: &mut Changes) {
    let Some(id) = parts(key, records::HOSTS).first().and_then(|id| id.parse::<HostId>().ok()) else { return };
    if let Some(host) = state.hosts.get_mut(&id).filter(|h| h.missing_since.is_none()) {
        host.missing_since = Some(std::time::Instant::now());
        changes.hosts.push(id);
    }
}

#[cfg(test)]
mod tests;
