//! Decides which of a lease's routes an endpoint gets.
//!
//! A DHCP server is trusted with its own LAN only. A leased route inside the subnet of another network that the
//! container is on would be more specific than that network's route, and would capture its traffic.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::{Attachment, Endpoint, EndpointId, EndpointRoute, Lease, Network, Stage};

use crate::context::Context;
use crate::registry::{Registry, trust};

/// Returns the lease's routes, which replace all of the network's routes, or `None` if the network's routes apply.
pub(super) fn routes(network: &Network, lease: &Lease) -> Option<Vec<EndpointRoute>> {
    let mut routes = Vec::new();
    for leased in &lease.routes {
        let gateway = leased.gateway.unwrap_or(Ipv4Addr::UNSPECIFIED);
        routes.push(route_via(leased.destination.into(), gateway.into()));
    }

    if routes.is_empty() {
        return default_routes(network, lease.address.addr(), lease.gateway?);
    }
    routes.extend(ipv6_default_route(network));
    Some(routes)
}

/// Returns the routes of an endpoint with `address` and `gateway`, or `None` if the network's routes are the same.
pub(super) fn default_routes(network: &Network, address: Ipv4Addr, gateway: Ipv4Addr) -> Option<Vec<EndpointRoute>> {
    let gateway = IpAddr::V4(gateway);
    if network.subnet_of(address.into()).and_then(|subnet| subnet.gateway) == Some(gateway) {
        return None;
    }

    let mut routes = vec![route_via(Ipv4Net::default().into(), gateway)];
    routes.extend(ipv6_default_route(network));
    Some(routes)
}

fn ipv6_default_route(network: &Network) -> Option<EndpointRoute> {
    let gateway = network.subnets.iter().filter(|subnet| subnet.is_ipv6()).find_map(|subnet| subnet.gateway)?;
    Some(route_via(Ipv6Net::default().into(), gateway))
}

fn route_via(destination: IpNet, gateway: IpAddr) -> EndpointRoute {
    EndpointRoute { destination, gateway: Some(gateway), metric: None, settings: Default::default() }
}

/// Returns whether the container runtime has yet to move the endpoint into its sandbox.
pub(super) fn awaits_sandbox(cx: &Context, attachment: &Attachment) -> bool {
    attachment.namespace == cx.this_host.namespace
}

/// Returns the other endpoints in the sandbox of endpoint `id`, including those that a runtime is about to move there.
pub(super) fn siblings<'a>(
    cx: &Context,
    registry: &'a Registry,
    id: &EndpointId,
    attachment: &Attachment,
) -> Vec<&'a Endpoint> {
    let mut all =
        if awaits_sandbox(cx, attachment) { Vec::new() } else { registry.endpoints.inside(&attachment.namespace) };

    let handoffs = &registry.runtimes.handoffs;
    if let Some(sandbox) = handoffs.get(id).and_then(|own| own.sandbox.as_ref()) {
        let joined = handoffs
            .values()
            .filter(|other| other.sandbox.as_ref() == Some(sandbox))
            .filter(|other| matches!(other.stage, Stage::Staged | Stage::Live))
            .filter_map(|other| registry.endpoints.get(&other.endpoint));
        all.extend(joined);
    }

    all.retain(|sibling| sibling.id != *id);
    all
}

/// Returns `false` if [`remove_foreign_routes`] has nothing to remove, whichever networks the container is on.
pub(super) fn may_have_foreign_routes(lease: &Lease) -> bool {
    !lease.routes.is_empty() || lease.gateway.is_some_and(|gateway| !lease.address.contains(&gateway))
}

/// Removes the routes of `lease` that lead into another network of the container. Returns whether there were any.
///
/// While the sandbox is unknown, the container may be on any network.
pub(super) fn remove_foreign_routes(
    cx: &Context,
    network: &Network,
    id: &EndpointId,
    attachment: &Attachment,
    lease: &mut Lease,
) -> bool {
    let registry = cx.registry.lock();
    let siblings = siblings(cx, &registry, id, attachment);
    let networks: Vec<&Network> = if awaits_sandbox(cx, attachment) {
        registry.networks.values().filter(|other| trust::is_accepted(&registry, other)).collect()
    } else {
        siblings.iter().filter_map(|sibling| registry.networks.get(&sibling.network)).collect()
    };

    let foreign = foreign_prefixes(network, &networks, &siblings);
    let is_foreign = |destination: Ipv4Net| foreign.iter().any(|prefix| prefix.contains(&IpNet::V4(destination)));
    // A next hop outside the leased subnet gets a route of its own.
    let address = lease.address;
    let is_foreign_hop = |gateway: Ipv4Addr| !address.contains(&gateway) && is_foreign(gateway.into());

    let count = lease.routes.len();
    lease.routes.retain(|route| {
        !is_foreign(route.destination)
            && !is_duplicate(&siblings, route.destination)
            && !route.gateway.is_some_and(is_foreign_hop)
    });
    let has_foreign_gateway = lease.gateway.is_some_and(is_foreign_hop);
    if has_foreign_gateway {
        lease.gateway = None;
    }
    has_foreign_gateway || lease.routes.len() < count
}

/// Returns the prefixes that a container on `network` and `others` does not reach through the LAN of `network`.
fn foreign_prefixes(network: &Network, others: &[&Network], siblings: &[&Endpoint]) -> Vec<IpNet> {
    let subnets = others
        .iter()
        .filter(|other| other.settings.driver.is_overlay() || other.parent != network.parent)
        .flat_map(|other| other.subnets.iter().map(|subnet| subnet.prefix));
    let egress = siblings.iter().flat_map(|sibling| sibling.egress.iter().map(IpNet::trunc));
    let dns_servers = others.iter().copied().chain([network]).filter_map(plan::dns::well_known).map(IpNet::from);
    subnets.chain(egress).chain(dns_servers).collect()
}

fn is_duplicate(siblings: &[&Endpoint], destination: Ipv4Net) -> bool {
    // The kernel rejects a second route to a destination. Default routes differ in their metrics.
    let mut existing = siblings.iter().filter_map(|sibling| sibling.routes.as_ref()).flatten();
    destination.prefix_len() > 0 && existing.any(|route| route.destination == IpNet::V4(destination))
}
