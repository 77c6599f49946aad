//! The ports that Trunkline maps and closes on a container's LAN addresses.

use model::view::EndpointView;
use model::web::{PORT_LABEL, Scheme};
use model::{PortMap, PortProtocol};
use plan::nft::ports::{INTERNET_CHAIN, NAME_PREFIX, PRIVATE_CHAIN};

use super::Closed;
use crate::capture::Leg;
use crate::context::RequestContext;
use crate::inventory::{Found, PathEnd, Site};
use crate::lookup::{containers, lan};
use crate::observer::Selector;
use crate::{Cause, Direction, Step, StepKind, Url, remedy};

/// Returns the step for the port mapping that a request has passed, if it arrived.
pub(crate) fn mapping(leg: &Leg<'_>) -> Option<Step> {
    let hop = leg.trail.last().filter(|hop| !hop.seen.outgoing && Some(hop.at.site) == leg.to.site.as_ref())?;
    let asked = hop.seen.destination;
    let port = leg.cx.inventory.socket_behind(leg.to, leg.flow.protocol, asked).port();
    if leg.direction != Direction::Request || port == asked.port() {
        return None;
    }
    let summary = format!("Port {} is forwarded to port {port} of {}", asked.port(), leg.to.name);
    Some(Step::ok(StepKind::Nat, leg.cx.place(hop.at.site), summary))
}

/// Describes a request that one of Trunkline's rules stops because its port is not meant for the LAN.
pub(crate) fn closed(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let site = leg.to.site.as_ref()?;
    lan::endpoint_at(cx, leg.to, leg.flow.destination.ip())?;
    let protocol = leg.flow.protocol.with_ports()?;
    let state = leg.capture.states.get(site)?;
    let block = state.blocks.iter().find(|block| block.location.contains(NAME_PREFIX))?;
    if block.packet?.1 != Direction::Request || leg.direction != Direction::Request {
        return None;
    }

    let name = &leg.to.name;
    let port = cx.inventory.socket_behind(leg.to, leg.flow.protocol, leg.flow.destination).port();
    let fail = |reason: &str| {
        let summary = format!("Port {port} of {name} is closed {reason}");
        Step::failed(StepKind::Firewall, Cause::PortClosed, cx.place(site), summary)
    };
    let suffix = if protocol == PortProtocol::Udp { "/udp" } else { "" };
    let asked = leg.flow.destination.port();
    let publish = format!("To open it, publish it as \"{asked}:{port}{suffix}\", and recreate {name}");
    if block.location.contains(INTERNET_CHAIN) {
        // Some runtimes, such as nerdctl, take a mapping without an address for one that names 0.0.0.0.
        let fix = format!("To open it, publish it as \"[::]:{asked}:{port}{suffix}\", and recreate {name}");
        return Some(fail("to other networks, because it is not published for IPv6").with_fix(fix));
    }
    if !block.location.contains(PRIVATE_CHAIN) {
        return None;
    }

    let published = containers::details(cx, leg.to).map(|found| found.container.published).unwrap_or_default();
    let own = published.iter().find(|ports| ports.protocol == protocol && ports.endpoint_ports().contains(&port));
    if let Some(address) = own.and_then(|ports| ports.address) {
        return Some(fail(&format!("on the LAN, because it is published only on {address}")).with_fix(publish));
    }

    let open: Vec<u16> = state.listeners.iter().filter(|own| !own.ip().is_loopback()).map(|own| own.port()).collect();
    let step = fail("on the LAN, because it is not published there");
    if own.is_none() && open.contains(&port) {
        return Some(step.with_fix(publish));
    }
    let closed = Closed { address: leg.flow.destination.ip(), protocol, port, is_forwarded: false, open };
    Some(step.with_fix(fix_for_url(cx, leg.to, &closed).unwrap_or(publish)))
}

/// Returns the fix for a mapping that leads from the port on which the container listens to the `closed` one. On its
/// own address, neither number works then.
pub(crate) fn reversed(cx: &RequestContext<'_>, end: &PathEnd<'_>, closed: &Closed) -> Option<String> {
    let endpoint = lan::endpoint_at(cx, end, closed.address)?;
    // The mapping comes from the option or the label, so the user has written no `ports` that could be reversed.
    let has_setting = endpoint.has_web_port_option || endpoint.labels.contains_key(PORT_LABEL);
    if has_setting && endpoint.web_port.is_some_and(|web| web.port == closed.port) {
        return None;
    }

    let map = PortMap::new(&endpoint.published);
    let target = |port| map.target(closed.protocol, port);
    let are_all_diverted = closed.open.iter().all(|port| !closed.open.contains(&target(*port)));
    let mut diverted = closed.open.iter().copied().filter(|port| target(*port) != *port);
    let open = diverted.find(|port| are_all_diverted || target(*port) == closed.port)?;
    let other = target(open);
    Some(format!("Replace \"{open}:{other}\" with \"{other}:{open}\" in the ports of {}, and recreate it", end.name))
}

/// Returns `url` with a port that leads to one of the `open` ones.
fn working_url(url: &Url, endpoint: &EndpointView, open: &[u16]) -> Option<Url> {
    let map = PortMap::new(&endpoint.published);
    let mut ports =
        [Scheme::Http, Scheme::Https].map(Scheme::default_port).into_iter().filter(|port| *port != url.port);
    let port = ports.find(|port| open.contains(&map.target(PortProtocol::Tcp, *port)))?;
    Some(Url::of(&url.host, port))
}

/// Returns the fix for a URL whose port leads to no listener, if the container listens on another.
pub(crate) fn fix_for_url(cx: &RequestContext<'_>, end: &PathEnd<'_>, closed: &Closed) -> Option<String> {
    let url = cx.url.as_ref()?;
    let Some(endpoint) = lan::endpoint_at(cx, end, closed.address) else {
        return other_exposed_port(cx, url, &closed.open);
    };
    if let Some(other) = working_url(url, endpoint, &closed.open) {
        return Some(format!("Open {other} instead"));
    }

    let name = &end.name;
    let port = closed.open.iter().copied().find(|port| expose::may_serve_web(*port))?;

    let other = Url::of(&url.host, port);
    if closed.is_forwarded {
        let settings = match endpoint.has_web_port_option {
            true => "option web_port",
            false if endpoint.takes_url_labels() || endpoint.labels.contains_key(PORT_LABEL) => "ports or labels",
            false => "ports",
        };
        let correct = format!("{} with {port} in the {settings} of {name}, and recreate it", closed.port);
        if port == url.port {
            return Some(format!("Replace {correct}"));
        }
        return Some(format!("Open {other} instead, or replace {correct}"));
    }
    if url.port == other.scheme.default_port() {
        return Some(format!("Open {other} instead, or recreate {name} with {}", endpoint.web_port_setting(port)));
    }
    Some(format!("Open {other} instead"))
}

/// Reports a container that should serve `port` in the network of `end`, but has stopped or was left behind by a
/// restart.
pub(crate) fn missing_sidecar(cx: &RequestContext<'_>, end: &PathEnd<'_>, closed: &Closed) -> Option<Step> {
    let host = &end.site.as_ref()?.host;
    let sidecars = containers::on_host(cx, host, Selector::Sidecars(end.name.clone()));
    let mut candidates = sidecars.iter().filter(|found| {
        let exposed = &found.container.exposed;
        exposed.is_empty() || exposed.contains(&(closed.protocol, closed.port))
    });
    candidates.find_map(|found| found.obstacle(cx))
}

/// Returns the endpoint and URL of a container among `all` that has `port` on the LAN, if a URL asks the host for it.
pub(crate) fn moved_to_lan<'a>(cx: &RequestContext<'a>, all: &[Found], port: u16) -> Option<(&'a EndpointView, Url)> {
    let url = cx.url.as_ref()?;
    let endpoint = lan::endpoints(cx).find(|endpoint| {
        let is_listed = all.iter().any(|found| found.container.name == endpoint.name);
        let is_mapped = endpoint.published.iter().any(|ports| ports.endpoint_ports().contains(&port));
        endpoint.host == cx.inventory.this && endpoint.owner.is_some() && (is_listed || is_mapped)
    })?;
    let host = lan::host_of(endpoint)?;
    Some((endpoint, Url { host, ..url.clone() }))
}

/// Returns the fix for an exposed `url` whose container listens on the `open` ports, but not on that of the URL.
fn other_exposed_port(cx: &RequestContext<'_>, url: &Url, open: &[u16]) -> Option<String> {
    let endpoint = lan::endpoints(cx)
        .find(|it| it.mdns_names.contains(&url.host) || it.ips().any(|own| own.to_string() == url.host))?;
    let target = endpoint.exposed.as_ref()?;
    let name = &endpoint.name;
    if endpoint.web_port.is_some_and(|web| open.contains(&web.port)) {
        return Some(format!("Open {} instead", endpoint.url()?));
    }

    let is_published = |port: u16| target.forward(PortProtocol::Tcp, port).is_some();
    let port =
        open.iter().copied().filter(|port| expose::may_serve_web(*port)).min_by_key(|port| !is_published(*port))?;
    if is_published(port) && port != url.port && remedy::is_plain(name) {
        return Some(cx.run_in(&Site::host(&endpoint.host), "", &format!("trunkline expose {name} --port {port}")));
    }
    Some(format!("Correct its ports so that they lead to port {port}, and recreate {name}"))
}
