//! Sends full-size packets from one container of each overlay to one container on each other host.

use std::collections::BTreeSet;
use std::net::IpAddr;

use engine::Outcome;
use explain::{Family, Inventory};
use model::view::{EndpointView, HostState};
use model::{Driver, FindingCode, PeersMode};
use policy::Direction;

use super::{Test, every, tunnel};
use crate::diagnosis::doctor::confirm::Probe;
use crate::diagnosis::doctor::container::{Container, FORBIDDEN, OTHER_INTERFACE};
use crate::diagnosis::doctor::context::RunContext;
use crate::diagnosis::doctor::coverage::Outlet;

/// Finding the other hosts' containers may read the store, so failures are repeated slowly.
pub(super) const TEST: Test = Test { retry: every(30), subjects, ..Test::of_containers("overlay traffic", run) };

fn subjects(cx: &RunContext<'_>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut chosen = Vec::new();
    for id in super::clients(cx) {
        if let Some((network, _)) = cx.endpoint(&id)
            && network.settings.driver.has_stored_peers()
            && seen.insert(&network.id)
        {
            chosen.push(id);
        }
    }
    chosen
}

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    // The board cannot relate a network's finding to another host's tunnel, so the order matters.
    cx.wait_for(tunnel::TEST.name);
    let Some(container) = Container::open(cx, TEST.name, FindingCode::OverlayTrafficLost, id) else {
        return Outcome::NotApplicable;
    };
    let Some(inventory) = cx.inventory() else { return Outcome::NotApplicable };

    let mut paths = Vec::new();
    for peer in peers(&container, inventory) {
        let families = [Family::Ipv4, Family::Ipv6].into_iter();
        let used = families.filter(|family| container.endpoint.ips().any(|own| Family::of(own) == *family));
        paths.extend(used.map(|family| (peer, family)));
    }
    super::combine(
        paths.into_iter().map(|(peer, family)| {
            container.through_network(Outlet::Tunnel, probe(&container, inventory, peer, family))
        }),
    )
}

/// Returns the oldest endpoint, which is the least likely to be starting or stopping, of each host whose tunnel has no
/// known problem.
fn peers<'a>(container: &Container<'_>, inventory: &'a Inventory) -> Vec<&'a EndpointView> {
    let cx = container.cx;
    let mut hosts = BTreeSet::new();
    for host in cx.hosts().iter().filter(|host| !host.this && host.status == HostState::Alive) {
        if cx.diagnosis().faults_of(tunnel::TEST.name, host.id.as_str()).is_empty() {
            hosts.insert(&host.id);
        }
    }

    let networks = inventory.networks.iter().filter(|network| network.id == container.network.id);
    let mut endpoints: Vec<_> = networks.flat_map(|network| &network.endpoints).collect();
    endpoints.sort_by_key(|endpoint| endpoint.created);

    let mut chosen = Vec::new();
    for endpoint in endpoints {
        if hosts.remove(&endpoint.host) {
            chosen.push(endpoint);
        }
    }
    chosen
}

fn probe(container: &Container<'_>, inventory: &Inventory, peer: &EndpointView, family: Family) -> Outcome {
    if matches!(container.network.settings.driver, Driver::Overlay { peers: PeersMode::Lazy, .. }) {
        return Outcome::Skipped("a probe would add entries for lazy peers".into());
    }
    let Some((own, other)) = addresses_on_one_subnet(container.endpoint, peer, family) else {
        return Outcome::Skipped(format!("{} is on another subnet", peer.name));
    };
    if !container.allows_ping(Direction::Egress, other)
        || !explain::allows_ping(inventory, peer, Direction::Ingress, own)
    {
        return Outcome::Skipped(FORBIDDEN.into());
    }
    if !container.uses_endpoint(other) {
        return Outcome::Skipped(OTHER_INTERFACE.into());
    }

    let sender = container.sender();
    container.ping(sender, other, &peer.name, Probe::Ping, &|| sender.pings_full_size(other))
}

fn addresses_on_one_subnet(endpoint: &EndpointView, peer: &EndpointView, family: Family) -> Option<(IpAddr, IpAddr)> {
    let mut addresses = endpoint.addresses.iter().filter(|own| Family::of(own.addr()) == family);
    addresses.find_map(|own| Some((own.addr(), peer.ips().find(|other| own.contains(other))?)))
}
