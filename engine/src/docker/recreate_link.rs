//! Recreates the macvlan or ipvlan interface of a running Docker container, which is deleted along with its parent.
//!
//! Docker finds the interface by name when the container leaves the network, and does not tell the plugin which name it
//! chose or which network it made the default gateway. Both are therefore observed, and saved in the handoff record.

use std::ops::Range;

use ipnet::IpNet;
use model::{Endpoint, EndpointId, Handoff, HandoffInterface, Network, Stage};
use plan::{LinkNameSpec, ObservedLink, Route};

use crate::context::Context;
use crate::docker::link_sysctls;
use crate::interfaces::drift::Drift;
use crate::interfaces::{links, namespaces};
use crate::managers::overlay;
use crate::{Error, persist};

/// The time after a change of stage, in milliseconds, at which Docker has probably just finished its configuration.
const SETTLING_MS: Range<u64> = 250..30_000;

/// Returns the routes that Docker is asked to add for an endpoint, if it is the only one in its sandbox.
pub(super) fn runtime_routes(network: &Network, endpoint: &Endpoint) -> Vec<Route> {
    let mut routes = plan::endpoint(network, endpoint).routes;
    for route in &mut routes {
        add_next_hop(route, network, endpoint);
    }
    routes
}

/// Saves what Docker has made of `link`, if that has changed.
pub(super) fn record_interface(cx: &Context, handoff: &Handoff, link: &ObservedLink) -> Result<(), Error> {
    let is_final = link.info.up && link.info.name != links::staged_link_name(&handoff.endpoint);
    if !is_final {
        return Ok(());
    }
    let Ok(name) = link.info.name.parse() else { return Ok(()) };

    let destinations = link.routes.iter().map(|route| route.destination);
    let mut default_routes: Vec<IpNet> = destinations.filter(|to| to.prefix_len() == 0).collect();
    default_routes.dedup();
    let interface = Some(HandoffInterface { name, default_routes });
    if interface == handoff.interface {
        return Ok(());
    }
    persist::set_handoff(cx, Handoff { interface, ..handoff.clone() })
}

/// Returns the new endpoints whose interface has yet to be recorded or announced, and for each whether it is time to
/// look. The interface of an overlay is never recorded.
pub(crate) fn unrecorded_interfaces(cx: &Context) -> Vec<(EndpointId, bool)> {
    let registry = cx.registry.lock();
    let now = cx.config.clock.now();

    let mut unrecorded = Vec::new();
    for handoff in registry.runtimes.handoffs.values().filter(|handoff| handoff.interface.is_none()) {
        let age = now.0.abs_diff(handoff.since.0);
        if age < SETTLING_MS.end
            && matches!(handoff.stage, Stage::Staged | Stage::Live)
            && let Some(endpoint) = registry.endpoints.get(&handoff.endpoint)
            && let Some(network) = registry.networks.get(&endpoint.network)
            && (!network.settings.driver.is_overlay()
                || registry.endpoints.handoff_progress(&endpoint.id).needs_announcement)
        {
            unrecorded.push((handoff.endpoint.clone(), SETTLING_MS.contains(&age)));
        }
    }
    unrecorded
}

/// Returns the operations that give a live endpoint its missing interface back, or `None` if it must not get one.
pub(crate) fn lost_interface(cx: &Context, id: &EndpointId) -> Result<Option<(Endpoint, Drift)>, Error> {
    let Some((network, endpoint, handoff)) = persist::find_handoff(cx, id) else { return Ok(None) };
    let failed = Error::kernel("inspect container", endpoint.display_name());
    // An interface on the host was disconnected by Docker while the daemon was down.
    if network.settings.driver.is_overlay() || links::staged_link(cx, id).map_err(&failed)?.is_some() {
        return Ok(None);
    }

    let mut plan = overlay::endpoint_links::endpoint_plan(cx, &network, &endpoint, None);
    let observed = cx.kernel.observe(&namespaces::netns_of(&endpoint.attachment), None).map_err(&failed)?;
    let (own, others): (Vec<_>, Vec<_>) = observed.into_iter().partition(|link| link.info.has_tag(plan.link.tag));

    // Docker's routes have no metric, so only one interface can have each destination.
    let mut taken = default_routes_of_siblings(cx, &handoff);
    taken.extend(others.iter().flat_map(|link| &link.routes).map(|route| route.destination));
    plan.routes = runtime_routes(&network, &endpoint);
    plan.routes.retain(|route| !taken.contains(&route.destination));

    // The planned values come last, because they include what the container has changed since it started.
    plan.sysctls = [link_sysctls::parse(&handoff.sysctls), plan.sysctls].concat();
    if let Some(interface) = handoff.interface {
        plan.link.name = LinkNameSpec::Exact(interface.name);
    }

    let ops = plan::restore(&plan, own.first());
    Ok(Some((endpoint, Drift { plan, ops })))
}

/// Returns the default routes that belong to other endpoints in the sandbox, whose interfaces may be missing too.
fn default_routes_of_siblings(cx: &Context, own: &Handoff) -> Vec<IpNet> {
    let registry = cx.registry.lock();
    let siblings = registry
        .runtimes
        .handoffs
        .values()
        .filter(|other| other.stage == Stage::Live && other.attachment == own.attachment);
    siblings
        .filter_map(|sibling| sibling.interface.as_ref())
        .flat_map(|interface| &interface.default_routes)
        .filter(|route| own.interface.as_ref().is_none_or(|interface| !interface.default_routes.contains(route)))
        .copied()
        .collect()
}

/// Adds a next hop to a default route that has none.
///
/// A routed link does not use ARP and needs no next hop. However, Docker adds a default route without a next hop even
/// if the container already has one, which the kernel rejects. Among routes with a next hop, Docker picks only one. Any
/// address in the subnet works, except the endpoint's own.
fn add_next_hop(route: &mut Route, network: &Network, endpoint: &Endpoint) {
    if route.destination.prefix_len() > 0 || route.via.is_some() {
        return;
    }

    let is_ipv6 = route.destination.addr().is_ipv6();
    let Some(own) = endpoint.ep_iface.addresses().find(|address| address.addr().is_ipv6() == is_ipv6) else { return };
    let gateway =
        network.subnet_of(own.addr()).and_then(|subnet| subnet.gateway).filter(|gateway| own.contains(gateway));
    route.via = gateway.or_else(|| own.hosts().find(|host| *host != own.addr() && *host != own.network()));
}
