//! Addresses outside the LAN's subnet, for which a healthy gateway, bridge or host would otherwise get the blame.

use ipnet::IpNet;
use model::Family;

use crate::capture::{Handoff, Leg};
use crate::observer::Space;
use crate::report::{Cause, Direction, Step, StepKind, step};

/// Reports a container on a LAN that sends a request to its router, although the address exists only on a host.
pub(super) fn sent_to_router(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let destination = leg.flow.destination.ip();
    let receiver = leg.to.site.as_ref()?;
    let taken = Handoff::predict(cx, leg.capture, leg.origin?, leg.flow, None)?;
    let router = taken.gateway?;
    let parent = leg.capture.lower(leg.capture.guard_uplink(taken.at).unwrap_or(taken.at))?;
    let owner = leg.capture.interfaces_in(receiver).find(|at| at.has(destination))?;

    let is_on_lan = crate::lookup::lan::endpoint_at(cx, leg.from, taken.at.link.addresses.first()?.addr()).is_some();
    let is_assigned = leg.to.endpoints.iter().any(|endpoint| endpoint.ips().any(|own| own == destination));
    let is_through_host = leg.capture.interfaces_in(parent.site).any(|at| at.has(router));
    let has_returned = leg.trail.iter().any(|hop| !hop.seen.outgoing);
    let is_own_host = receiver.host == parent.site.host && leg.direction == Direction::Request;
    if !is_on_lan || !is_own_host || is_assigned || is_through_host || has_returned || owner.is(parent) {
        return None;
    }

    let from = &leg.from.name;
    let summary = format!("{destination} is not in the LAN's subnet, so {from} sends the request to router {router}");
    let step = Step::failed(StepKind::Route, Cause::OutsideLan, cx.place_of(taken.at), summary)
        .note(format!("The address belongs to {}, and the router does not lead there", cx.name_of(owner)));
    if receiver.space != Space::Host {
        return Some(step.with_fix(format!("Connect {from} and {} to one network, and use the name", leg.to.name)));
    }

    let network = cx.inventory.network(&cx.place_of(taken.at).network_id?)?;
    let own = parent.link.addresses.iter().map(IpNet::addr).find(|own| Family::of(*own) == Family::of(destination));
    let Some(own) = own else { return Some(step.with_fix(format!("Allow {from} to reach the host in the router"))) };
    let fix = format!("Connect to {own}, the host's address on the LAN");
    if network.settings.host_access {
        return Some(step.with_fix(fix));
    }
    Some(step.with_fix(format!("{fix}, with host access. {}", cx.set_option(&network.name, "host_access", "true"))))
}

/// Reports a silent next hop of a container that has another subnet than its parent interface.
pub(super) fn differs_from_parent(leg: &Leg<'_>, handoff: &Handoff<'_>) -> Option<Step> {
    let cx = leg.cx;
    let next_hop = handoff.next_hop();
    let is_router = handoff.gateway.is_some() || leg.direction == Direction::Reply;
    let parent = leg.capture.lower(handoff.at)?;
    let subnets: Vec<IpNet> = parent.link.addresses.iter().map(IpNet::trunc).filter(|it| it.addr().is_ipv4()).collect();
    let own = handoff.at.link.addresses.iter().map(IpNet::addr).find(|own| own.is_ipv4())?;
    let is_inside = subnets.is_empty() || subnets.iter().any(|subnet| subnet.contains(&own));
    if !is_router || !next_hop.is_ipv4() || !handoff.at.shares_parent() || is_inside {
        return None;
    }

    let place = cx.place_of(handoff.at);
    let network = cx.inventory.network(place.network_id.as_ref()?)?;
    let name = cx.name(handoff.at.site);
    let lan = step::list(subnets);
    let is_leased =
        crate::lookup::lan::endpoints(cx).any(|it| it.lease.is_some() && it.ips().any(|address| address == own));
    let fix = if is_leased {
        "Its lease is from the previous router. Wait a minute for a new one, and then run `trunkline check`".into()
    } else if network.settings.dhcp {
        format!("Remove or correct any static address of {name}, and recreate it")
    } else {
        format!("Recreate network {} with the subnet {lan}, or with the right parent interface", network.name)
    };
    let summary = format!("The address {own} of {name} is not in the LAN's subnet {lan}");
    let step = Step::failed(StepKind::Address, Cause::OutsideLan, place, summary);
    Some(step.note(format!("{next_hop} does not answer ARP")).with_fix(fix))
}
