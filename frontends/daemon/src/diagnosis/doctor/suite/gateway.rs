//! Tests the gateways of a container on a LAN. Many routers ignore pings, but none can ignore ARP.

use std::net::IpAddr;

use engine::{Culprit, Fault, Outcome, test_names};
use explain::Family;
use explain::observation::Route;
use ipnet::IpNet;
use model::view::Finding;
use model::{FindingCode, Subject};

use super::{Test, every};
use crate::diagnosis::doctor::confirm::{Failure, Probe};
use crate::diagnosis::doctor::container::Container;
use crate::diagnosis::doctor::context::RunContext;
use crate::diagnosis::doctor::coverage::Outlet;
use crate::diagnosis::doctor::sender::{SHORT_WAIT, Sender, WAIT};

/// In the background, this runs only if the gateway has ignored the probes of the switch port's test.
pub(super) const TEST: Test =
    Test { retry: every(5), subjects: super::endpoints, ..Test::of_containers(test_names::GATEWAY, run) };

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let Some(container) = Container::open(cx, TEST.name, FindingCode::GatewayUnreachable, id) else {
        return Outcome::NotApplicable;
    };

    let gateways = [Family::Ipv4, Family::Ipv6].into_iter().filter_map(|family| find(&container, family));
    super::combine(
        gateways.map(|(gateway, is_default)| {
            container.through_network(Outlet::Parent, probe(&container, gateway, is_default))
        }),
    )
}

/// Returns the endpoint's gateway, and whether the container's default route uses it.
pub(super) fn find(container: &Container<'_>, family: Family) -> Option<(IpAddr, bool)> {
    let driver = container.network.settings.driver;
    if container.network.internal || driver.is_overlay() || driver.is_routed() {
        return None;
    }

    if let Some(Route::Via { link, gateway, .. }) = container.sender().default_route(family)
        && link == container.link
    {
        return Some((gateway?, true));
    }
    let gateway = container.endpoint.gateways.iter().find(|gateway| Family::of(**gateway) == family)?;
    Some((*gateway, false))
}

fn probe(container: &Container<'_>, gateway: IpAddr, is_default: bool) -> Outcome {
    let sender = container.sender();
    let is_expected = should_exist(container, gateway, is_default);
    if container.cx.is_background() && !is_expected {
        return Outcome::NotApplicable;
    }

    // A ping is tried too, because the host and an ipvlan container can be a gateway without answering ARP.
    // An exposed address has no route for a ping.
    let can_ping = container.endpoint.exposed.is_none();
    let responds = || (can_ping && sender.pings(gateway, SHORT_WAIT)) || sender.finds(container.link, gateway, WAIT);
    if sender.finds(container.link, gateway, SHORT_WAIT) || (is_expected && responds()) {
        container.remember_response(TEST.name, gateway);
        return Outcome::Passed;
    }
    if let Some(finding) = outside_lan(container, gateway) {
        return Outcome::Confirmed(Fault::of(Culprit::Machine(gateway), finding));
    }
    if !is_expected {
        let reason = format!("{gateway} is silent, but the LAN may have no router");
        let is_relied_on = is_default && !container.cx.diagnosis().rests_on_dummy(&container.network.parent);
        return if is_relied_on { Outcome::Unknown(reason) } else { Outcome::Skipped(reason) };
    }

    let message = format!(
        "gateway {gateway} does not respond to {} on {}; hint: check that the router is running and has this address, \
         then the VLANs of the switch port, or recreate the network with --internal if its LAN has no router",
        sender.name(),
        container.network.parent
    );
    let request = sender.request(gateway);
    let mut failure = Failure { probe: Probe::Arp, message, target: gateway, request, retry: &responds };
    if !container.cx.is_background() && ignores_host(container, gateway) && !container.has_stopped() {
        // A diagnosis of the container's path would take seconds, and add nothing.
        container.cx.conclude(TEST.name, &container.network.name);
        return Outcome::Confirmed(container.fault(&failure, None));
    }

    // `explain` cannot send from an exposed address, so the hint must name the likely cause.
    if let Some(mac) = container.endpoint.mac
        && container.endpoint.exposed.is_some()
    {
        let hint = format!("check the router, and that it and the switch accept the MAC address {mac}");
        failure.message = model::join_hint(model::split_hint(&failure.message).0, Some(&hint));
    }
    container.confirm(&failure)
}

/// Reports a static address on a DHCP network whose router, unlike the silent `gateway`, is now in another subnet.
fn outside_lan(container: &Container<'_>, gateway: IpAddr) -> Option<Finding> {
    let Container { network, endpoint, .. } = *container;
    if !network.settings.dhcp || endpoint.lease.is_some() || !gateway.is_ipv4() {
        return None;
    }

    let address = endpoint.ips().find(IpAddr::is_ipv4)?;
    let parent = Sender::Host.links().into_iter().find(|link| link.name == network.parent)?;
    let leases = network.endpoints.iter().filter(|other| other.lease.is_some()).flat_map(|other| &other.addresses);
    let is_routable = |own: &&IpNet| matches!(own.addr(), IpAddr::V4(address) if !address.is_link_local());
    // The host may have a static address too, which is then just as outdated.
    let mut subnets: Vec<&IpNet> = leases.filter(is_routable).collect();
    if subnets.iter().all(|subnet| subnet.contains(&address)) {
        subnets = parent.addresses.iter().filter(is_routable).collect();
    }
    let subnet = subnets.first().filter(|_| subnets.iter().all(|subnet| !subnet.contains(&address)))?.trunc();

    let message = format!(
        "its static address {address} is outside the LAN, whose subnet is {subnet}; hint: remove or correct that \
         address, and recreate the container"
    );
    Some(Finding::new(FindingCode::AddressOutsideLan, Subject::Endpoint, &endpoint.name, message))
}

/// Returns whether `gateway` is also the host's router on the same interface, and does not respond to it either.
fn ignores_host(container: &Container<'_>, gateway: IpAddr) -> bool {
    let route = Sender::Host.default_route(Family::of(gateway));
    let Some(Route::Via { link: index, gateway: Some(router), .. }) = route else { return false };
    let is_parent =
        Sender::Host.links().iter().any(|link| link.index == index && link.name == container.network.parent);
    router == gateway && is_parent && !Sender::Host.finds(index, gateway, WAIT)
}

/// Returns whether there is a sign of a router. Runtimes assign a gateway address, even on a LAN without one.
fn should_exist(container: &Container<'_>, gateway: IpAddr, is_default: bool) -> bool {
    if container.has_responded(TEST.name, gateway) {
        return true;
    }
    if container.cx.diagnosis().rests_on_dummy(&container.network.parent) {
        return false;
    }

    let is_leased = container.endpoint.lease.is_some() && gateway.is_ipv4();
    let is_site_routed = Sender::Host.router(Family::of(gateway)).is_some();
    // Even if the default route is on a bridge, only the gateway shows whether the LAN receives the container's frames.
    let is_named = is_leased || Sender::Host.router(Family::of(gateway)) == Some(gateway);
    is_named || (is_default && (is_site_routed || container.sender().knows(gateway)))
}
