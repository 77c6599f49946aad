//! Delivery to the destination's socket.

use std::net::SocketAddr;

use model::PortProtocol;

use super::{Loss, control, firewall};
use crate::capture::{Hop, Leg};
use crate::diagnose::ports;
use crate::diagnose::ports::Closed;
use crate::inventory::{PathEnd, Site};
use crate::observer::{Class, Flow, IcmpError, Space};
use crate::report::step;
use crate::{Cause, Direction, Protocol, Status, Step, StepKind};

/// The most listening sockets that a step lists as evidence.
const MAX_LISTED: usize = 8;

/// Returns whether `site` responded to the probe with a reset or a "port unreachable" error of its own.
pub(super) fn is_refused(leg: &Leg<'_>, site: &Site) -> bool {
    let mut refusals =
        leg.capture.hops().filter(|hop| matches!(hop.seen.class, Class::Reset | Class::Error(IcmpError::Port)));
    refusals.find(|hop| hop.at.site == site).is_some_and(|hop| hop.seen.outgoing)
}

/// Examines why a request for a local address got no reply.
pub(super) fn deliver(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    if leg.direction == Direction::Reply {
        return None;
    }

    let cx = leg.cx;
    let site = hop.at.site;
    let found = if leg.flow.protocol == Protocol::Icmp { echo(leg, hop) } else { listener(leg, hop) };
    if let Some(step) = found.or_else(|| reply(leg, hop)) {
        return Some(step);
    }
    if leg.flow.protocol != Protocol::Udp {
        return None;
    }

    // A silent UDP service is normal, and a host's counters also count unrelated traffic.
    if site.space != Space::Host
        && let Some(step) = firewall::counted(leg, site)
    {
        return Some(step);
    }

    if let Some(step) = control::serves_only_itself(leg, site, wanted(leg, hop), hop.seen.source.ip()) {
        return Some(step);
    }

    let summary =
        format!("The datagram reaches UDP port {} of {}, but nothing replies", wanted(leg, hop).port(), cx.name(site));
    let silent = Step::failed(StepKind::Socket, Cause::NoReply, cx.place(site), summary)
        .with_status(Status::Unknown)
        .note("A socket is bound to the port. Most UDP services ignore an empty datagram")
        .with_fix("Test with the service's own client");
    Some(silent)
}

/// Returns the socket that the request is for. A tap sees it before the container translates a published port.
fn wanted(leg: &Leg<'_>, hop: Hop<'_>) -> SocketAddr {
    leg.cx.inventory.socket_behind(leg.to, leg.flow.protocol, hop.seen.destination)
}

fn echo(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    let ipv6 = hop.seen.destination.is_ipv6();
    if !hop.at.state.ignores_echo[usize::from(ipv6)] {
        return None;
    }

    let key = if ipv6 { "net.ipv6.icmp.echo_ignore_all" } else { "net.ipv4.icmp_echo_ignore_all" };
    let summary = format!("{} ignores ICMP echo requests", leg.cx.name(hop.at.site));
    let step = Step::failed(StepKind::Socket, Cause::EchoIgnored, leg.cx.place(hop.at.site), summary)
        .note(format!("{key} is 1"))
        .with_fix(format!("{}, or test a port", leg.cx.run_at(hop.at, &format!("sysctl -w {key}=0"))));
    Some(step)
}

/// Returns whether a socket that is bound to `bound` should accept a request for `wanted`.
fn accepts(bound: SocketAddr, wanted: SocketAddr, refused: bool) -> bool {
    if !bound.ip().is_unspecified() {
        return bound.ip().to_canonical() == wanted.ip();
    }
    // The kernel does not list whether an IPv6 socket also accepts IPv4.
    bound.is_ipv4() == wanted.is_ipv4() || (bound.is_ipv6() && !refused)
}

/// Examines why a port that has a suitable socket did not reply.
fn unresponsive_listener(leg: &Leg<'_>, hop: Hop<'_>, refused: bool) -> Option<Step> {
    let site = hop.at.site;
    let name = leg.cx.name(site);
    let place = leg.cx.place(site);
    let port = wanted(leg, hop).port();

    if hop.at.state.drops.contains_key("TcpExtListenOverflows") && leg.flow.protocol == Protocol::Tcp {
        let summary = format!("The service on port {port} of {name} does not accept its connections");
        let step = Step::failed(StepKind::Socket, Cause::ListenQueueFull, place, summary)
            .note("Its accept queue is full")
            .with_fix("Check whether the service is stuck or overloaded");
        return Some(step);
    }
    if !refused {
        return None;
    }

    let summary = format!("{name} refuses the connection, although port {port} has a listener");
    let step = Step::failed(StepKind::Socket, Cause::NotListening, place, summary)
        .with_fix("Check whether the socket is bound to another interface, or a NAT rule redirects the port");
    Some(firewall::counted(leg, site).unwrap_or(step))
}

fn listener(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    let cx = leg.cx;
    let site = hop.at.site;
    let state = hop.at.state;
    let wanted = wanted(leg, hop);
    let name = cx.name(site);
    let port = wanted.port();
    let protocol = leg.flow.protocol;
    let transport = protocol.with_ports()?;
    let fail = |cause, summary: String| Step::failed(StepKind::Socket, cause, cx.place(site), summary);

    let on_port: Vec<SocketAddr> = state.listeners.iter().copied().filter(|own| own.port() == port).collect();
    let refused = is_refused(leg, site);
    if on_port.iter().any(|bound| accepts(*bound, wanted, refused)) {
        return unresponsive_listener(leg, hop, refused);
    }

    let forwarded = (leg.flow.destination.port() != port)
        .then(|| format!("Port {} is forwarded to port {port} of {name}", leg.flow.destination.port()));
    if on_port.iter().any(|own| own.is_ipv6() && own.ip().is_unspecified()) {
        let summary = format!("{name} refuses IPv4 connections to port {port}, although a service listens on [::]");
        let fix =
            format!("Make the service listen on 0.0.0.0:{port} too, or look for a NAT rule that redirects the port");
        let step = fail(Cause::WrongListenAddress, summary).notes(forwarded).with_fix(fix);
        return Some(firewall::counted(leg, site).unwrap_or(step));
    }

    if !on_port.is_empty() {
        let summary = format!("The service in {name} listens only on {}, not on {}", step::list(&on_port), wanted.ip());
        let any = if wanted.is_ipv4() { "0.0.0.0" } else { "[::]" };
        let step = fail(Cause::WrongListenAddress, summary).notes(forwarded);
        let publish =
            if site.space == Space::Host { ports::publish_everywhere(cx, &site.host, transport, port) } else { None };
        return Some(step.with_fix(publish.unwrap_or(format!("Configure the service to listen on {any}:{port}"))));
    }

    let step = fail(Cause::NotListening, format!("Nothing listens on {protocol} port {port} in {name}"));
    Some(closed_port(leg, hop, transport, step.notes(forwarded)))
}

/// Adds the evidence and the fix for a port without a socket to `step`.
fn closed_port(leg: &Leg<'_>, hop: Hop<'_>, protocol: PortProtocol, mut step: Step) -> Step {
    let cx = leg.cx;
    let site = hop.at.site;
    let sockets = hop.at.state.listeners.iter().filter(|own| !own.ip().is_loopback());
    let others: Vec<&SocketAddr> = sockets.take(MAX_LISTED).collect();
    if !others.is_empty() {
        step = step.note(format!("{} listens on {}", cx.name(site), step::list(&others)));
    }

    let mut open: Vec<u16> = others.iter().map(|own| own.port()).collect();
    open.sort_unstable();
    open.dedup();
    let port = wanted(leg, hop).port();
    let closed = Closed {
        address: hop.seen.destination.ip(),
        protocol,
        port,
        is_forwarded: leg.flow.destination.port() != port,
        open,
    };
    if site.space == Space::Host {
        let start = format!("Start the service and check its port number{}", container_advice(leg, site));
        return closed.on_host(cx, leg.from, &site.host, &step).unwrap_or(step.with_fix(start));
    }

    if hop.seen.destination.ip().is_loopback() {
        let name = cx.name(site);
        return step
            .with_fix(format!("In {name}, localhost is the container itself. To reach another one, use its name"));
    }

    // A NAT rule can lead to another container than the destination.
    let other = PathEnd::outside(cx.name(site));
    closed.in_container(cx, if leg.to.site.as_ref() == Some(site) { leg.to } else { &other }, step)
}

/// Continues the fix for a host's port, in case it was meant to lead to a container.
fn container_advice(leg: &Leg<'_>, host: &Site) -> &'static str {
    let inventory = leg.cx.inventory;
    if inventory.endpoints().any(|endpoint| endpoint.host == host.host && !inventory.is_overlay(&endpoint.network_id)) {
        ". A macvlan or ipvlan container publishes its ports on its own address, so connect to that"
    } else {
        ", or publish the container's port"
    }
}

/// Examines whether the destination produced a reply that it could not send.
fn reply(leg: &Leg<'_>, hop: Hop<'_>) -> Option<Step> {
    let source = Some(hop.seen.destination.ip());
    let mark = hop.seen.destination.port();
    let flow = Flow { protocol: leg.flow.protocol, source, mark, destination: hop.seen.source };
    let origin = Some(hop.at.site);
    let back = Leg { direction: Direction::Reply, from: leg.to, to: leg.from, origin, flow, trail: &[], ..*leg };
    let (Loss::AtOrigin(step) | Loss::AfterTrail(step)) = back.diagnose();

    // Counters cannot tell whether the request or the reply was dropped, so leave them to the request.
    let is_vague = step.cause == Some(Cause::PacketLost)
        || firewall::counted(&back, hop.at.site).is_some_and(|counted| counted.summary == step.summary);
    if is_vague { None } else { Some(step) }
}
