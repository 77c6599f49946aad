//! Routes and routing rules that lead the host's packets past its host-access interface, as a VPN's can.

use std::net::IpAddr;

use ipnet::IpNet;
use model::MacAddr;
use model::view::EndpointView;

use crate::capture::{Handoff, Leg, narrate};
use crate::context::Interface;
use crate::observer::{Flow, Route, Space};
use crate::report::{Cause, Step, StepKind};

/// Reports a host whose route to a container does not use host access.
pub(crate) fn bypassed(leg: &Leg<'_>) -> Option<Step> {
    let site = leg.origin.filter(|site| site.space == Space::Host)?;
    let destination = leg.flow.destination.ip();
    let endpoint = leg.to.endpoints.iter().find(|endpoint| endpoint.ips().any(|own| own == destination))?;
    if endpoint.host != site.host && !leg.cx.inventory.is_overlay(&endpoint.network_id) {
        return None;
    }

    let link = plan::host_access_name(&endpoint.network_id);
    let access = leg.capture.interfaces_in(site).find(|at| at.link.name == link && at.link.up)?;

    // A socket looks its route up again once it has a source address, which a rule can select.
    let mut flow = leg.flow;
    if let Some(Route::Via { source, .. }) = leg.cx.route(site, flow, None) {
        flow.source = flow.source.or(source);
    }
    check_route(leg, access, endpoint, flow, false)
}

/// Reports a routing rule that takes the host's replies to a container elsewhere. Reverse path filtering then also
/// discards the requests.
pub(crate) fn return_path_bypassed(leg: &Leg<'_>) -> Option<Step> {
    let hop = leg.trail.last().filter(|hop| !hop.seen.outgoing && hop.at.site.space == Space::Host)?;
    let container = hop.seen.source;
    let endpoint = leg.from.endpoints.iter().find(|endpoint| endpoint.ips().any(|own| own == container.ip()))?;
    let link = plan::host_access_name(&endpoint.network_id);
    let access = leg.capture.interfaces_in(hop.at.site).find(|at| at.link.name == link && at.link.up)?;

    let host = hop.seen.destination;
    if endpoint.host != access.site.host || !leg.capture.interfaces_in(access.site).any(|at| at.has(host.ip())) {
        return None;
    }
    let reply = Flow { source: Some(host.ip()), mark: host.port(), destination: container, ..leg.flow };
    check_route(leg, access, endpoint, reply, true)
}

/// Returns the MAC address in the permanent neighbor entry that host access plans on `at` for an address of `owner`.
///
/// A container reaches all of its host's addresses through the host-access interface, and not through their own.
pub(super) fn planned_mac(leg: &Leg<'_>, at: Interface<'_>, owner: Interface<'_>) -> Option<MacAddr> {
    let is_from_host = at.site.space == Space::Host;
    let (host, container) = if is_from_host { (at, owner) } else { (owner, at) };
    if host.site.space != Space::Host || host.site.host != container.site.host {
        return None;
    }

    let mut endpoints = leg.from.endpoints.iter().chain(&leg.to.endpoints);
    let endpoint = endpoints.find(|endpoint| endpoint.ips().any(|own| container.has(own)))?;
    let link = plan::host_access_name(&endpoint.network_id);
    let access = leg.capture.interfaces_in(host.site).find(|at| at.link.name == link && at.link.kind == "macvlan")?;
    if is_from_host { container.link.mac.filter(|_| at.is(access)) } else { access.link.mac }
}

/// Asks the kernel how the host routes `flow` to `endpoint`. Ignores the main table if `only_rules` is set.
fn check_route(
    leg: &Leg<'_>,
    access: Interface<'_>,
    endpoint: &EndpointView,
    flow: Flow,
    only_rules: bool,
) -> Option<Step> {
    let cx = leg.cx;
    let site = access.site;
    let destination = flow.destination.ip();
    let link = &access.link.name;
    let is_overlay = cx.inventory.is_overlay(&endpoint.network_id);

    if let Route::Rejected(kind) = cx.route(site, flow, None)? {
        let rule = cx.rule(site, flow, None).filter(|_| !is_overlay)?;
        let summary = format!("Routing rule {rule} of {} rejects packets for {destination} ({kind})", cx.name(site));
        let step = Step::failed(StepKind::Route, Cause::WrongRoute, cx.place_of(access), summary);
        return Some(step.with_fix(cx.run_at(access, &exception(endpoint, destination)?)));
    }

    let taken = Handoff::predict(cx, leg.capture, site, flow, None)?;
    // The parent's own route applies if host access does not cover the address, which has another diagnosis.
    let is_on_parent = leg.capture.lower(access).is_some_and(|parent| parent.is(taken.at));
    if taken.at.is(access) || (taken.table.is_none() && (is_on_parent || only_rules)) {
        return None;
    }

    let mut summary = format!(
        "{} routes {destination} through {} instead of its host-access interface {link}",
        cx.name(site),
        taken.at.link.name
    );
    let mut command = format!("ip route replace {destination} dev {link}");
    if let Some(table) = taken.table {
        let rule =
            cx.rule(site, flow, Some(table)).map_or("a routing rule".into(), |rule| format!("routing rule {rule}"));
        summary = format!("{summary}, because {rule} selects table {table}");
        command = exception(endpoint, destination)?;
    }

    let step = Step::failed(StepKind::Route, Cause::WrongRoute, cx.place_of(taken.at), summary)
        .note(format!("The route is {}", narrate::route_text(&taken)))
        .with_fix(cx.run_at(access, &command));
    Some(step)
}

/// Returns the command that puts the host's own routes to a network ahead of all other rules. It covers the whole
/// subnet, because the same rule diverts the packets for its other containers and devices. A rule without a priority
/// goes first (`fib_default_rule_pref` in net/core/fib_rules.c).
fn exception(endpoint: &EndpointView, address: IpAddr) -> Option<String> {
    let assigned = endpoint.addresses.iter().find(|own| own.addr() == address);
    let subnet = assigned.copied().or(IpNet::new(address, plan::ADVERTISED_PREFIX_LEN).ok())?.trunc();
    let family = if address.is_ipv6() { " -6" } else { "" };
    Some(format!("ip{family} rule add to {subnet} lookup main"))
}
