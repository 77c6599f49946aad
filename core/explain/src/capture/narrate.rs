//! Describes the part of a path that a packet was seen to take.

use std::net::SocketAddr;

use crate::capture::{Handoff, Hop, ProbeCapture};
use crate::context::RequestContext;
use crate::observer::{Class, Space};
use crate::report::{Place, Step, StepKind};

/// Returns one step for each thing that happened along `trail`.
pub(crate) fn narrate(cx: &RequestContext<'_>, capture: &ProbeCapture, trail: &[Hop<'_>]) -> Vec<Step> {
    let mut steps = Vec::new();
    for (index, hop) in trail.iter().enumerate() {
        let previous = index.checked_sub(1).map(|index| trail[index]);
        let wanted = capture.flow.destination;
        let actual = hop.seen.destination;
        if previous.is_none() && hop.seen.class == Class::Request && wanted != actual {
            let summary = format!("Destination {} becomes {}", socket(wanted), socket(actual));
            steps.push(Step::ok(StepKind::Nat, cx.place(hop.at.site), summary));
        }
        if let Some(previous) = previous {
            steps.extend(between(cx, capture, previous, *hop));
        }

        if let Some(handoff) = Handoff::observed(cx, capture, trail, index)
            && !handoff.at.encrypts()
        {
            steps.push(route(cx, &handoff));
            if let Some(mac) = handoff.mac
                && !handoff.at.link.no_arp
            {
                let summary = format!("{} is at {mac}", handoff.next_hop());
                steps.push(Step::ok(StepKind::Neighbor, cx.place_of(hop.at), summary));
            }
        }

        if let Some(step) = on_interface(cx, capture, *hop) {
            steps.push(step);
        }
    }
    steps
}

pub(crate) fn route(cx: &RequestContext<'_>, handoff: &Handoff<'_>) -> Step {
    Step::ok(StepKind::Route, cx.place_of(handoff.at), route_text(handoff))
}

/// Formats a routing decision like `ip route get`.
pub(crate) fn route_text(handoff: &Handoff<'_>) -> String {
    let mut parts = vec![handoff.destination.to_string()];
    if let Some(gateway) = handoff.gateway {
        parts.push(format!("via {gateway}"));
    }
    parts.push(format!("dev {}", handoff.at.link.name));
    if let Some(table) = handoff.table {
        parts.push(format!("table {table}"));
    }
    parts.join(" ")
}

/// Formats an address, without the port if there is none.
pub(crate) fn socket(address: SocketAddr) -> String {
    if address.port() == 0 { address.ip().to_string() } else { address.to_string() }
}

/// Says where a packet was seen, such as `leaving eth0 of web`.
pub(crate) fn position(cx: &RequestContext<'_>, hop: Hop<'_>) -> String {
    format!("{} {}", if hop.seen.outgoing { "leaving" } else { "arriving on" }, cx.name_of(hop.at))
}

fn between(cx: &RequestContext<'_>, capture: &ProbeCapture, from: Hop<'_>, to: Hop<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    if from.seen.tunnel.is_none()
        && let Some(tunnel) = to.seen.tunnel
    {
        if let Some((_, mac)) = from.seen.macs {
            let summary = format!("{mac} is behind {}", tunnel.destination.ip());
            steps.push(Step::ok(StepKind::Fdb, cx.place_of(from.at), summary));
        }
        let summary = format!("Encapsulated in VXLAN (VNI {}, UDP port {})", tunnel.vni, tunnel.destination.port());
        steps.push(Step::ok(StepKind::Tunnel, cx.place_of(from.at), summary));
    }

    if from.seen.outgoing && !to.seen.outgoing && capture.is_uplink(from.at) {
        let sender = cx.inventory.host_name(&from.at.site.host);
        let receiver = cx.inventory.host_name(&to.at.site.host);
        let summary = format!("Crosses the network from {sender} to {receiver}");
        steps.push(Step::ok(StepKind::Switch, Place::default(), summary));
    }

    if !from.seen.outgoing
        && to.seen.outgoing
        && let Some(bridge) = from.at.master()
    {
        let ports = format!("from {} to {}", from.at.link.name, to.at.link.name);
        // An overlay's port filter forwards most TCP and UDP itself, and the sightings do not show whether it did.
        let summary = if matches!(bridge.site.space, Space::Overlay(_)) {
            format!("Forwarded {ports}")
        } else {
            format!("{} forwards {ports}", bridge.link.name)
        };
        steps.push(Step::ok(StepKind::Bridge, cx.place_of(bridge), summary));
    }

    let sides =
        [("Source", from.seen.source, to.seen.source), ("Destination", from.seen.destination, to.seen.destination)];
    for (side, before, after) in sides.into_iter().filter(|(_, before, after)| before != after) {
        let place = if from.at.site == to.at.site { cx.place(to.at.site) } else { Place::default() };
        steps.push(Step::ok(StepKind::Nat, place, format!("{side} {} becomes {}", socket(before), socket(after))));
    }
    steps
}

fn on_interface(cx: &RequestContext<'_>, capture: &ProbeCapture, hop: Hop<'_>) -> Option<Step> {
    let link = hop.at.link;
    let outgoing = hop.seen.outgoing;

    let (kind, summary) = if let Some(id) = link.vlan {
        (StepKind::Vlan, format!("{} VLAN {id} on {}", if outgoing { "Tagged with" } else { "Arrives in" }, link.name))
    } else if hop.at.encrypts() {
        (StepKind::Tunnel, format!("{} by WireGuard", if outgoing { "Encrypted" } else { "Decrypted" }))
    } else if link.vxlan.is_some() && !outgoing {
        (StepKind::Tunnel, format!("Decapsulated by {}", link.name))
    } else if link.port.is_some() && !capture.is_uplink(hop.at) {
        // The step of the bridge covers its ports.
        return None;
    } else {
        let mtu = format!("MTU {}", link.mtu);
        let details = if link.kind.is_empty() { mtu } else { format!("{}, {mtu}", link.kind) };
        let verb = if outgoing { "Leaves through" } else { "Arrives on" };
        (StepKind::Interface, format!("{verb} {} ({details})", link.name))
    };
    Some(Step::ok(kind, cx.place_of(hop.at), summary))
}
