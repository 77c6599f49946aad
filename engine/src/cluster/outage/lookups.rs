//! Asks other hosts for their overlay endpoints while the store cannot deliver them. See `design/liveness.md`.
//!
//! A host learns endpoints only from replies. To announce its own, it sends a request that asks to be asked in return.

use std::collections::BTreeSet;
use std::time::Instant;

use model::{HostId, NetworkId};

use crate::cluster::hosts::probing;
use crate::cluster::sync::maintenance::Periodic;
use crate::context::queries::{HostReply, HostRequest};
use crate::context::{Context, queries, threads};
use crate::managers::set::Managers;
use crate::registry::Registry;
use crate::registry::announced::AnnouncedEndpoint;
use crate::registry::host_state::HostState;

/// Maximum number of hosts that are asked at once.
const MAX_CONCURRENT: usize = 16;
/// Number of hosts that a round asks in rotation, which makes up for lost requests at a constant cost.
const HOSTS_PER_ROUND: usize = 2;
/// The most rounds from one step of the rotation to the next, which is reached while no lookup is requested.
const MAX_BACKOFF_ROUNDS: u32 = 8;
/// Minimum number of rounds between the lookups for misses, of which a container can cause any number.
const ROUNDS_PER_MISS: u32 = 5;

/// Answers the request of the authenticated host `caller`.
pub(crate) fn answer(cx: &Context, managers: &Managers, caller: &HostId, request: &HostRequest) -> HostReply {
    let registry = cx.registry.lock();
    match request {
        HostRequest::Ping => HostReply::Ping,
        HostRequest::AddressUse { network, addresses } => {
            let Some(network) = registry.networks.get(network) else { return HostReply::AddressUse(None) };
            let used = addresses.iter().find(|address| !registry.holders(network, **address).is_empty());
            HostReply::AddressUse(used.copied())
        }
        HostRequest::Endpoints { networks, has_changes } => {
            if *has_changes {
                managers.overlay.lookups().request(|requests| requests.hosts.extend([caller.clone()]));
            }
            HostReply::Endpoints(networks.iter().flat_map(|network| local_endpoints(&registry, network)).collect())
        }
    }
}

fn local_endpoints(registry: &Registry, network: &NetworkId) -> Vec<AnnouncedEndpoint> {
    let mut endpoints = Vec::new();
    for endpoint in registry.endpoints.on(network) {
        if let Some(mac) = endpoint.ep_iface.mac
            && !registry.endpoints.is_changing(&endpoint.id)
        {
            let addresses = endpoint.ep_iface.addresses().map(|address| address.addr()).collect();
            endpoints.push(AnnouncedEndpoint { id: endpoint.id.clone(), network: network.clone(), addresses, mac });
        }
    }
    endpoints
}

/// Performs the requested lookups, and repeats them in rotation for as long as they matter, until shutdown.
pub(crate) fn run_lookups(cx: &Context, managers: &Managers) {
    let interval = probing::round_interval(cx);
    let mut round = Periodic(Instant::now());
    let mut backoff = 1;
    let mut last_miss: Option<Instant> = None;
    // Starting at this host's ID keeps the hosts from all asking the same one at once.
    let mut cursor = cx.this_host.id.clone();

    loop {
        let requests = managers.overlay.lookups().take(interval);
        if requests.is_closed {
            return;
        }

        let is_new_miss = requests.has_miss && last_miss.is_none_or(|at| at.elapsed() >= interval * ROUNDS_PER_MISS);
        if is_new_miss {
            last_miss = Some(Instant::now());
        }

        // Asking for a lookup in return for a lookup would never end.
        look_up(cx, managers, requests.hosts, false);
        if requests.has_changes || is_new_miss {
            look_up(cx, managers, other_hosts(cx), requests.has_changes);
            backoff = 1;
        } else if round.is_due(interval * backoff) {
            drop_lost_hosts(cx, managers);
            let hosts = rotate(&hosts_to_follow(cx), &mut cursor);
            // Each lookup costs a TLS handshake, possibly through a member that is struggling with the store.
            backoff = if hosts.is_empty() { 1 } else { MAX_BACKOFF_ROUNDS.min(2 * backoff) };
            let has_changes = !cx.registry.lock().endpoints.deferred().is_empty();
            look_up(cx, managers, hosts, has_changes);
        }
    }
}

/// Returns the other hosts, except those that have failed.
fn other_hosts(cx: &Context) -> BTreeSet<HostId> {
    let registry = cx.registry.lock();
    let running = registry.hosts.values().filter(|known| !known.has_failed());
    running.map(|known| known.host.id.clone()).filter(|id| *id != cx.this_host.id).collect()
}

/// Returns the hosts whose endpoints may differ from what the watch has delivered.
fn hosts_to_follow(cx: &Context) -> BTreeSet<HostId> {
    if cx.records.outage().is_some() {
        return other_hosts(cx);
    }
    cx.registry.lock().announced.hosts().cloned().collect()
}

/// Returns the hosts that follow `cursor`, wrapping around, and advances it.
fn rotate(hosts: &BTreeSet<HostId>, cursor: &mut HostId) -> BTreeSet<HostId> {
    let (later, earlier): (Vec<&HostId>, Vec<&HostId>) = hosts.iter().partition(|host| **host > *cursor);
    let mut chosen = BTreeSet::new();
    for host in later.into_iter().chain(earlier).take(HOSTS_PER_ROUND) {
        cursor.clone_from(host);
        chosen.insert(host.clone());
    }
    chosen
}

/// Drops the announced endpoints of the hosts that have failed or were removed.
fn drop_lost_hosts(cx: &Context, managers: &Managers) {
    let mut registry = cx.registry.lock();
    let is_lost = |id: &&HostId| registry.hosts.get(*id).is_none_or(HostState::has_failed);
    let lost: Vec<HostId> = registry.announced.hosts().filter(is_lost).cloned().collect();
    for host in &lost {
        registry.announced.replace(host, Vec::new(), 0);
    }
    drop(registry);

    if !lost.is_empty() {
        managers.deliver_changes(cx);
    }
}

/// Asks `hosts` for their endpoints on the overlays that this host is on. A host that does not reply keeps its entries.
fn look_up(cx: &Context, managers: &Managers, hosts: BTreeSet<HostId>, has_changes: bool) {
    if hosts.is_empty() {
        return;
    }

    let registry = cx.registry.lock();
    let overlays = registry.ready_networks().filter(|network| network.settings.driver.has_stored_peers());
    let networks: BTreeSet<NetworkId> =
        overlays.filter(|network| registry.is_on(&network.id)).map(|network| network.id.clone()).collect();
    let mut hosts = Vec::from_iter(hosts);
    if networks.is_empty() && !has_changes {
        hosts.retain(|host| registry.announced.has_host(host));
    }
    // A silent host would delay the batches that follow it.
    hosts.sort_by_key(|host| registry.hosts.get(host).is_some_and(|known| known.liveness.is_down()));
    drop(registry);

    let request = HostRequest::Endpoints { networks, has_changes };
    for batch in hosts.chunks(MAX_CONCURRENT) {
        if cx.threads.is_stopping() {
            return;
        }
        threads::concurrently(batch, |host| {
            if let Some(HostReply::Endpoints(endpoints)) = queries::call(cx, host, &request) {
                managers.overlay.accept_announced(cx, host, endpoints);
                managers.deliver_changes(cx);
            }
        });
    }
}
