//! Interfaces that are missing, down or misconfigured.

use model::Family;
use model::view::EndpointView;
use plan::overlay::{BRIDGE, GATEWAY_BRIDGE, GATEWAY_PORT_PREFIX};

use crate::capture::{Handoff, Leg};
use crate::context::Interface;
use crate::diagnose::address;
use crate::inventory::{PathEnd, Site};
use crate::observer::Space;
use crate::report::{Cause, Step, StepKind};

/// The most interfaces that are stacked on each other, such as macvlan, VLAN, VLAN and bond.
const MAX_DEPTH: usize = 6;

/// Checks the interfaces through which the packet should leave its sender.
pub(super) fn of_sender(leg: &Leg<'_>) -> Option<Step> {
    let site = leg.origin?;
    let destination = leg.flow.destination.ip();
    let routed = Handoff::predict(leg.cx, leg.capture, site, leg.flow, None);
    let endpoints = &leg.from.endpoints;
    let on_link = endpoints.iter().find(|endpoint| endpoint.addresses.iter().any(|own| own.contains(&destination)));

    // An interface that is down loses its routes, so the lookup does not lead to it.
    let own = if let Some(endpoint) = on_link {
        of_endpoint(leg, leg.from, endpoint)
    } else if let Some(routed) = routed {
        let used =
            endpoints.iter().find(|endpoint| link_of(leg, leg.from, endpoint).is_some_and(|at| at.is(routed.at)));
        used.and_then(|endpoint| of_endpoint(leg, leg.from, endpoint))
    } else if leg.trail.is_empty() {
        of_unrouted_sender(leg, site)
    } else {
        None
    };
    if own.is_some() {
        return own;
    }

    let routed = routed?;
    chain(leg, routed.at)
}

/// Checks every interface that could have given the sender a route.
fn of_unrouted_sender(leg: &Leg<'_>, site: &Site) -> Option<Step> {
    if let Some(step) = leg.from.endpoints.iter().find_map(|endpoint| of_endpoint(leg, leg.from, endpoint)) {
        return Some(step);
    }

    let destination = leg.flow.destination.ip();
    let mut candidates = leg.capture.interfaces_in(site).filter(|at| match site.space {
        Space::Host => at.link.addresses.iter().any(|own| own.contains(&destination)),
        _ => !at.link.addresses.is_empty(),
    });
    candidates.find_map(|at| chain(leg, at))
}

/// Checks the interfaces through which the packet should reach its receiver.
pub(super) fn of_receiver(leg: &Leg<'_>) -> Option<Step> {
    let site = leg.to.site.as_ref().filter(|site| leg.cx.is_inspected(&site.host))?;
    let sent_to = leg.trail.last().map_or(leg.flow.destination, |hop| hop.seen.destination);
    let destination = match leg.cx.inventory.published(&site.host, leg.flow.protocol, sent_to) {
        Some((_, to)) if leg.to.endpoint().is_some() => to.ip(),
        _ => sent_to.ip(),
    };

    let assigned = leg.to.endpoints.iter().find(|endpoint| endpoint.ips().any(|own| own == destination));
    if let Some(endpoint) = assigned {
        return of_endpoint(leg, leg.to, endpoint);
    }

    let at = leg.capture.interfaces_in(site).find(|at| at.has(destination))?;
    // A host accepts its addresses on every interface, so an idle bridge such as `docker0` is not in the way.
    let has_ports = leg.capture.interfaces_in(site).any(|port| port.master().is_some_and(|master| master.is(at)));
    let is_neighbor = leg.flow.source.is_some_and(|source| at.link.addresses.iter().any(|own| own.contains(&source)));
    if at.link.kind == "bridge" && !has_ports && !is_neighbor && !leg.from.endpoints.is_empty() {
        return None;
    }
    chain(leg, at)
}

fn link_of<'a>(leg: &Leg<'a>, end: &PathEnd<'_>, endpoint: &EndpointView) -> Option<Interface<'a>> {
    let site = end.site.as_ref()?;
    let mac = endpoint.mac.or(endpoint.link_mac);
    let links = || leg.capture.interfaces_in(site);

    links()
        .find(|at| endpoint.ips().any(|own| at.has(own)))
        .or_else(|| links().find(|at| mac.is_some() && at.link.mac == mac))
        .or_else(|| links().find(|at| Some(&at.link.name) == endpoint.link.as_ref()))
        .or_else(|| links().find(|at| at.link.kind == "ipvlan"))
}

/// Compares an endpoint's interface with its record.
fn of_endpoint(leg: &Leg<'_>, end: &PathEnd<'_>, endpoint: &EndpointView) -> Option<Step> {
    let cx = leg.cx;
    let name = &end.name;
    let network = &endpoint.network;

    let Some(at) = link_of(leg, end, endpoint) else {
        let site = end.site.as_ref()?;
        let summary = format!("{name} has no interface on network {network}");
        let fix = if endpoint.exposed.is_some() {
            "Wait a minute for the daemon to restore it, or run `trunkline check` on its host".to_owned()
        } else {
            format!("Restart {name}, or run `trunkline check` on its host")
        };
        let step = Step::failed(StepKind::Interface, Cause::InterfaceMissing, cx.place(site), summary);
        let parent = cx.inventory.network(&endpoint.network_id).filter(|_| site.host == cx.inventory.this);
        return Some(match parent.and_then(|network| crate::lookup::known::parent_fix(cx, &[&network.parent])) {
            Some(hint) => step.note("Its parent interface is unusable").with_fix(hint),
            None => step.defer_to_check(fix),
        });
    };
    if let Some(step) = chain(leg, at) {
        return Some(step);
    }

    let family = Family::of(leg.flow.destination.ip());
    let mut assigned = endpoint.addresses.iter().filter(|own| Family::of(own.addr()) == family);
    if let Some(missing) = assigned.find(|own| !at.has(own.addr())) {
        let summary = format!("{} does not have its address {missing}", cx.name_of(at));
        let step = Step::failed(StepKind::Address, Cause::AddressMissing, cx.place_of(at), summary)
            .with_fix(cx.run_at(at, &format!("ip address add {missing} dev {}", at.link.name)));
        return address::expired_lease(cx, at).or(Some(step));
    }

    let mac = endpoint.mac?;
    let actual = at.link.mac?;
    if mac == actual || !cx.inventory.is_overlay(&endpoint.network_id) {
        return None;
    }

    let summary = format!("{} has the MAC address {actual}, but overlay {network} expects {mac}", cx.name_of(at));
    let step = Step::failed(StepKind::Neighbor, Cause::WrongNeighbor, cx.place_of(at), summary)
        .with_fix(cx.run_at(at, &format!("ip link set {} address {mac}", at.link.name)));
    Some(step)
}

/// Returns `top`, followed by the interfaces that it depends on.
pub(super) fn stack_below<'a>(leg: &Leg<'a>, top: Interface<'a>) -> Vec<Interface<'a>> {
    let mut stack = vec![top];
    while stack.len() < MAX_DEPTH
        && let Some(&last) = stack.last()
    {
        let mut below = [leg.capture.lower(last), leg.capture.guard_uplink(last), last.master()].into_iter().flatten();
        let Some(next) = below.find(|next| stack.iter().all(|known| !known.is(*next))) else { break };
        stack.push(next);
    }
    stack
}

/// Checks an interface and those that it depends on. The lowest broken one is the cause, because it takes the carrier
/// from those above it.
pub(super) fn chain(leg: &Leg<'_>, top: Interface<'_>) -> Option<Step> {
    let stack = stack_below(leg, top);
    let cx = leg.cx;
    let fail = |at: Interface<'_>, kind, cause, problem: &str| {
        Step::failed(kind, cause, cx.place_of(at), format!("{} {problem}", cx.name_of(at)))
    };
    let link_set = |at: Interface<'_>, setting: &str| cx.run_at(at, &format!("ip link set {} {setting}", at.link.name));

    if let Some(&at) = stack.iter().rfind(|at| !at.link.up) {
        let step = fail(at, StepKind::Interface, Cause::InterfaceDown, "is down").with_fix(link_set(at, "up"));
        return Some(with_parent_fix(leg, &stack, step));
    }
    for &at in &stack {
        if let Some(bridge) = missing_bridge(at) {
            let step = fail(at, StepKind::Bridge, Cause::BridgePortBlocked, &format!("is not attached to {bridge}"));
            return Some(step.with_fix(link_set(at, &format!("master {bridge}"))));
        }
    }
    if let Some(&at) = stack.iter().find(|at| at.link.carrier && at.link.port.is_some_and(|port| !port.forwarding)) {
        let step = fail(at, StepKind::Bridge, Cause::BridgePortBlocked, "is not in the forwarding state");
        return Some(step.with_fix(cx.run_at(at, &format!("bridge link set dev {} state 3", at.link.name))));
    }

    let &at = stack.iter().rfind(|at| !at.link.carrier)?;
    let is_bridge = at.link.kind == "bridge";
    let fix =
        if is_bridge { "Check that the bridge has an active port" } else { "Check its cable and the switch port" };
    Some(with_parent_fix(leg, &stack, fail(at, StepKind::Interface, Cause::NoCarrier, "has no carrier").with_fix(fix)))
}

/// Gives `step` the daemon's advice if a parent in `stack` is unusable. Only the daemon knows what may replace it.
fn with_parent_fix(leg: &Leg<'_>, stack: &[Interface<'_>], step: Step) -> Step {
    let this = leg.cx.this_host();
    let names = Vec::from_iter(stack.iter().filter(|at| *at.site == this).map(|at| at.link.name.as_str()));
    match crate::lookup::known::parent_fix(leg.cx, &names) {
        Some(fix) => step.with_fix(fix),
        None => step,
    }
}

/// Reports an XDP program on the interface that should have received the packet. It runs before any tap.
pub(super) fn xdp(leg: &Leg<'_>, at: Interface<'_>) -> Option<Step> {
    if !at.link.xdp {
        return None;
    }

    let summary = format!("The XDP program on {} does not pass the {}", leg.cx.name_of(at), leg.packet());
    let fix = "Allow this traffic in the software that attached the program";
    Some(Step::failed(StepKind::Firewall, Cause::TrafficControlDrop, leg.cx.place_of(at), summary).with_fix(fix))
}

/// Returns the bridge that an interface was created for, if it is not attached to any.
fn missing_bridge(at: Interface<'_>) -> Option<&'static str> {
    if at.link.master.is_some() {
        return None;
    }

    match (&at.site.space, at.link.kind.as_str()) {
        (Space::Overlay(_), "veth" | "vxlan") => Some(BRIDGE),
        (Space::Host, "veth") if at.link.name.starts_with(GATEWAY_PORT_PREFIX) => Some(GATEWAY_BRIDGE),
        _ => None,
    }
}
