//! Replies that leave a container through another interface than the one on which the request arrived.

use super::routing;
use crate::capture::{Handoff, Leg, narrate};
use crate::context::Interface;
use crate::observer::Class;
use crate::report::{Cause, Direction, Status, Step, StepKind};

/// Warns if the reply of `leg` takes another interface, whatever becomes of it.
pub(crate) fn warning(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let site = leg.origin?;
    if leg.direction != Direction::Reply || !site.space.is_container() {
        return None;
    }

    // On stacked interfaces, the last sighting is on the one that has the address.
    let arrival =
        leg.capture.hops_of(Class::Request).filter(|hop| hop.at.site == site && !hop.seen.outgoing).last()?.at;
    let taken = Handoff::predict(cx, leg.capture, site, leg.flow, None)?;
    if taken.at.is(arrival) || leg.trail.first().is_some_and(|hop| hop.at.is(arrival)) {
        return None;
    }

    let name = cx.name(site);
    let summary =
        format!("{name} receives the request on {}, but replies through {}", arrival.link.name, taken.at.link.name);
    let fix = reroute(leg, arrival, &taken)
        .unwrap_or_else(|| format!("Route {} through {} in {name}", taken.destination, arrival.link.name));
    let step = Step::ok(StepKind::Route, cx.place_of(taken.at), summary)
        .warn(Cause::AsymmetricRoute)
        .note(format!("The route back is {}", narrate::route_text(&taken)))
        .note("Stateful firewalls, NAT and reverse path filters discard such replies");
    Some(step.with_fix(fix))
}

/// Replaces `symptom` if the reply met it only because it took another interface.
pub(super) fn instead_of(leg: &Leg<'_>, symptom: Step) -> Step {
    let is_on_detour = match symptom.cause {
        Some(Cause::GatewayUnreachable | Cause::ReversePathFilter | Cause::ForwardingDisabled | Cause::Isolated) => {
            true
        }
        Some(Cause::PacketLost | Cause::FirewallDrop | Cause::KernelDrop | Cause::NoRoute) => {
            // This includes a reply that was never sent, because the host ignores ARP requests on the other interface.
            symptom.place.container.is_none()
        }
        _ => false,
    };
    if is_on_detour && let Some(step) = warning(leg) {
        return step.with_status(Status::Failed).note(symptom.summary);
    }
    symptom
}

/// Returns the instruction to send what now follows the route `taken` through the interface `arrival`.
pub(super) fn reroute(leg: &Leg<'_>, arrival: Interface<'_>, taken: &Handoff<'_>) -> Option<String> {
    if let Some(step) = routing::off_subnet(leg, arrival, taken) {
        return step.fix;
    }

    let client = taken.destination;
    let mut endpoints = leg.from.endpoints.iter().chain(&leg.to.endpoints);
    let endpoint = endpoints.find(|endpoint| endpoint.ips().any(|own| arrival.has(own)))?;
    let gateway = endpoint.gateways.iter().find(|gateway| gateway.is_ipv4() == client.is_ipv4())?;
    if leg.cx.inventory.is_overlay(&endpoint.network_id) {
        return None;
    }

    let table = taken.table.map(|table| format!(" table {table}")).unwrap_or_default();
    let command = format!("ip route replace {client} via {gateway} dev {}{table}", arrival.link.name);
    Some(format!(
        "Let network {} provide the default route, for example by making the other network internal, or add a route \
         for this client. {}",
        endpoint.network,
        leg.cx.run_at(arrival, &command)
    ))
}
