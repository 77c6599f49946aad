//! Routes to containers that the host already has through another interface, such as a manually created macvlan "shim".
//!
//! The daemon never replaces such a route, so the lack of its own is not drift that a repair would remove.

use std::net::IpAddr;

use model::view::Finding;
use model::{Endpoint, FindingCode, Network, Subject};
use plan::{LinkInfo, ObservedKind, Op, Route};

use crate::Error;
use crate::context::Context;
use crate::interfaces::drift::Drift;

/// The metric of an IPv6 route that was added without one (`IP6_RT_PRIO_USER`).
const DEFAULT_IPV6_METRIC: u32 = 1024;

/// Removes the routes that other interfaces have from `drift`, and returns a finding for each of those interfaces.
pub(super) fn extract(cx: &Context, network: &Network, drift: &mut Drift) -> Result<Vec<Finding>, Error> {
    if drift.creates_link() || !drift.ops.iter().any(|op| matches!(op, Op::AddRoute(_))) {
        return Ok(Vec::new());
    }

    let failed = Error::kernel("inspect", "the host's routes");
    let routes = cx.kernel.host_routes(None).map_err(&failed)?;
    let links = cx.kernel.host_links().map_err(&failed)?;

    let mut found = Vec::new();
    for link in links.iter().filter(|link| !link.has_tag(drift.plan.link.tag)) {
        let mut commands = Vec::new();
        for existing in routes.iter().filter(|existing| existing.link == link.index) {
            let blocked =
                drift.ops.iter().position(|op| matches!(op, Op::AddRoute(own) if collides(own, &existing.route)));
            if let Some(index) = blocked
                && let Op::AddRoute(own) = drift.ops.remove(index)
            {
                commands.push(replacement(network, &own));
            }
        }
        if !commands.is_empty() {
            found.push(finding(network, link, &commands.join(" && ")));
        }
    }
    Ok(found)
}

/// Returns whether a shim has the host's route to the IPv4 address of `endpoint`. The container must then send to the
/// shim too, because reverse path filtering on the host-access interface would discard its packets.
pub(super) fn is_routed_through_shim(cx: &Context, endpoint: &Endpoint) -> Result<bool, kernel::Error> {
    let Some(address) = endpoint.ep_iface.addr.map(|address| IpAddr::V4(address.addr())) else { return Ok(false) };
    let Some(taken) = cx.kernel.route_to(address)? else { return Ok(false) };
    if !cx.kernel.host_link_by_index(taken.link)?.is_some_and(|link| is_shim(&link)) {
        return Ok(false);
    }

    // A route to a whole range applies only until the endpoint has its own.
    let routes = cx.kernel.host_routes(Some(taken.link))?;
    Ok(routes.iter().any(|existing| existing.route.destination == address.into()))
}

/// Returns whether the network's parent has a shim, which answers the containers' ARP requests for the host.
pub(super) fn has_shim(cx: &Context, network: &Network) -> bool {
    let Some(Ok(Some(parent))) = network.parent.as_ref().map(|name| cx.kernel.host_link(name)) else { return false };
    cx.kernel.host_uppers(parent.index).is_ok_and(|uppers| uppers.iter().any(is_shim))
}

fn is_shim(link: &LinkInfo) -> bool {
    // The names of all macvlan interfaces that Trunkline creates on the host have this prefix.
    matches!(link.kind, ObservedKind::Macvlan(_)) && !link.name.starts_with("tl")
}

fn collides(a: &Route, b: &Route) -> bool {
    let default = if a.destination.addr().is_ipv6() { DEFAULT_IPV6_METRIC } else { 0 };
    a.destination == b.destination && a.metric.unwrap_or(default) == b.metric.unwrap_or(default)
}

/// Returns the command that installs `route`. Deleting the other one would interrupt traffic until the next repair.
fn replacement(network: &Network, route: &Route) -> String {
    let source = route.source.map(|source| format!(" src {source}")).unwrap_or_default();
    let metric = route.metric.map(|metric| format!(" metric {metric}")).unwrap_or_default();
    format!("ip route replace {} dev {}{source}{metric}", route.destination, plan::host_access_name(&network.id))
}

fn finding(network: &Network, link: &LinkInfo, command: &str) -> Finding {
    let is_macvlan = matches!(link.kind, ObservedKind::Macvlan(_));
    let code = if is_macvlan { FindingCode::HostAccessShadowed } else { FindingCode::HostAccessUnavailable };
    let problem = format!(
        "the host routes containers through {} instead of its host-access interface; hint: remove these routes from \
         the host's configuration, and run `{command}`",
        link.name
    );
    Finding::new(code, Subject::Network, &network.name, problem)
}
