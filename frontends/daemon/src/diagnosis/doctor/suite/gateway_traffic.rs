//! Tests that a default gateway serves a container as it serves a host on the same link.

use std::net::IpAddr;

use engine::Outcome;
use explain::Family;
use explain::observation::Route;
use model::FindingCode;
use policy::Direction;

use super::{Test, gateway};
use crate::diagnosis::doctor::confirm::Probe;
use crate::diagnosis::doctor::container::Container;
use crate::diagnosis::doctor::context::RunContext;
use crate::diagnosis::doctor::sender::{SHORT_WAIT, Sender};

pub(super) const TEST: Test = Test::of_containers("gateway traffic", run);

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    // Both tests report the same code, so the board would not hide this one's.
    cx.wait_for(gateway::TEST.name);
    let Some(container) = Container::open(cx, TEST.name, FindingCode::GatewayUnreachable, id) else {
        return Outcome::NotApplicable;
    };
    if !cx.diagnosis().faults_of(gateway::TEST.name, id).is_empty() {
        return Outcome::NotApplicable;
    }
    super::combine([Family::Ipv4, Family::Ipv6].into_iter().map(|family| probe(&container, family)))
}

fn probe(container: &Container<'_>, family: Family) -> Outcome {
    let Some((gateway, true)) = gateway::find(container, family) else { return Outcome::NotApplicable };
    if !is_neighbor_of_host(container, gateway) {
        return Outcome::NotApplicable;
    }

    let mut outcome = Outcome::NotApplicable;
    if container.allows_ping(Direction::Egress, gateway) && Sender::Host.pings(gateway, SHORT_WAIT) {
        let sender = container.sender();
        outcome = container.ping(sender, gateway, "its gateway", Probe::RouterPing, &|| sender.reaches(gateway));
    }
    if matches!(outcome, Outcome::Passed | Outcome::NotApplicable) {
        return unknown_router(container, gateway).unwrap_or(outcome);
    }
    outcome
}

/// Returns whether the host reaches `address` directly on the container's LAN. Routers have other rules for each VLAN.
fn is_neighbor_of_host(container: &Container<'_>, address: IpAddr) -> bool {
    let Some(Route::Via { link: index, gateway: None, .. }) = Sender::Host.route(address) else { return false };
    container.endpoint.addresses.iter().any(|own| own.contains(&address))
        && Sender::Host.links().iter().any(|link| link.index == index && link.name == container.network.parent)
}

/// Names a leased gateway that is not the host's. It may come from a stray DHCP server, and no probe goes beyond it.
fn unknown_router(container: &Container<'_>, gateway: IpAddr) -> Option<Outcome> {
    let lease = container.endpoint.lease.as_ref()?;
    let router = Sender::Host.router(Family::Ipv4)?;
    if lease.gateway.map(IpAddr::V4) != Some(gateway) || router == gateway || !is_neighbor_of_host(container, router) {
        return None;
    }

    let server = lease.server;
    let message = format!(
        "DHCP server {server} assigned the gateway {gateway}, but the host uses {router}, so containers may have no \
         internet access; hint: unless the LAN has two routers, correct that server's gateway or turn it off"
    );
    Some(Outcome::Warning(container.finding(FindingCode::DhcpGatewayDiffers, &message).into()))
}
