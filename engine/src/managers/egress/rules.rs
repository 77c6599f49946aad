//! Derives the egress bridge's firewall rules from the registry.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use model::{Driver, Endpoint, MacAddr, NamespaceId};
use plan::egress::EgressRules;
use plan::overlay::{gateway_neighbors, gateway_routes};
use plan::{Neighbor, Route};

use crate::context::Context;
use crate::interfaces::host_ip::VXLAN_PORT;
use crate::managers::egress::installed_rules::SourcesByContainer;
use crate::managers::egress::published_ports;
use crate::registry::Registry;
use crate::registry::index::Key;

/// Default ports of etcd (client, peer) and Consul (RPC, gossip, HTTP, gRPC), which endpoints must not reach.
const STORE_PORTS: [u16; 9] = [2379, 2380, 8300, 8301, 8302, 8500, 8501, 8502, 8503];
/// The lowest port that is not reserved for a well-known service.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// Computes all rules, and their sources by container.
pub(super) fn desired_rules(
    cx: &Context,
    registry: &Registry,
    prefixes: Vec<IpNet>,
) -> (EgressRules, SourcesByContainer) {
    let recorded = registry.endpoints.with(Key::Egress).map(|endpoint| &endpoint.attachment.namespace);
    let orphaned = registry.orphans.links().iter().map(|link| &link.sandbox.id);
    let containers = sources(registry, recorded.chain(orphaned));

    let rules = EgressRules {
        prefixes,
        closed_ports: closed_ports(cx, registry),
        closed_servers: cx.config.store_servers.iter().copied().flat_map(store_sockets).collect(),
        host_clients: host_clients(registry, &containers),
        closed_host_ports: closed_host_ports(cx, registry),
        published: published_ports::publications(registry),
        sources: containers.values().flatten().copied().collect(),
    };
    (rules, containers)
}

/// Returns the addresses on which a store server may listen.
fn store_sockets(server: SocketAddr) -> impl Iterator<Item = SocketAddr> {
    STORE_PORTS.into_iter().chain([server.port()]).map(move |port| SocketAddr::new(server.ip(), port))
}

/// Returns any gossip port and the VXLAN or WireGuard port of every overlay, so that containers cannot inject frames
/// into other hosts or take over a tunnel's flows. All hosts are assumed to use the same ports.
pub(crate) fn closed_ports(cx: &Context, registry: &Registry) -> BTreeSet<u16> {
    let mut ports = BTreeSet::from([VXLAN_PORT]);
    ports.extend(&cx.config.closed_ports);
    if let Some(gossip) = cx.this_host.address().gossip {
        ports.insert(gossip.port());
    }

    for network in registry.networks.values() {
        if network.settings.encrypted {
            ports.insert(cx.config.wireguard.port);
        } else if let Driver::Overlay { port, .. } = network.settings.driver
            && (port >= FIRST_UNPRIVILEGED_PORT || registry.is_on(&network.id))
        {
            // Block a port below 1024 only if its overlay is in use locally. Otherwise a forged record could block a
            // well-known service.
            ports.insert(port);
        }
    }
    ports
}

/// Returns the ports of this host that stay closed with host access, in addition to [`closed_ports`].
pub(crate) fn closed_host_ports(cx: &Context, registry: &Registry) -> BTreeSet<u16> {
    let mut ports = BTreeSet::from([cx.config.wireguard.port]);
    ports.extend(&cx.config.closed_host_ports);

    // Any host may run a server that its own daemon does not list. A well-known port of a remote store, such as 443,
    // probably belongs to another service here.
    for server in &cx.config.store_servers {
        let is_local = server.ip().is_loopback() || registry.addresses.excluded.is_local(server.ip());
        if server.port() >= FIRST_UNPRIVILEGED_PORT || is_local {
            ports.insert(server.port());
        }
    }
    ports
}

/// Returns the MAC addresses of the egress interfaces in those `containers` that have egress on an overlay with host
/// access. A container on several overlays may reach the host through any of its interfaces.
pub(super) fn host_clients(registry: &Registry, containers: &SourcesByContainer) -> BTreeSet<MacAddr> {
    let mut clients = BTreeSet::new();
    for (namespace, sources) in containers {
        if registry.endpoints.inside(namespace).iter().any(|endpoint| has_host_access(registry, endpoint)) {
            clients.extend(sources.iter().map(|source| source.mac));
        }
    }
    clients
}

fn has_host_access(registry: &Registry, endpoint: &Endpoint) -> bool {
    !endpoint.egress.is_empty() && !registry.host_addresses(&endpoint.network).is_empty()
}

/// Returns the egress and overlay addresses that the egress interfaces in each of `namespaces` may send from.
///
/// A container on several overlays replies through its preferred interface, whichever address was contacted, so all of
/// its interfaces may use all of its addresses.
pub(super) fn sources<'a>(
    registry: &Registry,
    namespaces: impl Iterator<Item = &'a NamespaceId>,
) -> SourcesByContainer {
    let mut containers: BTreeMap<_, _> =
        namespaces.map(|namespace| (namespace, ContainerAddresses::default())).collect();
    for (namespace, container) in &mut containers {
        for endpoint in registry.endpoints.inside(namespace) {
            let routes: Vec<Route> = gateway_routes(endpoint).collect();
            container.add(gateway_neighbors(endpoint), &routes);
        }
    }

    let routes = LazyCell::new(|| registry.orphans.gateway_routes());
    for link in registry.orphans.links() {
        if let Some(container) = containers.get_mut(&link.sandbox.id) {
            container.add(link.egress.iter().copied(), &routes);
        }
    }

    containers.into_iter().map(|(namespace, container)| (namespace.clone(), container.pairs())).collect()
}

/// The MAC and IP addresses of all egress interfaces in one container.
#[derive(Default)]
struct ContainerAddresses {
    macs: BTreeSet<MacAddr>,
    addresses: Vec<IpAddr>,
}

impl ContainerAddresses {
    /// Adds an interface's neighbor entries, and the destinations of the `routes` through them.
    fn add(&mut self, entries: impl Iterator<Item = Neighbor>, routes: &[Route]) {
        for Neighbor { address, mac } in entries {
            self.macs.insert(mac);
            self.addresses.push(address);
            let routed = routes.iter().filter(|route| route.via == Some(address));
            self.addresses.extend(routed.map(|route| route.destination.addr()));
        }
    }

    /// Returns every combination of a MAC address and an IP address.
    fn pairs(&self) -> BTreeSet<Neighbor> {
        let mut pairs = BTreeSet::new();
        for &mac in &self.macs {
            pairs.extend(self.addresses.iter().map(|&address| Neighbor { address, mac }));
        }
        pairs
    }
}
