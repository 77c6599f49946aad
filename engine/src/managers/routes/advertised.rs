//! Keeps the routes that a LAN advertises (RFC 4191) from capturing a container's other networks.
//!
//! The kernel installs these routes by itself, and only for /64 prefixes. They lose against a connected subnet of that
//! length, but not against a larger subnet or one behind an overlay's gateway. The routes to such subnets are copied to
//! the local table, which the kernel consults first. The copies disappear with their interfaces.

use ipnet::IpNet;
use kernel::{KernelEvent, Netns};
use model::{Endpoint, Network, RouteSettings};
use plan::multicast::LOCAL_TABLE;
use plan::{ADVERTISED_PREFIX_LEN, LinkTag, ObservedKind, ObservedLink, Op, Route};

use super::apply;
use crate::Error;
use crate::context::Context;
use crate::interfaces::{namespaces, sandbox};
use crate::managers::Repair;

/// Protects the subnets in the endpoint's sandbox, if any endpoint there accepts router advertisements.
pub(super) fn protect_subnets(cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
    let netns = namespaces::netns_of(&endpoint.attachment);
    if netns == Netns::Host {
        return Ok(());
    }

    let registry = cx.registry.lock();
    let siblings = registry.endpoints.inside(&endpoint.attachment.namespace);
    let accepts_ra = siblings
        .iter()
        .filter(|sibling| sibling.exposed.is_none())
        .filter_map(|sibling| registry.networks.get(&sibling.network))
        .any(|network| network.settings.accept_ra);
    if !accepts_ra {
        return Ok(());
    }
    let attached: Vec<(Network, Endpoint)> =
        siblings.into_iter().filter_map(|sibling| registry.endpoint_with_network(&sibling.id)).collect();
    drop(registry);

    let failed = Error::kernel("protect the IPv6 routes of container", endpoint.display_name());
    let links = sandbox::observe_all(cx, &netns).map_err(&failed)?;
    apply(cx, endpoint, &copies(&attached, &links)).map_err(&failed)
}

/// Returns the operations that copy the routes to the subnets at risk, and all more specific routes.
fn copies(attached: &[(Network, Endpoint)], links: &[ObservedLink]) -> Vec<Op> {
    let mut at_risk = Vec::<IpNet>::new();
    let mut routes = Vec::new();
    for link in links.iter().filter(|link| link.info.up && link.info.kind != ObservedKind::Loopback) {
        let connected = link.addresses.iter().map(IpNet::trunc);
        at_risk.extend(connected.clone().filter(|subnet| subnet.prefix_len() < ADVERTISED_PREFIX_LEN));
        let mut own = Vec::from_iter(connected.map(|subnet| Route::new(subnet, None)));

        // The plan also has the routes that Docker is about to add.
        for (network, endpoint) in attached.iter().filter(|(_, endpoint)| is_configured(link, endpoint)) {
            let planned = plan::routes(network, endpoint);
            for subnet in &network.subnets {
                if planned.iter().any(|route| route.destination == subnet.prefix) {
                    at_risk.push(subnet.prefix);
                }
            }
            own.extend(planned.into_iter().filter(|route| route.settings.table.is_none()));
        }
        routes.extend(own.into_iter().map(|route| (link.info.index, route)));
    }

    let mut ops = Vec::new();
    for (index, route) in routes {
        let destination = route.destination;
        let is_at_risk = destination.addr().is_ipv6() && at_risk.iter().any(|subnet| subnet.contains(&destination));
        // An address that is a subnet of its own already has a local route.
        let is_own = links.iter().flat_map(|link| &link.addresses).any(|own| IpNet::from(own.addr()) == destination);
        if is_at_risk && !is_own {
            let settings = RouteSettings { table: Some(LOCAL_TABLE), ..route.settings };
            // With its own metric, a link replaces only its own copy.
            ops.push(Op::PutRoute(index, Route { metric: Some(index), settings, ..route }));
        }
    }
    ops
}

/// Returns whether `link` is the endpoint's interface and has all of its addresses.
fn is_configured(link: &ObservedLink, endpoint: &Endpoint) -> bool {
    let has_addresses = endpoint.addresses().all(|address| link.addresses.contains(&address));
    link.info.has_tag(LinkTag::of(endpoint.id.as_str())) && has_addresses
}

/// Returns the endpoints that accept router advertisements, if a container has joined a runtime's own bridge network.
/// The event does not say which container.
pub(super) fn repairs(cx: &Context, event: &KernelEvent) -> Vec<Repair> {
    let KernelEvent::LinkChanged(port) = event else { return Vec::new() };
    if port.kind != ObservedKind::Veth || port.master.is_none() || !port.carrier || port.group != 0 {
        return Vec::new();
    }

    let registry = cx.registry.lock();
    let networks = registry.ready_networks().filter(|network| network.settings.accept_ra);
    networks
        .flat_map(|network| registry.ready_endpoints(&network.id))
        .filter(|endpoint| endpoint.exposed.is_none())
        .map(|endpoint| Repair::Endpoint(endpoint.id))
        .collect()
}
