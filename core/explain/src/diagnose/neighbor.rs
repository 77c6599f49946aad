//! ARP and IPv6 neighbor discovery.

use std::net::IpAddr;

use model::MacAddr;

use super::{bridge, control, firewall, forwarding, host_access, own_host, routing, subnet, switch, vlan};
use crate::capture::{Handoff, Hop, Leg, narrate, trail};
use crate::context::Interface;
use crate::inventory::Site;
use crate::lookup::known;
use crate::observer::{Action, Class, Outcome, Route, Space, Traced};
use crate::report::{Cause, Step, StepKind, step};

/// Returns the routing decisions on the trail that used a neighbor's MAC address, the latest first.
fn handoffs<'a>(leg: &Leg<'a>) -> impl Iterator<Item = (usize, Handoff<'a>)> {
    let leg = *leg;
    (0..leg.trail.len())
        .rev()
        .filter_map(move |index| {
            let handoff = Handoff::observed(leg.cx, leg.capture, leg.trail, index)?;
            Some((index, handoff))
        })
        .filter(|(_, handoff)| !handoff.at.link.no_arp)
}

/// Returns the watched interface that has the next hop's address. Hosts reuse the addresses of their local bridges.
fn owner<'a>(leg: &Leg<'a>, handoff: &Handoff<'_>) -> Option<Interface<'a>> {
    let next_hop = handoff.next_hop();
    let owners = || leg.capture.interfaces().filter(|at| at.has(next_hop));
    if let Some(local) = owners().find(|at| at.site.host == handoff.at.site.host) {
        return Some(local);
    }
    owners().find(|at| Some(at.site) == leg.to.site.as_ref() || leg.cx.inventory.vtep(&at.site.host) == Some(next_hop))
}

fn answers(leg: &Leg<'_>, handoff: &Handoff<'_>) -> Option<Vec<MacAddr>> {
    let owners = leg.cx.solicit(handoff.at, &[handoff.next_hop()])?;
    Some(owners.into_iter().map(|(_, mac)| mac).collect())
}

/// Reports a frame that was sent to another MAC address than the next hop's.
pub(super) fn wrong_mac(leg: &Leg<'_>) -> Option<Step> {
    handoffs(leg).take(2).find_map(|(index, handoff)| check_mac(leg, index, handoff))
}

/// Checks the destination MAC address of the hop at `index`.
fn check_mac(leg: &Leg<'_>, index: usize, handoff: Handoff<'_>) -> Option<Step> {
    let cx = leg.cx;
    let used = handoff.mac?;
    let next_hop = handoff.next_hop();
    let at = handoff.at;
    let is_accepted = leg.trail[index..].iter().any(|hop| !hop.seen.outgoing && hop.at.link.mac == Some(used));
    let owner = owner(leg, &handoff);
    let planned = owner.and_then(|owner| host_access::planned_mac(leg, at, owner));
    let known = planned.or(owner.and_then(|at| at.link.mac));
    if known == Some(used) || (is_accepted && known.is_none()) {
        return None;
    }

    let answers = answers(leg, &handoff)?;
    let right = known.or(answers.iter().copied().find(|mac| *mac != used))?;
    let fail = |cause, summary: String| Step::failed(StepKind::Neighbor, cause, cx.place_of(at), summary);
    if answers.contains(&used) && (at.link.kind != "veth" || leg.capture.is_uplink(at)) {
        // A host answers for all of its addresses on each of its interfaces.
        if is_accepted {
            return None;
        }
        let step = fail(Cause::DuplicateAddress, format!("Both {right} and {used} answer for {next_hop}"));
        return Some(step.with_fix(format!("Find the device {used} and change its address")));
    }

    let entries = cx.entries(at.site, Action::Neighbors(next_hop)).unwrap_or_default();
    let is_permanent = entries.iter().any(|entry| entry.link == at.link.index && entry.permanent);
    let summary =
        format!("{} sends packets for {next_hop} to {used}, but that address is at {right}", cx.name(at.site));
    let step = fail(Cause::WrongNeighbor, summary);
    if answers.contains(&used) {
        let fix = "Run `trunkline check` on that host";
        return Some(step.note("The wrong address comes from ARP replies").defer_to_check(fix));
    }

    let note = if is_permanent { "The neighbor entry is permanent" } else { "The neighbor entry is out of date" };
    let link = &at.link.name;
    let command = match planned {
        // Nothing would resolve the address again.
        Some(mac) => format!("ip neigh replace {next_hop} lladdr {mac} dev {link} nud permanent"),
        None => format!("ip neigh del {next_hop} dev {link}"),
    };
    Some(step.note(note).with_fix(cx.run_at(at, &command)))
}

/// Reports that the neighbor to which the packet was last sent no longer answers.
pub(super) fn silent(leg: &Leg<'_>) -> Option<Step> {
    let (_, handoff) = handoffs(leg).next()?;
    let answers = answers(leg, &handoff)?;
    if !answers.is_empty() {
        return None;
    }
    Some(unanswered(leg, &handoff))
}

/// Examines why the next hop does not answer.
pub(super) fn unanswered(leg: &Leg<'_>, handoff: &Handoff<'_>) -> Step {
    let cx = leg.cx;
    let at = handoff.at;
    let next_hop = handoff.next_hop();

    let found = firewall::traced(leg, |traced, _| traced == Traced::Neighbor(next_hop))
        .or_else(|| own_host::isolated(leg, handoff))
        .or_else(|| follow(leg, handoff))
        .or_else(|| switch::filters_macs(leg, next_hop))
        .or_else(|| vlan::silent(leg, handoff))
        .or_else(|| subnet::differs_from_parent(leg, handoff));
    if let Some(step) = found {
        return step;
    }

    let protocol = if next_hop.is_ipv4() { "ARP" } else { "neighbor solicitations" };
    let (cause, subject) = match handoff.gateway {
        Some(_) => (Cause::GatewayUnreachable, format!("Gateway {next_hop}")),
        None => (Cause::NeighborUnreachable, next_hop.to_string()),
    };
    let requests = trail::of_class(leg.capture, Some(at.site), Class::Solicit(next_hop));
    let summary = format!("{subject} does not answer {protocol} on {}", cx.name_of(at));
    let step = Step::failed(StepKind::Neighbor, cause, cx.place_of(at), summary)
        .notes(requests.last().map(|hop| format!("The request for it was last seen {}", narrate::position(cx, *hop))));

    if let Some(target) = owner(leg, handoff)
        && target.site.host == at.site.host
    {
        return step
            .note(format!("The address belongs to {}", cx.name_of(target)))
            .with_fix(format!("Check the routes and ARP settings of {}", cx.name(target.site)));
    }

    let router = other_router(leg, handoff);
    if handoff.gateway.is_none() {
        if let Some(overlap) = forwarding::hidden_lan(leg, handoff) {
            return overlap.note(step.summary);
        }
        return step.with_fix("Check that the device is running, has this address and is on the same VLAN");
    }
    let Some((parent, router)) = router else {
        return step.with_fix("Check that the router is running and has this address");
    };

    let address = step::list(parent.link.addresses.iter().take(1));
    let fix =
        format!("If the router is {router}, correct the gateway in the network's settings or the container's routes");
    step.note(format!("The gateway on {} is {router} ({address})", cx.name_of(parent))).with_fix(fix)
}

/// Returns the parent interface and its default gateway, unless that is the next hop.
pub(super) fn other_router<'a>(leg: &Leg<'a>, handoff: &Handoff<'_>) -> Option<(Interface<'a>, IpAddr)> {
    let next_hop = handoff.next_hop();
    let parent = leg.capture.lower(handoff.at)?;
    match leg.cx.default_route(parent.site, next_hop.is_ipv6())? {
        Route::Via { link, gateway: Some(router), .. } if link == parent.link.index && router != next_hop => {
            Some((parent, router))
        }
        _ => None,
    }
}

/// Follows the request for the next hop's address, and the answer, as far as they were seen.
fn follow(leg: &Leg<'_>, handoff: &Handoff<'_>) -> Option<Step> {
    let cx = leg.cx;
    let next_hop = handoff.next_hop();
    let asked = trail::follow(leg.capture, Some(handoff.at.site), |seen| {
        seen.class == Class::Solicit(next_hop)
            && seen.macs.is_some_and(|(source, _)| Some(source) == handoff.at.link.mac)
    });
    let Some(&last) = asked.last() else { return firewall::counted(leg, handoff.at.site) };

    let target = owner(leg, handoff);
    if let Some(target) = target
        && leg.capture.hops_of(Class::Solicit(next_hop)).any(|hop| hop.at.is(target))
    {
        return follow_answer(leg, handoff, target, last);
    }

    let request = Leg { trail: &asked, ..*leg };
    let Space::Overlay(network) = &last.at.site.space else {
        if last.seen.tunnel.is_some()
            && let Some(step) = request.after(last)
        {
            return Some(step);
        }
        let is_dropped_here = last.seen.outgoing && !leg.capture.is_uplink(last.at);
        return if is_dropped_here { request.indirect_evidence() } else { None };
    };

    let is_local = target.is_some_and(|target| target.site.host == last.at.site.host);
    if is_local || !last.seen.outgoing {
        // The request was broadcast, so examine the bridge as if it had been addressed to the target.
        let arrival = asked.iter().rfind(|hop| !hop.seen.outgoing && hop.at.link.port.is_some())?;
        let mac = target?.link.mac?;
        return bridge::forward_to(&request, *arrival, mac).or_else(|| firewall::counted(leg, last.at.site));
    }

    let settings = &cx.inventory.network(network)?.settings;
    if !settings.driver.has_stored_peers() || settings.floating_ips.contains(&next_hop) {
        return request.after(last);
    }

    // The VXLAN device answers for the endpoints on other hosts from its own neighbor table.
    let entries = cx.entries(last.at.site, Action::Neighbors(next_hop))?;
    if entries.iter().any(|entry| entry.mac.is_some()) {
        return None;
    }

    if let Some(step) = hidden_machine(leg, handoff) {
        return Some(step);
    }

    let summary = format!("{} has no neighbor entry for {next_hop}", cx.name_of(last.at));
    let mut step = Step::failed(StepKind::Neighbor, Cause::NeighborUnreachable, cx.place_of(last.at), summary);
    if leg.to.endpoint().is_some() {
        let fix = "Run `trunkline check` on that host, which may not have learned of the container";
        return Some(step.defer_to_check(fix));
    }
    known::state_absence(cx, &format!("the address {next_hop}"), &mut step);
    Some(known::no_such_container(cx, step, "Check the address"))
}

/// Reports a destination in an overlay's subnet that no container has, but that the host reaches through a router.
fn hidden_machine(leg: &Leg<'_>, handoff: &Handoff<'_>) -> Option<Step> {
    let cx = leg.cx;
    let address = handoff.destination;
    let subnet = handoff.at.link.addresses.iter().find(|own| own.contains(&address))?.trunc();
    let route = Handoff::toward(cx, leg.capture, &Site::host(&handoff.at.site.host), address)?;
    let router = route.gateway?;
    if control::probe_from_host(leg)? != Outcome::Completed {
        return None;
    }

    let place = cx.place_of(handoff.at);
    let network = place.network.clone()?;
    let summary = format!("The subnet {subnet} of overlay {network} hides the machine at {address}");
    let step = Step::failed(StepKind::Route, Cause::WrongRoute, place, summary)
        .note(format!("No container has this address, but {} reaches it through {router}", cx.name(route.at.site)));
    Some(step.with_fix(format!("Recreate {network} with a subnet that your other networks do not use")))
}

/// Examines why no answer came back, although `target` received the `request` for its address.
fn follow_answer(leg: &Leg<'_>, handoff: &Handoff<'_>, target: Interface<'_>, request: Hop<'_>) -> Option<Step> {
    let next_hop = handoff.next_hop();
    let answer = trail::follow(leg.capture, Some(target.site), |seen| {
        seen.class == Class::Advert(next_hop) && seen.macs.is_some_and(|(_, to)| Some(to) == handoff.at.link.mac)
    });
    let Some(&hop) = answer.last() else {
        return ignores_requests(leg, target, next_hop)
            .or_else(|| routing::reverse_path(leg, target, request.seen.source.ip()))
            .or_else(|| firewall::counted(leg, target.site));
    };

    let back = Leg { from: leg.to, to: leg.from, origin: Some(target.site), trail: &answer, ..*leg };
    if hop.seen.tunnel.is_some()
        && let Some(step) = back.after(hop)
    {
        return Some(step);
    }
    back.indirect_evidence()
}

/// Reports a setting that keeps `target` from answering for `address`.
fn ignores_requests(leg: &Leg<'_>, target: Interface<'_>, address: IpAddr) -> Option<Step> {
    let cx = leg.cx;
    let name = &target.link.name;
    let (note, command) = if target.link.no_arp {
        ("ARP is turned off on the interface".to_owned(), format!("ip link set {name} arp on"))
    } else if target.link.arp_ignore >= 2 && address.is_ipv4() {
        let command = format!("sysctl -w net/ipv4/conf/all/arp_ignore=0 net/ipv4/conf/{name}/arp_ignore=0");
        (format!("arp_ignore is {}", target.link.arp_ignore), command)
    } else {
        return None;
    };

    let summary = format!("{} receives the requests for {address}, but does not answer", cx.name_of(target));
    let step = Step::failed(StepKind::Neighbor, Cause::NeighborUnreachable, cx.place_of(target), summary);
    Some(step.note(note).with_fix(cx.run_at(target, &command)))
}
