//! ipvlan L3 and L3S, in which the host routes for its containers through the parent interface.

use std::net::IpAddr;

use ipnet::IpNet;
use plan::routed::Uplink;

use super::{control, interface, neighbor, switch};
use crate::capture::{Handoff, Leg};
use crate::context::Interface;
use crate::inventory::{PathEnd, Site};
use crate::observer::{Action, Answer, Route};
use crate::report::{Cause, Direction, Place, Step, StepKind};

/// A container's address on a routed network, and the host's route from there to one peer.
struct Routed<'a> {
    address: IpNet,
    peer: IpAddr,
    parent: Interface<'a>,
    uplink: Uplink,
}

impl<'a> Routed<'a> {
    /// Returns `None` unless `end` has `own` on a routed interface, and `peer` is beyond its parent.
    fn find(leg: &Leg<'a>, end: &PathEnd<'_>, own: IpAddr, peer: IpAddr) -> Option<Self> {
        let at = leg.capture.interfaces_in(end.site.as_ref()?).find(|at| at.has(own))?;
        if at.link.kind != "ipvlan" || !at.link.no_arp {
            return None;
        }

        let parent = leg.capture.lower(at)?;
        let address = *at.link.addresses.iter().find(|address| address.addr() == own)?;
        let mut owners = leg.capture.interfaces().filter(|other| other.has(peer));
        let is_sibling = owners.any(|other| leg.capture.lower(other).is_some_and(|lower| lower.is(parent)));
        // A route would not help with an unused address in the container's subnet, or with the network's DNS server.
        let is_on_lan = parent.link.addresses.iter().any(|own| own.contains(&peer));
        let is_unused = address.contains(&peer) && !is_on_lan && leg.to.endpoint().is_none();
        let is_local = leg.cx.route_to(parent.site, peer) == Some(Route::Local);
        if is_sibling || is_unused || is_local || leg.to.is_private_server {
            return None;
        }

        let Answer::Routes(routes) = leg.cx.act(parent.site, Action::RoutesTo(peer))? else { return None };
        let uplink = Uplink {
            name: parent.link.name.clone(),
            index: Some(parent.link.index),
            ipv6: own.is_ipv6(),
            addresses: parent.link.addresses.clone(),
            routes,
        };
        Some(Self { address, peer, parent, uplink })
    }
}

/// Examines why a packet from or to a container on a routed network did not arrive.
pub(super) fn lost(leg: &Leg<'_>) -> Option<Step> {
    let first = leg.trail.first()?;
    let last = leg.trail.last()?;
    let destination = first.seen.destination.ip();
    if !last.seen.outgoing {
        return None;
    }

    if first.at.link.kind == "ipvlan"
        && let Some(sender) = Routed::find(leg, leg.from, first.seen.source.ip(), destination)
        && let Some(step) = unusable_parent(leg, leg.from, &sender).or_else(|| silent_next_hop(leg, &sender))
    {
        return Some(step);
    }

    let receiver = Routed::find(leg, leg.to, destination, last.seen.source.ip())?;
    unusable_parent(leg, leg.to, &receiver)
}

/// Reports a packet for a container that the router has sent to another interface of the host than the parent. Only the
/// parent hands packets to ipvlan, so opening the firewall that then drops it would not help.
pub(super) fn misdirected(leg: &Leg<'_>) -> Option<Step> {
    let host = Site::host(&leg.to.site.as_ref()?.host);
    let arrivals: Vec<_> = leg.trail.iter().filter(|hop| !hop.seen.outgoing && *hop.at.site == host).collect();
    let last = arrivals.last()?;
    if leg.origin.is_some_and(|origin| origin.host == host.host) || last.at.link.addresses.is_empty() {
        return None;
    }
    let routed = Routed::find(leg, leg.to, last.seen.destination.ip(), last.seen.source.ip())?;
    if arrivals.iter().any(|hop| hop.at.is(routed.parent)) {
        return None;
    }
    if let Some(step) = unusable_parent(leg, leg.to, &routed) {
        return Some(step);
    }

    let summary = format!(
        "The {} arrives on {}, but {} receives packets only through {}",
        leg.packet(),
        leg.cx.name_of(last.at),
        leg.to.name,
        routed.parent.link.name
    );
    let step = Step::failed(StepKind::Route, Cause::WrongRoute, leg.cx.place_of(last.at), summary);
    Some(step.with_fix(format!("Give the router {}", routed.uplink.return_route(routed.address))))
}

/// Reports a parent on which the host cannot route between the container of `end` and its peer.
fn unusable_parent(leg: &Leg<'_>, end: &PathEnd<'_>, routed: &Routed<'_>) -> Option<Step> {
    let cx = leg.cx;
    let name = &end.name;
    let parent = routed.parent;
    if let Some(step) = interface::chain(leg, parent) {
        return Some(step);
    }

    if interface::stack_below(leg, parent).iter().any(|at| at.link.kind == "dummy") {
        let summary = format!("The network of {name} is on a dummy interface, so it connects only its own containers");
        let step = Step::failed(StepKind::Route, Cause::Isolated, cx.place_of(parent), summary);
        return Some(step.with_fix(format!("Connect {name} to a network whose parent leads to {}", routed.peer)));
    }

    let lack = routed.uplink.lack_toward(routed.peer)?;
    let summary = format!("{} has {}", cx.name(parent.site), lack.what);
    let route = routed.uplink.return_route(routed.address);
    let step = Step::failed(StepKind::Route, Cause::NoRoute, cx.place_of(parent), summary)
        .note(format!("In ipvlan's L3 modes, the host routes for {name} through that interface"));
    Some(step.with_fix(format!("{}, and give the router {route}", cx.run_at(parent, &lack.command))))
}

/// Reports that the host's next hop does not respond at all, or responds only to the host.
fn silent_next_hop(leg: &Leg<'_>, routed: &Routed<'_>) -> Option<Step> {
    let cx = leg.cx;
    let gateway = routed.uplink.route_to(routed.peer)?.via;
    let handoff = Handoff { at: routed.parent, destination: routed.peer, gateway, table: None, mac: None };
    let next_hop = handoff.next_hop();
    if cx.solicit(routed.parent, &[next_hop])?.is_empty() {
        return Some(neighbor::unanswered(leg, &handoff));
    }

    // A request or an error that has reached the container proves that there is a route to it.
    let has_left = leg.trail.last().is_some_and(|hop| leg.capture.is_uplink(hop.at));
    if !has_left || leg.direction == Direction::Reply || switch::rejection(leg).is_some() {
        return None;
    }
    if !control::answers_only_host(leg, leg.origin?, next_hop) {
        return None;
    }

    let host = cx.name(routed.parent.site);
    let own = routed.address.addr();
    let summary = format!("{next_hop} answers the pings of {host}, but not those of {} at {own}", leg.from.name);
    let route = routed.uplink.return_route(routed.address);
    let step = Step::failed(StepKind::Route, Cause::PacketLost, Place::default(), summary)
        .note("In ipvlan's L3 modes, nothing answers ARP for a container, so replies need a route through its host");
    Some(step.with_fix(format!("Give the router {route}. If it has one, check the firewall of {next_hop}")))
}
