//! The routes and NAT rules that lead a packet astray. A filter that then drops it is only a symptom.

use std::net::{IpAddr, SocketAddr};

use plan::overlay::GATEWAY_BRIDGE;

use super::routing;
use crate::capture::{Handoff, Hop, Leg, narrate, trail};
use crate::context::Interface;
use crate::inventory::Site;
use crate::observer::remedy::Remedy;
use crate::observer::{Block, Flow, Route, Space, State, Traced};
use crate::{Cause, Direction, Protocol, Step, StepKind};

/// Returns the traced rule that changed the request's destination in a namespace, and its target.
pub(super) fn translation<'a>(leg: &Leg<'_>, state: &'a State) -> Option<(&'a Block, SocketAddr)> {
    if leg.direction != Direction::Request {
        return None;
    }

    for rule in &state.translations {
        if let Some((Traced::Probe(original), Direction::Request)) = rule.packet
            && let Some(target) = parse_target(&rule.rule, original.port())
        {
            return Some((rule, target));
        }
    }
    None
}

/// Parses the target of an nftables or iptables NAT rule. A rule without a port keeps `original_port`.
fn parse_target(rule: &str, original_port: u16) -> Option<SocketAddr> {
    let target = rule.split(' ').skip_while(|word| !matches!(*word, "to" | "--to-destination")).nth(1)?;
    if let Ok(address) = target.parse() {
        return Some(address);
    }

    let ip = target.parse().ok()?;
    Some(SocketAddr::new(ip, original_port))
}

/// Returns the trail's last hop and the interface that passes it to IP, if the frame is addressed to that interface.
fn arrival<'a>(leg: &Leg<'a>) -> Option<(Hop<'a>, Interface<'a>)> {
    let hop = *leg.trail.last().filter(|hop| !hop.seen.outgoing && hop.seen.tunnel.is_none())?;
    // With br_netfilter, IP rules apply before the frame appears on the bridge itself.
    let at = hop.at.master().unwrap_or(hop.at);
    hop.seen.macs.is_none_or(|(_, to)| at.accepts(to)).then_some((hop, at))
}

/// Returns the route that the packet would have taken from the end of its trail.
fn onward<'a>(leg: &Leg<'a>) -> Option<Handoff<'a>> {
    if leg.trail.is_empty() {
        let origin = leg.origin?;
        return Handoff::predict(leg.cx, leg.capture, origin, leg.flow, None);
    }

    let (hop, at) = arrival(leg)?;
    let flow = Flow { destination: routing::translated(leg, hop), ..trail::flow_of(leg.capture, hop.seen, hop.seen) };
    Handoff::predict(leg.cx, leg.capture, at.site, flow, Some(at.link.index))
}

/// Describes the translation and the route of a packet that a namespace received but did not pass on.
pub(super) fn context(leg: &Leg<'_>) -> Vec<String> {
    let Some((_, at)) = arrival(leg) else { return Vec::new() };

    let mut notes = Vec::new();
    if let Some((rule, to)) = translation(leg, at.state) {
        notes.push(format!("Translated to {} by {}", narrate::socket(to), rule.location));
    }
    if let Some(route) = onward(leg) {
        notes.push(format!("The route in {} is {}", leg.cx.name(at.site), narrate::route_text(&route)));
    }
    notes
}

/// Reports another program's NAT rule that sends the request past its container, or to an address that nothing has.
pub(super) fn stale_translation(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let capture = leg.capture;
    let mut sites = leg.trail.iter().rev().map(|hop| hop.at.site).chain(leg.origin);
    let (site, state, rule, target) = sites.find_map(|site| {
        let state = capture.states.get(site)?;
        let (rule, target) = translation(leg, state)?;
        if rule.is_ours { None } else { Some((site, state, rule, target)) }
    })?;

    let recipient = if let Some(to) = &leg.to.site
        && to.space != Space::Host
        && to != site
    {
        if !capture.states.contains_key(to) || capture.interfaces_in(to).any(|at| at.has(target.ip())) {
            return None;
        }
        format!("{} instead of {}", narrate::socket(target), leg.to.name)
    } else {
        let handoff = Handoff::toward(cx, capture, site, target.ip())?;
        if !handoff.is_vacant(cx) {
            return None;
        }
        format!("{}, where nothing answers", narrate::socket(target))
    };

    let command = rule.fix.as_ref().and_then(Remedy::command)?;
    let summary = format!("A NAT rule in {} sends the request to {recipient}", cx.name(site));
    let delete = cx.run_in(site, &state.path, &command);
    let step = Step::failed(StepKind::Nat, Cause::WrongRoute, cx.place(site), summary);
    Some(
        step.note(format!("{}: {}", rule.location, rule.rule))
            .with_fix(format!("Delete the rule if it is left over. {delete}")),
    )
}

/// Returns whether an interface is a host's bridge for containers or virtual machines, without a physical port.
pub(super) fn is_local_bridge(leg: &Leg<'_>, at: Interface<'_>) -> bool {
    let mut ports = leg.capture.interfaces_in(at.site).filter(|port| port.link.master == Some(at.link.index));
    at.site.space == Space::Host
        && at.link.kind == "bridge"
        && ports.all(|port| matches!(&*port.link.kind, "veth" | "tun"))
}

/// Reports a host that routes a container's address away from its bridge, as a VPN's routing table can.
pub(super) fn strayed(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let capture = leg.capture;
    let taken = match arrival(leg) {
        // Trunkline's filters drop a packet from an address that the host routes elsewhere.
        Some((hop, at)) if at.state.blocks.iter().any(|block| block.is_ours && block.packet.is_some()) => {
            Handoff::toward(cx, capture, at.site, hop.seen.source.ip())?
        }
        _ => (0..leg.trail.len()).rev().find_map(|index| Handoff::observed(cx, capture, leg.trail, index))?,
    };

    let owners = capture.interfaces().filter(|at| at.link.kind == "veth" && at.has(taken.destination));
    let bridge = owners.filter_map(|at| capture.lower(at)?.master()).find(|bridge| bridge.site == taken.at.site)?;
    routing::off_subnet(leg, bridge, &taken)
}

/// Warns if a NAT rule delivers a request for a machine outside the cluster to the sender's own host.
pub(crate) fn intercepted(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let (hop, at) = arrival(leg)?;
    let wanted = leg.flow.destination;
    // A router that sends its public address back to the host does so on purpose.
    let has_left = leg.trail.iter().any(|hop| leg.capture.is_uplink(hop.at));
    if leg.direction != Direction::Request || leg.to.site.is_some() || at.site.space != Space::Host || has_left {
        return None;
    }

    let actual = hop.seen.destination.ip();
    if actual == wanted.ip() || cx.route_to(at.site, actual)? != Route::Local {
        return None;
    }

    let host = cx.name(at.site);
    let summary = format!("A NAT rule redirects the request for {} to {host} itself", narrate::socket(wanted));
    let step = Step::ok(StepKind::Nat, cx.place(at.site), summary).warn(Cause::WrongRoute);
    Some(
        step.with_fix(format!("If that is not intended, limit the redirect rule on {host} to an interface or address")),
    )
}

/// Puts an interception before the advice of `symptom`, which is right only if the redirect is intended.
pub(super) fn mention_interception(leg: &Leg<'_>, symptom: Step) -> Step {
    let Some(redirect) = intercepted(leg) else { return symptom };

    let mut sentences = vec![redirect.summary];
    sentences.extend(redirect.fix);
    sentences.extend(symptom.fix.as_ref().map(|fix| format!("Otherwise: {fix}")));
    symptom.with_fix(sentences.join(". "))
}

/// Reports a local bridge, such as Docker's, whose subnet covers a destination on another machine.
pub(super) fn covered(leg: &Leg<'_>) -> Option<Step> {
    let taken = onward(leg)?;
    if taken.destination != leg.flow.destination.ip() {
        return None;
    }
    covered_by(leg, &taken)
}

/// Like [`covered`], for a given route.
pub(super) fn covered_by(leg: &Leg<'_>, taken: &Handoff<'_>) -> Option<Step> {
    let cx = leg.cx;
    let at = taken.at;
    let destination = taken.destination;
    let subnet = at.link.addresses.iter().find(|own| own.contains(&destination))?.trunc();
    let is_here = leg.to.site.as_ref().is_some_and(|to| to.host == at.site.host);
    if is_here || at.link.name == GATEWAY_BRIDGE || !is_local_bridge(leg, at) || !taken.is_vacant(cx) {
        return None;
    }

    let Route::Via { link, gateway: Some(router), .. } = cx.default_route(at.site, destination.is_ipv6())? else {
        return None;
    };
    let uplink = leg.capture.interface(at.site, link).filter(|uplink| !uplink.is(at))?;

    let summary =
        format!("The subnet {subnet} of {} covers {destination}, but nothing on that bridge has it", cx.name_of(at));
    let add = cx.run_at(uplink, &format!("ip route add {destination} via {router} dev {}", uplink.link.name));
    let step = Step::failed(StepKind::Route, Cause::WrongRoute, cx.place_of(at), summary);
    let fix = format!("If the address is on another network, change the bridge's subnet or add a route. {add}");
    Some(step.note(format!("The route is {}", narrate::route_text(taken))).with_fix(fix))
}

/// Reports a container that looks for a machine on its bridge, because the bridge's subnet overlaps the host's LAN.
pub(super) fn hidden_lan(leg: &Leg<'_>, taken: &Handoff<'_>) -> Option<Step> {
    let cx = leg.cx;
    let destination = taken.destination;
    let bridge = leg.capture.lower(taken.at)?.master()?;
    let subnet = bridge.link.addresses.iter().find(|own| own.contains(&destination))?.trunc();
    if !is_local_bridge(leg, bridge) {
        return None;
    }

    let Route::Via { link, .. } = cx.default_route(bridge.site, destination.is_ipv6())? else { return None };
    let uplink = leg.capture.interface(bridge.site, link).filter(|uplink| !uplink.is(bridge))?;
    let lan = uplink.link.addresses.iter().find(|own| own.contains(&destination))?.trunc();

    let summary = format!("The subnet {subnet} of {} hides {destination} on the LAN {lan}", cx.name_of(bridge));
    let step = Step::failed(StepKind::Route, Cause::WrongRoute, cx.place_of(taken.at), summary).note(format!(
        "The route in {} is {}",
        cx.name(taken.at.site),
        narrate::route_text(taken)
    ));
    Some(step.with_fix(format!("Recreate the bridge's network with a subnet that does not overlap {lan}")))
}

/// Reports a packet that was last seen entering a VPN, although its destination is on the host's LAN.
pub(super) fn lost_in_vpn(leg: &Leg<'_>) -> Option<Step> {
    let hop = leg.trail.last()?;
    // Most UDP services ignore the probe, so their silence says nothing about the route.
    if !hop.seen.outgoing || !is_vpn(hop.at) || leg.flow.protocol == Protocol::Udp {
        return None;
    }
    captured_by_vpn(leg, hop.at.site, hop.seen.destination.ip())
}

/// Reports that `site` routes `address` into a VPN, although one of its other interfaces has that subnet.
pub(super) fn captured_by_vpn(leg: &Leg<'_>, site: &Site, address: IpAddr) -> Option<Step> {
    let lan = leg.capture.interfaces_in(site).find(|at| {
        let has_subnet = at.link.addresses.iter().any(|own| own.contains(&address));
        has_subnet && at.link.carrier && !is_vpn(*at) && !is_local_bridge(leg, *at)
    })?;
    let taken = Handoff::toward(leg.cx, leg.capture, site, address)?;
    if !is_vpn(taken.at) {
        return None;
    }
    routing::off_subnet(leg, lan, &taken)
}

fn is_vpn(at: Interface<'_>) -> bool {
    at.site.space == Space::Host && matches!(at.link.kind.as_str(), "tun" | "wireguard")
}
