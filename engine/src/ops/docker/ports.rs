//! Warns about published ports that have no effect. Docker gives a plugin no way to show a warning itself.

use model::view::Finding;
use model::{Endpoint, FindingCode, Network};

use crate::context::Context;
use crate::host::sandbox;
use crate::messages::findings;

/// Returns a warning for each container whose ports Docker leaves to a macvlan or ipvlan network.
pub(crate) fn check(cx: &Context) -> Vec<Finding> {
    let registry = cx.registry.lock();
    let publishing = registry.runtimes.handoffs.values().filter(|handoff| handoff.has_published_ports);
    let endpoints: Vec<(Network, Endpoint)> =
        publishing.filter_map(|handoff| registry.endpoint_with_network(&handoff.endpoint)).collect();
    drop(registry);

    let mut found = Vec::new();
    for (network, endpoint) in &endpoints {
        let Some(address) = endpoint.ep_iface.addr else { continue };
        // Docker publishes ports only on the network that provides the default route.
        if network.settings.driver.is_overlay() || !has_default_route(cx, endpoint) {
            continue;
        }

        let problem = format!(
            "its published ports have no effect on {} network {}; hint: connect to the container's own port at {}, or \
             give a bridge network its default route, with a higher gw_priority or a name that sorts first",
            network.settings.driver.kind(),
            network.name,
            address.addr()
        );
        found.push(findings::endpoint_finding(FindingCode::PublishedPortsIgnored, endpoint, problem));
    }
    found
}

/// Reads the container's routes, because Docker moves the default route when it connects another network.
fn has_default_route(cx: &Context, endpoint: &Endpoint) -> bool {
    // Other checks report a sandbox that cannot be inspected.
    let Ok(Some(links)) = sandbox::observe_sandbox(cx, endpoint) else { return false };
    links.routes.iter().any(|route| route.destination.prefix_len() == 0 && route.destination.addr().is_ipv4())
}
