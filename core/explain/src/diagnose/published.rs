//! Diagnoses the path from a port that Docker or Podman publishes to its container. The container's namespace is not
//! watched until a probe reaches it.

use std::net::SocketAddr;

use model::{PortProtocol, Runtime};

use super::{forwarding, interface, routing};
use crate::capture::{Handoff, Leg, narrate, trail};
use crate::context::Interface;
use crate::inventory::{Found, Site};
use crate::lookup::{containers, lan};
use crate::observer::{Flow, NetworkMode, Route, Selector, Space};
use crate::{Cause, Direction, Protocol, Status, Step, StepKind, Url};

/// The command that restores the firewall rules of root's Podman containers.
pub(crate) const PODMAN_RELOAD: &str = "podman network reload --all";

/// Reports a request for a port that Podman publishes, if its `steps` show that the host itself has answered it.
///
/// Unlike Docker, Podman has no proxy. It only reserves the port, with a socket that refuses or ignores its clients.
pub(crate) fn untranslated(leg: &Leg<'_>, steps: &[Step]) -> Option<Step> {
    let cx = leg.cx;
    let arrival = leg.trail.last().filter(|hop| !hop.seen.outgoing && hop.at.site.space == Space::Host)?;
    let site = arrival.at.site;
    let asked = arrival.seen.destination;
    let has_reached_sockets = match steps.iter().find(|step| step.status == Status::Failed) {
        Some(step) => matches!(step.cause, Some(Cause::NotListening | Cause::ListenQueueFull)),
        None => steps.iter().any(|step| step.kind == StepKind::Socket && step.status == Status::Ok),
    };
    // Most of Podman's bridges have no IPv6, and therefore no rules for it.
    if !has_reached_sockets || leg.flow.protocol != Protocol::Tcp || !asked.is_ipv4() {
        return None;
    }
    if forwarding::translation(leg, arrival.at.state).is_some() {
        return None;
    }

    let candidates = containers::on_host(cx, &site.host, Selector::Port(PortProtocol::Tcp, asked.port()));
    let Some(found) = candidates.iter().find(|found| is_behind_podman_rule(leg, found, asked)) else {
        return if arrival.at.state.reserved_ports.contains(&asked.port()) {
            only_reserved(leg, site, asked)
        } else {
            None
        };
    };
    let summary = format!("The rule that forwards port {} to {} is missing", asked.port(), found.container.name);
    let step = Step::failed(StepKind::Nat, Cause::NatMissing, cx.place(site), summary)
        .note("Podman does not restore its rules after a firewall reload, and has none for an internal network");
    Some(step.with_fix(cx.run_in(site, "", PODMAN_RELOAD)))
}

/// Reports the socket `asked` of a `host`, which Podman has reserved for a container that has that port on the LAN.
fn only_reserved(leg: &Leg<'_>, host: &Site, asked: SocketAddr) -> Option<Step> {
    let cx = leg.cx;
    let port = asked.port();
    let endpoint = lan::endpoints(cx).find(|endpoint| {
        let mut tcp = endpoint.published.iter().filter(|ports| ports.protocol == PortProtocol::Tcp);
        let is_own = endpoint.host == host.host && endpoint.exposed.is_none();
        is_own && endpoint.runtime() == Some(Runtime::Podman) && tcp.any(|ports| ports.host_ports().contains(&port))
    })?;

    let direct = SocketAddr::new(endpoint.ips().next()?, port);
    let fix = match &cx.url {
        Some(url) => format!("Open {} instead", Url { host: lan::host_of(endpoint)?, ..url.clone() }),
        None => format!("Connect to {direct} instead"),
    };
    let fix = lan::advise(cx, leg.from, direct, fix);
    let summary = format!("Podman only reserves port {port} in {}, where nothing answers", cx.name(host));
    let note = format!("{} publishes its ports on its own address, not on the host's", endpoint.name);
    Some(Step::failed(StepKind::Socket, Cause::NotListening, cx.place(host), summary).note(note).with_fix(fix))
}

/// Returns whether Podman must forward the host's socket `asked` to a running container on one of its own bridges.
fn is_behind_podman_rule(leg: &Leg<'_>, found: &Found, asked: SocketAddr) -> bool {
    let container = &found.container;
    let is_published = container.published.iter().any(|ports| {
        let has_address = ports.address.is_none_or(|address| address.is_unspecified() || address == asked.ip());
        ports.protocol == PortProtocol::Tcp && ports.host_ports().contains(&asked.port()) && has_address
    });
    // The daemon publishes the ports of a container on an overlay, and repairs its own rules.
    let is_on_overlay = found.end(leg.cx).endpoints.iter().any(|it| leg.cx.inventory.is_overlay(&it.network_id));
    let is_on_bridge = leg.capture.interfaces_in(&Site::host(&found.host)).any(|at| {
        let has_subnet = at.link.addresses.iter().any(|own| container.addresses.iter().any(|it| own.contains(it)));
        has_subnet && forwarding::is_local_bridge(leg, at)
    });
    let has_own_network = matches!(container.mode, NetworkMode::Network(_));
    container.runtime == Runtime::Podman && has_own_network && is_published && is_on_bridge && !is_on_overlay
}

/// Reports a host that translates the request to an address on one of its bridges, but does not route it there.
pub(super) fn misrouted(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let site = leg.to.site.as_ref().filter(|site| site.space == Space::Host)?;
    let (_, target) = forwarding::translation(leg, leg.capture.states.get(site)?)?;
    let has_target = |at: &Interface<'_>| {
        let has_subnet = at.link.addresses.iter().any(|own| own.contains(&target.ip()));
        has_subnet && forwarding::is_local_bridge(leg, *at)
    };
    let bridge = leg.capture.interfaces_in(site).filter(has_target).max_by_key(|at| at.link.carrier)?;
    if leg.trail.iter().any(|hop| hop.seen.outgoing && has_target(&hop.at)) {
        return None;
    }

    if !bridge.link.up {
        return interface::chain(leg, bridge);
    }

    let arrival = leg.trail.iter().rfind(|hop| hop.at.site == site && !hop.seen.outgoing);
    let input = arrival.map(|hop| hop.at.master().unwrap_or(hop.at).link.index);
    let sent = arrival.map_or(leg.flow, |hop| trail::flow_of(leg.capture, hop.seen, hop.seen));
    let flow = Flow { destination: target, ..sent };

    // For a packet that has arrived, the lookup also fails if forwarding is off, which `routing::receive` tells apart.
    let route = cx.route(site, flow, input)?;
    if input.is_none() && matches!(route, Route::Missing | Route::Rejected(_)) {
        return Some(routing::no_route(leg, site, target.ip(), &route));
    }

    let taken = Handoff::predict(cx, leg.capture, site, flow, input).filter(|taken| !has_target(&taken.at))?;
    routing::off_subnet(leg, bridge, &taken)
}

/// Reports that `rp_filter` on the interface `at` discards a `flow` that would leave through the interface with the
/// index `output`. The kernel checks the route of the reply, so a rule about the container's address counts too.
pub(super) fn reply_route(leg: &Leg<'_>, at: Interface<'_>, flow: Flow, output: u32) -> Option<Step> {
    let cx = leg.cx;
    let client = flow.source.filter(|source| source.is_ipv4() && at.link.rp_filter != 0)?;
    // A lookup that fails this check gives no answer or, in newer kernels, the same error as a blackhole route.
    let is_ambiguous = |route: &Route| matches!(route, Route::Rejected(kind) if kind == "blackhole");
    if cx.route(at.site, flow, Some(at.link.index)).is_some_and(|route| !is_ambiguous(&route)) {
        return None;
    }

    let server = flow.destination.ip();
    let reply =
        Flow { source: Some(server), mark: flow.destination.port(), destination: (client, flow.mark).into(), ..flow };
    let route = cx.route(at.site, reply, Some(output)).filter(|route| !is_ambiguous(route))?;
    if matches!(route, Route::Missing | Route::Rejected(_)) {
        let note = format!("That applies to the replies from {server}, so reverse path filtering discards the request");
        return Some(routing::no_route(leg, at.site, client, &route).note(note));
    }

    let taken = Handoff::predict(cx, leg.capture, at.site, reply, Some(output))?;
    if at.link.rp_filter != 1 || taken.at.is(at) {
        return None;
    }
    let summary = format!("Reverse path filtering on {} discards packets from {client}", cx.name_of(at));
    let loosen = cx.run_at(at, &format!("sysctl -w net/ipv4/conf/{}/rp_filter=2", at.link.name));
    let step = Step::failed(StepKind::Route, Cause::ReversePathFilter, cx.place_of(at), summary)
        .note(format!("rp_filter is 1 (strict), and the route back from {server} is {}", narrate::route_text(&taken)));
    Some(step.with_fix(format!("{loosen}, or correct the routing rule")))
}

/// Reports a request that has entered a container whose runtime could not be asked for it.
pub(super) fn unknown_container(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let hop = *leg.trail.last().filter(|hop| hop.seen.outgoing && leg.capture.is_uplink(hop.at))?;
    let bridge = &hop.at.master()?.link.name;
    let unknown = cx.unknown_runtime()?;
    let is_its_bridge = match unknown.silence.runtime() {
        Runtime::Docker => bridge.starts_with("docker") || bridge.starts_with("br-"),
        _ => bridge.starts_with("podman"),
    };
    // Most UDP services ignore the probe, so their silence is no failure.
    if !is_its_bridge || leg.direction != Direction::Request || leg.flow.protocol == Protocol::Udp {
        return None;
    }

    let target = narrate::socket(hop.seen.destination);
    let summary = format!("The request was last seen entering the container at {target}, which could not be inspected");
    let step = Step::failed(StepKind::Socket, Cause::NotInspected, cx.place_of(hop.at), summary);
    Some(step.note(unknown.problem()).with_fix(unknown.fix()))
}
