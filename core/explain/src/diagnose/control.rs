//! Narrows down a loss that leaves no trace, by repeating the probe from another namespace.

use std::net::{IpAddr, SocketAddr};

use super::neighbor;
use crate::capture::{Handoff, Leg};
use crate::inventory::Site;
use crate::observer::{Outcome, Space};
use crate::{Cause, Direction, Place, Protocol, Step, StepKind};

/// How long a control probe waits for a response, in milliseconds.
const CONTROL_WAIT_MS: u32 = 1200;

/// Adds the host's result to `loss`. If the host gets a reply, the advice is about what differs for the container.
pub(super) fn compare_with_host(leg: &Leg<'_>, loss: Step) -> Step {
    let Some(origin) = leg.origin else { return loss };
    let Some(outcome) = probe_from_host(leg) else { return loss };
    let host = leg.cx.inventory.host_name(&origin.host);
    if outcome != Outcome::Completed {
        return loss.note(format!("The same probe from {host} gets no reply either"));
    }

    let loss = loss.note(format!("The same probe from {host} gets a reply"));
    let Some(first) = Handoff::observed(leg.cx, leg.capture, leg.trail, 0) else { return loss };
    let Some(last) = leg.trail.last() else { return loss };
    let source = last.seen.source.ip();
    if !first.at.has(source) {
        return loss.with_fix(format!("Look for a device that filters the packets that {host} forwards"));
    }

    if let Some(gateway) = first.gateway {
        let name = &leg.from.name;
        if let Some((_, router)) = neighbor::other_router(leg, &first) {
            let difference = format!("{name} uses the gateway {gateway}, but {host} uses {router}");
            return loss.note(difference).with_fix(gateway_fix(&first, gateway));
        }
        if answers_only_host(leg, origin, gateway) {
            return loss.note(format!("Gateway {gateway} answers the pings of {host}, but not of {name}")).with_fix(
                format!("Look for {source} in the switch's IP source guard, and the router's static ARP and filters"),
            );
        }
    }
    loss.with_fix(format!("Look for a filter, a static ARP entry or a missing route back that affects {source}"))
}

/// Returns the advice for a suspect gateway, which depends on where the container got it.
fn gateway_fix(route: &Handoff<'_>, gateway: IpAddr) -> String {
    let lease = route.at.state.leases.iter().find(|lease| lease.gateway.map(IpAddr::V4) == Some(gateway));
    match lease {
        Some(lease) => format!(
            "Check that {gateway} forwards traffic. DHCP server {} assigned it. If that server is unwanted, turn it \
             off or exclude it with the network's dhcp_servers option",
            lease.server
        ),
        None => format!("Check that {gateway} forwards traffic, or correct the gateway"),
    }
}

pub(super) fn answers_only_host(leg: &Leg<'_>, container: &Site, gateway: IpAddr) -> bool {
    ping(leg, &Site::host(&container.host), gateway) == Some(Outcome::Completed)
        && ping(leg, container, gateway) == Some(Outcome::Silent)
}

fn ping(leg: &Leg<'_>, from: &Site, to: IpAddr) -> Option<Outcome> {
    let flow = leg.cx.flow(Protocol::Icmp, None, (to, 0).into());
    leg.cx.probe(from, flow, CONTROL_WAIT_MS)
}

/// Repeats a container's request to the outside from its host.
pub(super) fn probe_from_host(leg: &Leg<'_>) -> Option<Outcome> {
    let origin = leg.origin?;
    let is_outside = leg.to.site.is_none() && !leg.to.is_private_server;
    if origin.space == Space::Host || !is_outside || leg.direction != Direction::Request {
        return None;
    }

    let flow = leg.cx.flow(leg.flow.protocol, None, leg.flow.destination);
    leg.cx.probe(&Site::host(&origin.host), flow, CONTROL_WAIT_MS)
}

/// Reports a UDP service at `socket` in `site` that received the request of `client`, but answers only its own.
pub(super) fn serves_only_itself(leg: &Leg<'_>, site: &Site, socket: SocketAddr, client: IpAddr) -> Option<Step> {
    let cx = leg.cx;
    if leg.origin == Some(site) {
        return None;
    }
    let outcome = cx.probe(site, cx.flow(Protocol::Udp, None, socket), CONTROL_WAIT_MS)?;
    if outcome != Outcome::Completed {
        return None;
    }

    let name = cx.name(site);
    let summary = format!("The service on UDP port {} of {name} ignores {}", socket.port(), leg.from.name);
    let step = Step::failed(StepKind::Socket, Cause::ClientIgnored, cx.place(site), summary)
        .note(format!("It receives the request from {client}, but answers only the same request from {name} itself"));
    Some(step.with_fix(allow_client(client, "the service's configuration")))
}

/// Reports a UDP service outside the cluster that answers the host, but not its container.
pub(super) fn serves_only_host(leg: &Leg<'_>) -> Option<Step> {
    let client = leg.trail.last()?.seen.source.ip();
    if probe_from_host(leg)? != Outcome::Completed {
        return None;
    }

    let host = leg.cx.inventory.host_name(&leg.origin?.host);
    let port = leg.flow.destination.port();
    let summary = format!("UDP port {port} of {} answers {host}, but not {}", leg.to.name, leg.from.name);
    let step = Step::failed(StepKind::Socket, Cause::ClientIgnored, Place::default(), summary)
        .note(format!("The request leaves {host} from {client}"));
    Some(step.with_fix(allow_client(client, "the server's configuration and firewall, and check its route back")))
}

fn allow_client(client: IpAddr, place: &str) -> String {
    format!("Allow {client} in {place}. Many DNS servers answer only their own subnets by default")
}
