//! Tests that an overlay's container reaches the host's router, provided that the host does.

use std::net::IpAddr;

use engine::Outcome;
use explain::Family;
use explain::observation::Route;
use model::FindingCode;
use policy::Direction;

use super::Test;
use crate::diagnosis::doctor::confirm::Probe;
use crate::diagnosis::doctor::container::{Container, FORBIDDEN};
use crate::diagnosis::doctor::context::RunContext;
use crate::diagnosis::doctor::coverage::Outlet;
use crate::diagnosis::doctor::sender::{SHORT_WAIT, Sender};

pub(super) const TEST: Test = Test::of_containers("egress", run);

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let Some(container) = Container::open(cx, TEST.name, FindingCode::EgressBlocked, id) else {
        return Outcome::NotApplicable;
    };
    let routers = routers(&container).into_iter();
    super::combine(routers.map(|router| container.through_network(Outlet::Egress, probe(&container, router))))
}

/// Returns whether the container of the endpoint `id` reaches the host's networks through its overlay.
pub(super) fn is_used(cx: &RunContext<'_>, id: &str) -> bool {
    let container = Container::open(cx, TEST.name, FindingCode::EgressBlocked, id);
    container.is_some_and(|container| !routers(&container).is_empty())
}

/// Returns the host's routers that the container should reach through its overlay.
fn routers(container: &Container<'_>) -> Vec<IpAddr> {
    let settings = &container.network.settings;
    if !settings.driver.is_overlay() || settings.internal || !settings.via.is_empty() {
        return Vec::new();
    }
    [Family::Ipv4, Family::Ipv6].into_iter().filter_map(|family| router(container, family)).collect()
}

fn router(container: &Container<'_>, family: Family) -> Option<IpAddr> {
    let router = Sender::Host.router(family)?;
    // Only the host can use a link-local address.
    let is_link_local = matches!(router, IpAddr::V6(address) if address.is_unicast_link_local());
    if is_link_local || (family == Family::Ipv6 && !container.endpoint.ips().any(|own| own.is_ipv6())) {
        return None;
    }

    let uplink = container.uplink_kind(family);
    let mut planned = container.endpoint.egress.iter().flat_map(|egress| &egress.addresses);
    let lacks_route = uplink.is_none() && planned.any(|address| Family::of(address.addr()) == family);
    if (uplink != Some("veth") && !lacks_route) || uses_other_overlay(container, router) {
        // The container's default route is on another network.
        return None;
    }
    Some(router)
}

fn probe(container: &Container<'_>, router: IpAddr) -> Outcome {
    if !container.allows_ping(Direction::Egress, router) {
        return Outcome::Skipped(FORBIDDEN.into());
    }
    if !Sender::Host.pings(router, SHORT_WAIT) {
        return Outcome::Skipped(format!("router {router} does not answer the host's pings"));
    }

    let sender = container.sender();
    container.ping(sender, router, "the host's router", Probe::Ping, &|| sender.reaches(router))
}

/// Returns whether the container reaches `to` through the egress interface of another overlay, under its policies.
fn uses_other_overlay(container: &Container<'_>, to: IpAddr) -> bool {
    let Some(Route::Via { source: Some(source), .. }) = container.sender().route(to) else { return false };
    let own = container.endpoint;
    let all = container.cx.networks().iter().flat_map(|network| &network.endpoints);
    let others = all.filter(|other| other.host == own.host && other.id != own.id);
    others.flat_map(|other| &other.egress).flat_map(|egress| &egress.addresses).any(|it| it.addr() == source)
}
