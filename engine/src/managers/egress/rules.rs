//! Derives the egress bridge's firewall rules from the registry.

use crate::context::Context;
use crate::host::addresses::VXLAN_PORT;
use crate::managers::egress::published_ports::publications;
use crate::registry::Registry;
use ipnet::IpNet;
use model::{Driver, Endpoint, EndpointId, MacAddr, NamespaceId, Network};
use plan::egress::EgressRules;
use plan::overlay::{gateway_neighbours, gateway_routes};
use plan::{Neighbour, Route};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// Default ports of etcd (client, peer) and Consul (RPC, gossip, HTTP, gRPC), which endpoints must not reach.
const STORE_PORTS: [u16; 9] = [2379, 2380, 8300, 8301, 8302, 8500, 8501, 8502, 8503];
/// Default gossip port of Serf and memberlist.
const GOSSIP_PORT: u16 = 7946;

/// A consistent snapshot of what the egress bridge needs.
pub(super) struct DesiredEgress {
    pub(super) rules: EgressRules,
    /// The endpoints that use the bridge.
    pub(super) endpoints: BTreeSet<EndpointId>,
    /// The egress addresses that may have flows of their own. Any flow of a new endpoint's address is a leftover.
    pub(super) active: BTreeSet<IpAddr>,
}

/// Computes the desired state. `known` holds the endpoints that the installed rules were computed for.
pub(super) fn desired_egress(cx: &Context, prefixes: Vec<IpNet>, known: &BTreeSet<EndpointId>) -> DesiredEgress {
    let registry = cx.registry.lock();
    let ports = |server: &SocketAddr| {
        let ip = server.ip();
        STORE_PORTS.into_iter().chain([server.port()]).map(move |port| SocketAddr::new(ip, port))
    };
    let rules = EgressRules {
        prefixes,
        closed_ports: closed_ports(cx, &registry).into_iter().chain(cx.this_host.closed_ports.clone()).collect(),
        closed_servers: cx.this_host.store_servers.iter().flat_map(ports).collect(),
        published: publications(&registry),
        sources: sources(&registry),
    };
    let may_have_link = |e: &&Endpoint| known.contains(&e.id) || !registry.endpoints.is_changing(&e.id);
    let active = users(&registry).filter(may_have_link).flat_map(gateway_neighbours);
    let active = active.chain(registry.orphans.egress_neighbours()).map(|entry| entry.address).collect();
    DesiredEgress { rules, endpoints: users(&registry).map(|endpoint| endpoint.id.clone()).collect(), active }
}

fn users(registry: &Registry) -> impl Iterator<Item = &Endpoint> {
    registry.endpoints.values().filter(|endpoint| !endpoint.egress.is_empty())
}

/// Returns the gossip port and the VXLAN or WireGuard port of every overlay, so that containers cannot inject frames
/// into other hosts or take over a tunnel's flows. All hosts are assumed to use the same ports.
fn closed_ports(cx: &Context, registry: &Registry) -> BTreeSet<u16> {
    // Block a port below 1024 only if its overlay is in use locally. Otherwise a forged record could block a well-known
    // service.
    let is_closed = |network: &Network, port: u16| port >= 1024 || !registry.endpoints.on(&network.id).is_empty();
    let overlay = |network: &Network| match network.settings.driver {
        _ if network.settings.encrypted => Some(cx.this_host.wireguard.port),
        Driver::Overlay { port, .. } => Some(port).filter(|port| is_closed(network, *port)),
        _ => None,
    };
    let gossip = cx.this_host.address().gossip.map(|address| address.port());
    registry.networks.values().filter_map(overlay).chain(gossip).chain([VXLAN_PORT, GOSSIP_PORT]).collect()
}

/// Returns the egress and overlay addresses that each egress interface may send from.
///
/// A container on several overlays replies through its preferred interface, whichever address was contacted, so all of
/// its interfaces may use all of its addresses.
fn sources(registry: &Registry) -> BTreeSet<Neighbour> {
    let mut containers: BTreeMap<&NamespaceId, (BTreeSet<MacAddr>, Vec<IpAddr>)> = BTreeMap::new();
    let mut add = |namespace, entries: Vec<Neighbour>, routes: &[Route]| {
        let (macs, addresses) = containers.entry(namespace).or_default();
        for Neighbour { address, mac } in entries {
            macs.insert(mac);
            addresses.push(address);
            addresses.extend(routes.iter().filter(|r| r.via == Some(address)).map(|r| r.destination.addr()));
        }
    };
    for endpoint in users(registry) {
        let routes: Vec<Route> = gateway_routes(endpoint).collect();
        add(&endpoint.attachment.namespace, gateway_neighbours(endpoint).collect(), &routes);
    }
    let routes = registry.orphans.gateway_routes();
    for link in registry.orphans.links() {
        add(&link.sandbox.id, link.egress.clone(), &routes);
    }
    let mut sources = BTreeSet::new();
    for (macs, addresses) in containers.into_values() {
        sources
            .extend(macs.into_iter().flat_map(|mac| addresses.iter().map(move |&address| Neighbour { address, mac })));
    }
    sources
}
