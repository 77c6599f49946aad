//! Linux bridges: those of overlays, the egress bridge and Docker's.

use model::MacAddr;
use plan::overlay::VXLAN;

use super::interface;
use crate::capture::{Hop, Leg};
use crate::context::Interface;
use crate::observer::{Action, Route, Space};
use crate::report::{Cause, Step, StepKind};

/// Examines why a bridge did not pass on a frame that it got from a port or from its own namespace.
pub(super) fn forward(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    let (_, destination) = hop.seen.macs?;
    forward_to(leg, hop, destination)
}

/// Examines why a bridge did not pass on a frame to the owner of `mac`.
pub(super) fn forward_to(leg: &Leg<'_>, hop: Hop<'_>, mac: MacAddr) -> Option<Step> {
    let cx = leg.cx;
    let site = hop.at.site;
    let bridge = hop.at.master().unwrap_or(hop.at);

    if let Some(step) = interface::chain(leg, hop.at) {
        return Some(step);
    }
    if bridge.link.mac == Some(mac) {
        return hairpin(leg, hop);
    }

    let Some(port) = port_for(leg, hop, mac) else {
        let is_sent = matches!(site.space, Space::Overlay(_)) && hop.at.link.vxlan.is_none();
        if !is_sent {
            return None;
        }
        let summary = format!("{} has no {VXLAN}", cx.name(site));
        let step = Step::failed(StepKind::Tunnel, Cause::InterfaceMissing, cx.place(site), summary);
        return Some(step.defer_to_check("Run `trunkline check` on that host"));
    };
    if let Some(step) = interface::chain(leg, port).or_else(|| wrong_port(leg, port, mac)) {
        return Some(step);
    }

    let is_isolated = |at: Interface<'_>| at.link.port.is_some_and(|port| port.isolated);
    if !is_isolated(hop.at) || !is_isolated(port) {
        return None;
    }

    let summary = format!("Ports {} and {} of {} are isolated", hop.at.link.name, port.link.name, cx.name_of(bridge));
    let fix = match site.space {
        Space::Overlay(_) => cx.run_at(port, &format!("bridge link set dev {} isolated off", port.link.name)),
        _ => "Use the container's address on a network that both sides are connected to".into(),
    };
    Some(Step::failed(StepKind::Bridge, Cause::BridgePortBlocked, cx.place_of(port), summary).with_fix(fix))
}

/// Reports a request for a port that a container on the same bridge publishes. With `br_netfilter`, the bridge
/// translates the destination and switches the frame instead of routing it, which isolated ports do not allow.
fn hairpin(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    let cx = leg.cx;
    let site = hop.at.site;
    let (endpoint, to) = cx.inventory.published(&site.host, leg.flow.protocol, hop.seen.destination)?;
    let route = cx.route_to(site, hop.seen.destination.ip())?;
    let port = hop.at.link.port?;
    if route != Route::Local || !port.isolated {
        return None;
    }

    let summary = "With br_netfilter, containers cannot reach ports published on their own host";
    let step = Step::failed(StepKind::Bridge, Cause::Isolated, cx.place_of(hop.at), summary)
        .note(format!("The bridge sends the request straight to {to}, but its ports are isolated"))
        .with_fix(format!("Connect to {} on network {} instead", endpoint.name, endpoint.network));
    Some(step)
}

/// Returns the port that leads to `mac`: that of a local container, or else the VXLAN device.
pub(super) fn port_for<'a>(leg: &Leg<'a>, hop: Hop<'_>, mac: MacAddr) -> Option<Interface<'a>> {
    for port in leg.capture.interfaces_in(hop.at.site) {
        if let Some(peer) = leg.capture.lower(port)
            && peer.link.mac == Some(mac)
        {
            return Some(port);
        }
    }
    leg.capture.interfaces_in(hop.at.site).find(|port| port.link.vxlan.is_some() && !port.is(hop.at))
}

/// Reports a bridge entry that sends `mac` to another port than `port`.
pub(super) fn wrong_port(leg: &Leg<'_>, port: Interface<'_>, mac: MacAddr) -> Option<Step> {
    let cx = leg.cx;
    // Without a record that puts `mac` on another host, it may belong to a local container that is not watched.
    let mut owners = cx.inventory.with_mac(mac).filter(|it| port.site.space == Space::Overlay(it.network_id.clone()));
    if port.link.vxlan.is_some() && !owners.any(|owner| owner.host != port.site.host) {
        return None;
    }

    let bridge = port.master()?;
    let entries = cx.entries(port.site, Action::Fdb(mac))?;
    let entry =
        entries.iter().find(|entry| entry.of_bridge && entry.mac == Some(mac) && entry.link != port.link.index)?;

    let other = leg.capture.interface(port.site, entry.link).map_or("another port", |at| &at.link.name);
    let summary = format!("{} sends {mac} to {other} instead of {}", cx.name_of(bridge), port.link.name);
    let fix = cx.run_at(port, &format!("bridge fdb replace {mac} dev {} master static", port.link.name));
    Some(Step::failed(StepKind::Fdb, Cause::FdbWrong, cx.place_of(bridge), summary).with_fix(fix))
}
