//! The ways in which an exposed address can fail a client that is able to open the old URL.

use plan::exposed::{HOST_LINK, MARK};
use plan::nft::exposed::{IMPOSTOR_COMMENT, ISOLATED_COMMENT};

use super::routing;
use crate::capture::{Handoff, Hop, Leg, narrate};
use crate::inventory::{PathEnd, Site};
use crate::lookup::lan;
use crate::observer::{Route, Traced};
use crate::report::{Cause, Direction, Step, StepKind};

/// Reports that one of the rules for exposed addresses has dropped the request.
pub(super) fn refused(leg: &Leg<'_>) -> Option<Step> {
    if leg.direction != Direction::Request {
        return None;
    }

    let hop = *leg.trail.last()?;
    let mut blocks = hop.at.state.blocks.iter();
    let block = blocks.find(|block| block.is_ours && matches!(block.packet, Some((Traced::Probe(_), _))))?;
    if block.rule.contains(IMPOSTOR_COMMENT) {
        routed_elsewhere(leg, hop)
    } else if block.rule.contains(ISOLATED_COMMENT) {
        isolated(leg, hop)
    } else {
        None
    }
}

/// Reports a `reply` that leaves the host without passing the exposed address `entry`, which must translate it back.
pub(crate) fn bypassed(reply: &Leg<'_>, entry: &PathEnd<'_>) -> Option<Step> {
    let cx = reply.cx;
    let site = entry.site.as_ref().filter(|site| reply.capture.states.contains_key(site))?;
    let host = Site::host(&site.host);
    let hop =
        reply.trail.iter().find(|hop| *hop.at.site == host && hop.seen.outgoing && reply.capture.is_uplink(hop.at))?;
    if hop.seen.source.ip() == reply.capture.flow.destination.ip() {
        return None;
    }

    let summary = format!("{} routes the reply through {} instead of {HOST_LINK}", cx.name(&host), hop.at.link.name);
    let fix = format!(
        "Wait a minute for the daemon to restore its routing. If that does not help, delete the routing rule that \
         precedes those for the mark {MARK:#x}, or the firewall rule that overwrites it. {}",
        cx.run_in(&host, "", "ip rule show")
    );
    let step = Step::failed(StepKind::Route, Cause::WrongRoute, cx.place_of(hop.at), summary)
        .note(format!("The client ignores it, because it comes from {}", hop.seen.source));
    Some(step.with_fix(fix))
}

/// Describes the host's route to a client whose request has arrived on the parent at `hop`.
fn routed_elsewhere(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    let cx = leg.cx;
    let site = hop.at.site;
    let client = hop.seen.source.ip();
    let route = cx.route_to(site, client)?;
    if matches!(route, Route::Missing | Route::Rejected(_)) {
        return Some(routing::no_route(leg, site, client, &route));
    }

    let taken = Handoff::toward(cx, leg.capture, site, client)?;
    let host = cx.name(site);
    let parent = &hop.at.link.name;
    let old = hop.seen.destination;
    if taken.at.is(hop.at) {
        let summary = format!("A routing rule of {host} keeps the packets from {} to {client} off {parent}", old.ip());
        let fix = format!("Find the rule and correct it. {}", cx.run_in(site, "", "ip rule show"));
        return Some(Step::failed(StepKind::Route, Cause::WrongRoute, cx.place(site), summary).with_fix(fix));
    }

    let other = &taken.at.link.name;
    let fix = match hop.at.link.addresses.iter().find(|own| own.contains(&client)) {
        // The client may only be a sample of the devices on the LAN. A rule for its address alone would not help the
        // others, so suggest one for the whole subnet.
        Some(own) if taken.table.is_some() => {
            cx.run_in(site, "", &format!("ip rule add to {} lookup main", own.trunc()))
        }
        Some(_) => {
            let show = cx.run_in(site, "", &format!("ip route show to match {client}"));
            format!("Find the route through {other} and delete it. {show}")
        }
        None => format!("On that device, use the old URL at {old}, or the address that {host} has on {other}"),
    };
    let summary = format!("{host} routes {client} through {other}, but its request arrives on {parent}");
    let step = Step::failed(StepKind::Route, Cause::AsymmetricRoute, cx.place_of(taken.at), summary)
        .note(format!("The route back is {}", narrate::route_text(&taken)))
        .note("An exposed address refuses such a client, because any device on the LAN could pose as it");
    Some(step.with_fix(fix))
}

/// Describes a container on the same parent whose request has arrived at the exposed address at `hop`.
fn isolated(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    let cx = leg.cx;
    let exposed = lan::endpoints(cx).find(|it| it.ips().any(|own| own == hop.seen.destination.ip()))?;
    let network = &exposed.network;
    let name = &leg.from.name;
    let fix = if leg.from.is_on(&exposed.network_id) {
        cx.set_option(network, "host_access", "true")
    } else {
        format!("Move {name} to network {network}, or use the old URL, which needs host access on its own network")
    };

    let summary = format!("An exposed address leads to the host, and {name} has no host access on network {network}");
    Some(Step::failed(StepKind::Firewall, Cause::Isolated, cx.place(hop.at.site), summary).with_fix(fix))
}
