//! Routes, forwarding and reverse path filtering.

use std::net::{IpAddr, SocketAddr};

use model::view::{EndpointView, NetworkView};

use super::{asymmetry, firewall, forwarding, interface, neighbor, published, socket};
use crate::capture::{Handoff, Hop, Leg, narrate, trail};
use crate::context::Interface;
use crate::inventory::Site;
use crate::lookup::lan;
use crate::observer::{Action, Class, Flow, Route, Space, Traced};
use crate::report::{Cause, Direction, Step, StepKind};

/// Reports a route that leads elsewhere although the destination is on one of the sender's own subnets.
pub(super) fn detour(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let site = leg.origin?;
    let destination = leg.flow.destination.ip();

    let mut subnets = leg.from.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
    let own = subnets.find(|own| own.contains(&destination) && own.addr() != destination)?;
    let expected = leg.capture.interfaces_in(site).find(|at| at.has(own.addr()))?;
    let taken = Handoff::predict(cx, leg.capture, site, leg.flow, None)?;
    off_subnet(leg, expected, &taken)
}

/// Reports a route that does not lead straight to `expected`, although that interface has the destination's subnet.
pub(super) fn off_subnet(leg: &Leg<'_>, expected: Interface<'_>, taken: &Handoff<'_>) -> Option<Step> {
    let cx = leg.cx;
    let destination = taken.destination;
    let link = &expected.link.name;
    let subnet = expected.link.addresses.iter().find(|own| own.contains(&destination))?.trunc();
    if taken.at.is(expected) && taken.gateway.is_none() {
        return None;
    }

    let summary = format!("{} routes {destination} away from its subnet {subnet} on {link}", cx.name(expected.site));
    let route = match taken.table {
        // The table hides the bridge's other containers too.
        Some(table) if expected.link.kind == "bridge" => format!("{subnet} dev {link} table {table}"),
        Some(table) => format!("{destination} dev {link} table {table}"),
        None => format!("{destination} dev {link}"),
    };
    Some(
        Step::failed(StepKind::Route, Cause::WrongRoute, cx.place_of(taken.at), summary)
            .note(format!("The route is {}", narrate::route_text(taken)))
            .with_fix(cx.run_at(expected, &format!("ip route replace {route}"))),
    )
}

/// Reports a reply from a published port that goes straight to the LAN, so that the host cannot translate it back.
pub(super) fn bypasses_nat(leg: &Leg<'_>) -> Option<Step> {
    if leg.direction != Direction::Reply {
        return None;
    }

    let cx = leg.cx;
    let site = leg.origin?;
    let request = leg.capture.hops_of(Class::Request).find(|hop| hop.at.site == site && !hop.seen.outgoing)?;
    let taken = Handoff::predict(cx, leg.capture, site, leg.flow, None)?;

    let name = &leg.from.name;
    let target = request.seen.destination;
    let published = leg.capture.flow.destination;
    let own = taken.at.link.addresses.iter().find(|own| own.addr().is_ipv4() == target.is_ipv4())?.addr();
    if target.ip() == published.ip() || !taken.at.shares_parent() || taken.at.is(request.at) {
        return None;
    }

    let summary = format!("{name} replies through {}, which bypasses the NAT of {published}", taken.at.link.name);
    let direct = SocketAddr::new(own, target.port());
    let route = narrate::route_text(&taken);
    let fix = format!("Connect to {direct}, the address of {name} on the LAN, instead of the published port");
    let step = Step::failed(StepKind::Route, Cause::WrongRoute, cx.place_of(taken.at), summary)
        .note(format!("The request arrived on {}, but the route back is {route}", request.at.link.name));
    Some(step.with_fix(lan::advise(cx, leg.to, direct, fix)))
}

/// Reports a destination on an overlay that the sender is not connected to.
pub(super) fn separate_networks(leg: &Leg<'_>) -> Option<Step> {
    if leg.direction != Direction::Request {
        return None;
    }

    let endpoint = leg.to.endpoint()?;
    let site = leg.origin?;
    let from = &leg.from.name;
    let to = &leg.to.name;
    let network = &endpoint.network;

    let is_own_host = site.space == Space::Host && site.host == endpoint.host && endpoint.egress.is_some();
    let is_addressed = is_assigned(endpoint, leg.flow.destination.ip());
    let enters = leg.trail.iter().any(|hop| hop.at.site.space == Space::Overlay(endpoint.network_id.clone()));
    let inventory = leg.cx.inventory;
    let id = &endpoint.network_id;
    let is_separate = inventory.is_overlay(id) && !leg.from.is_on(id) && !inventory.has_host_access(leg.from, id);
    if !is_separate || !is_addressed || is_own_host || enters {
        return None;
    }

    let summary = format!("{from} is not connected to overlay {network}, which {to} is on");
    let step = Step::failed(StepKind::Route, Cause::Isolated, leg.cx.place(site), summary);
    let publish = format!("publish the port of {to} and use its host's address");
    let fix = if site.space != Space::Host {
        format!("Connect both to one network, or {publish}")
    } else if inventory.network(id).is_some_and(|view| view.settings.host_access) {
        let fix = format!("Run `trunkline check` on {from}, and see its auto_host_access setting");
        return Some(step.defer_to_check(fix));
    } else {
        format!("Either {publish}, or enable host access. {}", leg.cx.set_option(network, "host_access", "true"))
    };
    Some(step.with_fix(fix))
}

fn is_assigned(endpoint: &EndpointView, address: IpAddr) -> bool {
    endpoint.addresses.iter().any(|own| own.addr() == address)
}

/// Returns the first of the sender's networks whose `via` address no container has, and that address.
fn unassigned_gateway<'a>(leg: &Leg<'a>) -> Option<(&'a NetworkView, IpAddr)> {
    let inventory = leg.cx.inventory;
    for endpoint in &leg.from.endpoints {
        let Some(network) = inventory.network(&endpoint.network_id) else { continue };
        // An overlay with `remote` or `group` does not know the containers on other hosts.
        if network.settings.driver.is_overlay() && !network.settings.driver.has_stored_peers() {
            continue;
        }

        for &via in &network.settings.via {
            let has_owner =
                inventory.endpoints().any(|other| other.network_id == network.id && is_assigned(other, via));
            if via.is_ipv6() == leg.flow.destination.is_ipv6() && !has_owner {
                return Some((network, via));
            }
        }
    }
    None
}

/// Reports a route through a network's `via` address, if no container has that address.
pub(super) fn missing_gateway(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let (network, via) = unassigned_gateway(leg)?;
    let origin = leg.origin?;

    let taken = Handoff::predict(cx, leg.capture, origin, leg.flow, None)?;
    if taken.gateway != Some(via) {
        return None;
    }

    let summary = format!("No container has {via}, the gateway of network {}", network.name);
    let step = Step::failed(StepKind::Neighbor, Cause::GatewayUnreachable, cx.place_of(taken.at), summary);
    Some(step.with_fix("Start the gateway container with this address"))
}

/// Reports a NAT rule that sends a request for a container's own address somewhere else.
pub(super) fn redirected(leg: &Leg<'_>) -> Option<Step> {
    let wanted = leg.flow.destination.ip();
    let endpoint = leg.to.endpoint()?;
    let hop = leg.trail.iter().find(|hop| hop.seen.destination.ip() != wanted)?;
    if !hop.seen.outgoing || !is_assigned(endpoint, wanted) || leg.direction != Direction::Request {
        return None;
    }

    let name = leg.cx.name(hop.at.site);
    let actual = hop.seen.destination.ip();
    let summary = format!("A NAT rule in {name} redirects the request for {wanted} to {actual}");
    let fix = format!("{}, and delete the rule", leg.cx.run_at(hop.at, "nft list ruleset | grep -i dnat"));
    Some(Step::failed(StepKind::Nat, Cause::WrongRoute, leg.cx.place(hop.at.site), summary).with_fix(fix))
}

/// Examines why `site` did not send a packet. `input` is the interface on which a forwarded packet arrived.
pub(super) fn send(leg: &Leg<'_>, site: &Site, flow: Flow, input: Option<u32>) -> Option<Step> {
    let cx = leg.cx;
    let destination = flow.destination.ip();
    match cx.route(site, flow, input)? {
        Route::Local => {
            let loopback = leg.capture.interfaces_in(site).find(|at| at.link.kind == "loopback")?;
            interface::chain(leg, loopback)
        }
        Route::Via { .. } => {
            let handoff = Handoff::predict(cx, leg.capture, site, flow, input)?;
            let entries = cx.entries(site, Action::Neighbors(handoff.next_hop()))?;
            let is_unresolved = match entries.iter().find(|entry| entry.link == handoff.at.link.index) {
                Some(entry) => entry.mac.is_none(),
                // The kernel may already have removed a failed entry.
                None => leg.capture.hops_of(Class::Solicit(handoff.next_hop())).any(|hop| hop.at.is(handoff.at)),
            };

            let found = forwarding::covered_by(leg, &handoff).or_else(|| interface::chain(leg, handoff.at));
            if found.is_none() && is_unresolved {
                return Some(neighbor::unanswered(leg, &handoff));
            }
            // The neighbor's own request can have filled the entry since the probe.
            found.or_else(|| firewall::traced(leg, |traced, _| traced == Traced::Neighbor(handoff.next_hop())))
        }
        route => Some(no_route(leg, site, destination, &route)),
    }
}

pub(super) fn no_route(leg: &Leg<'_>, site: &Site, destination: IpAddr, route: &Route) -> Step {
    let cx = leg.cx;
    let name = leg.cx.name(site);
    let path = leg.capture.states.get(site).map_or("", |state| &state.path);
    let fail = |summary: String| Step::failed(StepKind::Route, Cause::NoRoute, cx.place(site), summary);
    let ip = if destination.is_ipv4() { "ip" } else { "ip -6" };

    if let Route::Rejected(kind) = route {
        let show = cx.run_in(site, path, &format!("{ip} rule && {ip} route show table all"));
        return fail(format!("{name} has a route or rule of type {kind} for {destination}"))
            .with_fix(format!("Find the entry and delete it. {show}"));
    }

    let step = fail(format!("{name} has no route to {destination}"));
    let endpoints = if leg.from.site.as_ref() == Some(site) { &leg.from.endpoints[..] } else { &[] };
    let mut networks = endpoints.iter().filter_map(|endpoint| cx.inventory.network(&endpoint.network_id));
    if let Some(network) = networks.find(|network| network.internal) {
        return step
            .note(format!("Network {} is internal, so it has no default route", network.name))
            .with_fix(format!("Connect {name} to a network that is not internal"));
    }

    let planned = endpoints
        .iter()
        .flat_map(|endpoint| endpoint.routes.iter().chain(endpoint.egress.iter().flat_map(|egress| &egress.routes)));
    for route in planned {
        if route.destination.contains(&destination)
            && let Some(gateway) = route.gateway
        {
            let command = format!("ip route add {} via {gateway}", route.destination);
            return step.with_fix(cx.run_in(site, path, &command));
        }
    }
    step.with_fix(format!("Give {name} an address and a route for {destination}"))
}

/// Examines why a namespace neither forwarded nor answered a packet that it received.
pub(super) fn receive(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    let cx = leg.cx;
    let at = hop.at;
    let destination = translated(leg, hop);
    let mac = hop.seen.macs.map(|(_, to)| to);

    let mut children = leg
        .capture
        .interfaces()
        .filter(|child| child.shares_parent() && leg.capture.lower(*child).is_some_and(|lower| lower.is(at)));
    if let Some(child) = children.find(|child| child.has(destination.ip())) {
        return to_child(leg, child);
    }

    if mac.is_some_and(|mac| !mac.is_multicast() && !at.accepts(mac)) {
        // The frame was only passing by.
        return None;
    }

    if let Some(step) = reverse_path(leg, at, hop.seen.source.ip()) {
        return Some(step);
    }
    let route = cx.route_to(at.site, destination.ip())?;
    if route == Route::Local {
        return socket::deliver(leg, hop);
    }

    if destination != hop.seen.destination && socket::is_refused(leg, at.site) {
        let summary =
            format!("{} does not forward port {} to {destination}", cx.name(at.site), hop.seen.destination.port());
        let step = Step::failed(StepKind::Nat, Cause::NatMissing, cx.place(at.site), summary);
        return super::firewall::counted(leg, at.site)
            .or(Some(step.defer_to_check("Run `trunkline check` on that host")));
    }

    if !at.link.forwarding[usize::from(destination.is_ipv6())] {
        let key = match destination {
            SocketAddr::V4(_) => format!("net/ipv4/conf/{}/forwarding", at.link.name),
            SocketAddr::V6(_) => "net/ipv6/conf/all/forwarding".into(),
        };
        let summary = format!("IP forwarding is disabled on {}", cx.name_of(at));
        let step = Step::failed(StepKind::Route, Cause::ForwardingDisabled, cx.place_of(at), summary);
        // The reply arrives on another interface, which must forward too. Linux copies the global setting to the
        // interfaces only when it changes, so this one's is needed as well.
        let global = if destination.is_ipv4() { "net.ipv4.ip_forward=1 " } else { "" };
        let command = format!("sysctl -w {global}{key}=1");
        return Some(step.note(format!("{key} is 0")).with_fix(cx.run_at(at, &command)));
    }

    let flow = Flow { destination, ..trail::flow_of(leg.capture, hop.seen, hop.seen) };
    if let Route::Via { link, .. } = route
        && leg.direction == Direction::Request
        && let Some(step) = published::reply_route(leg, at, flow, link)
    {
        return Some(step);
    }
    send(leg, at.site, flow, Some(at.link.index))
}

/// Examines why a parent interface did not pass a frame to the macvlan or ipvlan interface `child`.
fn to_child(leg: &Leg<'_>, child: Interface<'_>) -> Option<Step> {
    if let Some(step) = interface::chain(leg, child) {
        return Some(step);
    }
    if child.link.isolation.as_deref() != Some("source") {
        return interface::xdp(leg, child);
    }

    let summary = format!("{} is in source mode, and does not list the sender", leg.cx.name_of(child));
    let step = Step::failed(StepKind::Interface, Cause::Isolated, leg.cx.place_of(child), summary)
        .with_fix("Add the sender's MAC address to the interface's list, or use a network in bridge mode");
    Some(step)
}

/// Returns the destination that a received packet has after NAT.
pub(super) fn translated(leg: &Leg<'_>, hop: Hop<'_>) -> SocketAddr {
    let expected = expected_translation(leg, hop);
    let traced = forwarding::translation(leg, hop.at.state).map(|(_, to)| to);
    traced.or(expected).unwrap_or(hop.seen.destination)
}

/// Returns the destination that a published port or egress NAT should give a packet on a host.
fn expected_translation(leg: &Leg<'_>, hop: Hop<'_>) -> Option<SocketAddr> {
    let site = hop.at.site;
    let destination = hop.seen.destination;
    if site.space != Space::Host {
        return None;
    }

    match leg.direction {
        Direction::Request if leg.cx.route_to(site, destination.ip()) != Some(Route::Local) => None,
        Direction::Request => {
            if let Some((_, to)) = leg.cx.inventory.published(&site.host, leg.flow.protocol, destination) {
                return Some(to);
            }
            // A port can be published on one address only, such as 127.0.0.1.
            let is_bound = |own: &SocketAddr| own.ip().is_unspecified() || own.ip() == destination.ip();
            if !hop.at.state.listeners.iter().any(|own| own.port() == destination.port() && is_bound(own)) {
                return None;
            }
            let proxies = &hop.at.state.proxies;
            let (_, to) = proxies
                .iter()
                .find(|(port, to)| *port == destination.port() && to.is_ipv4() == destination.is_ipv4())?;
            Some(*to)
        }
        Direction::Reply => {
            let mut requests = leg.capture.hops_of(Class::Request);
            requests.find(|request| request.at.site == site).map(|request| request.seen.source)
        }
    }
}

/// Reports that `rp_filter` discards packets from `source` on an interface (RFC 3704).
pub(super) fn reverse_path(leg: &Leg<'_>, at: Interface<'_>, source: IpAddr) -> Option<Step> {
    if at.link.rp_filter == 0 || source.is_ipv6() {
        return None;
    }

    let cx = leg.cx;
    let other = match cx.route_to(at.site, source)? {
        Route::Via { link, .. } if at.link.rp_filter == 1 && link != at.link.index => {
            leg.capture.interface(at.site, link)?
        }
        Route::Via { .. } | Route::Local => return None,
        route => {
            return Some(no_route(leg, at.site, source, &route).note("Reverse path filtering discards its packets"));
        }
    };

    let summary = format!("Reverse path filtering on {} discards packets from {source}", cx.name_of(at));
    let loosen = cx.run_at(at, &format!("sysctl -w net/ipv4/conf/{}/rp_filter=2", at.link.name));
    // The route is the mistake, and it would also lose the replies.
    let reroute =
        Handoff::toward(cx, leg.capture, at.site, source).and_then(|taken| asymmetry::reroute(leg, at, &taken));
    Some(
        Step::failed(StepKind::Route, Cause::ReversePathFilter, cx.place_of(at), summary)
            .note(format!("rp_filter is 1 (strict), and the route back to {source} uses {}", other.link.name))
            .with_fix(reroute.unwrap_or(format!("{loosen}, or correct the route"))),
    )
}
