//! Inspects the path to a broadcast or multicast address.
//!
//! A probe would reach every member's application, so none is sent. Inspection can find a fault, but it cannot show
//! that there is none, so the result is at best inconclusive.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use model::Family;
use model::view::{EndpointView, NetworkView};
use policy::Direction;

use crate::capture::ProbeCapture;
use crate::context::{Interface, RequestContext};
use crate::inventory::{PathEnd, Site};
use crate::observer::{Flow, GroupState, Route, Space};
use crate::path::Path;
use crate::report::step;
use crate::{Cause, Error, Place, Protocol, Request, Status, Step, StepKind, network_policy};

/// The most possible receivers that one request inspects.
const MAX_RECEIVERS: usize = 128;
/// The most namespaces that a host accepts in one watch.
const MAX_WATCHED: usize = 32;

/// Returns whether `address` is a multicast group, or a broadcast address from the point of view of `source`.
pub(crate) fn is_group(address: IpAddr, source: &PathEnd<'_>) -> bool {
    address.is_multicast() || address == Ipv4Addr::BROADCAST || with_broadcast(source, address).is_some()
}

/// Returns the endpoint whose subnet has the broadcast address `address`. A /31 has none (RFC 3021).
fn with_broadcast<'a>(source: &PathEnd<'a>, address: IpAddr) -> Option<&'a EndpointView> {
    if !address.is_ipv4() {
        return None;
    }
    source.endpoints.iter().copied().find(|endpoint| has_broadcast(endpoint, address))
}

fn has_broadcast(endpoint: &EndpointView, address: IpAddr) -> bool {
    endpoint.addresses.iter().any(|own| own.prefix_len() < 31 && own.broadcast() == address)
}

/// Returns the steps from the source to the receivers. The last one has failed, or is unverified.
pub(crate) fn inspect<'a>(
    cx: &'a RequestContext<'a>,
    request: &Request,
    path: &mut Path<'a>,
) -> Result<Vec<Step>, Error> {
    let group = path.to.ip();
    let name = path.source.name.clone();
    let invalid = |problem: &str| Err(Error::Invalid(format!("cannot test {group}: {problem}")));
    let site = match &path.source.site {
        Some(site) if path.source.endpoint().is_some() => site.clone(),
        _ => return invalid("the source of broadcast or multicast must be a container"),
    };
    let family = Family::of(group);
    if !path.source.endpoints.iter().flat_map(|endpoint| endpoint.ips()).any(|own| Family::of(own) == family) {
        return invalid(&format!("{name} has no {family} address"));
    }

    match path.protocol {
        Protocol::Tcp if request.destination.ends_with("/tcp") => return invalid("TCP needs a unicast address"),
        Protocol::Tcp => path.protocol = Protocol::Udp,
        Protocol::Udp | Protocol::Icmp => {}
    }
    path.destination = PathEnd::outside(group);

    let mut steps = Vec::new();
    let is_done = match send(cx, path, &site, &mut steps) {
        Some(delivery) => delivery.follow(&path.source, &mut steps).is_some(),
        None => steps.last().is_some_and(|step| step.status == Status::Failed),
    };
    if !is_done {
        let summary = format!("The interfaces and forwarding entries of {name} could not be inspected");
        let step = Step::failed(StepKind::Interface, Cause::NotInspected, cx.place(&site), summary);
        let fix = "Check that the source is running, and that the daemon on its host is reachable and up to date";
        steps.push(step.with_status(Status::Unknown).with_fix(cx.fix_for_untested(fix)));
    }
    Ok(steps)
}

/// Returns the interface that has one of the endpoint's addresses.
fn interface_of<'r>(capture: &'r ProbeCapture, site: &Site, endpoint: &EndpointView) -> Option<Interface<'r>> {
    capture.interfaces_in(site).find(|at| endpoint.ips().any(|own| at.has(own)))
}

/// Appends the step in which the source chooses a network. Returns `None` if that fails or cannot be inspected.
fn send<'a>(
    cx: &'a RequestContext<'a>,
    path: &mut Path<'a>,
    site: &Site,
    steps: &mut Vec<Step>,
) -> Option<Delivery<'a>> {
    let source = &path.source;
    let group = path.to.ip();
    let flow = cx.flow(path.protocol, None, path.to);
    let capture = ProbeCapture::inspect(cx, &[site.clone()].into(), flow);
    let is_inspected = capture.states.get(site).is_some_and(|state| state.group.is_some());
    if !is_inspected {
        return None;
    }

    let pinned = if source.pinned { source.endpoint() } else { None };
    let broadcast = with_broadcast(source, group);
    let used = match broadcast.or(pinned) {
        Some(endpoint) => Some(interface_of(&capture, site, endpoint)?),
        None => match cx.route(site, flow, None)? {
            Route::Via { link, .. } => capture.interface(site, link),
            _ => None,
        },
    };

    let endpoints = || source.endpoints.iter().copied();
    let routed = used.and_then(|at| endpoints().find(|endpoint| endpoint.ips().any(|own| at.has(own))));
    let with_multicast = endpoints()
        .find(|endpoint| cx.inventory.network(&endpoint.network_id).is_some_and(|view| view.settings.multicast));
    let endpoint = routed.or(with_multicast).or(source.endpoint())?;
    let network = cx.inventory.network(&endpoint.network_id)?;
    let own = interface_of(&capture, site, endpoint)?;
    if !own.link.up || routed.is_none() {
        steps.push(unsent(cx, path, network, own, used));
        return None;
    }

    let summary = format!("{group} dev {}, on network {}", own.link.name, network.name);
    let mut step = Step::ok(StepKind::Route, cx.place_of(own), summary);
    if pinned.is_some() && broadcast.is_none() {
        step = step.note("This assumes that the application selects the interface");
    }
    steps.push(step);

    let overlay = Site { host: site.host.clone(), space: Space::Overlay(network.id.clone()) };
    path.from = endpoint.ips().find(|own| Family::of(*own) == Family::of(group));
    path.source = cx.inventory.pinned_container(endpoint);
    if let Some(summary) = local_only(network)
        && network.endpoints.iter().any(|other| other.host != site.host)
    {
        let fix = cx.set_option(&network.name, "multicast", "true");
        steps.push(Step::failed(StepKind::Fdb, Cause::Isolated, cx.place(&overlay), summary).with_fix(fix));
        return None;
    }
    Some(Delivery { cx, network, overlay, flow: Flow { source: path.from, ..flow } })
}

/// Explains why the packet does not leave through `own`, the interface on `network`. Its route leads to `used`.
fn unsent(
    cx: &RequestContext<'_>,
    path: &Path<'_>,
    network: &NetworkView,
    own: Interface<'_>,
    used: Option<Interface<'_>>,
) -> Step {
    let name = &path.source.name;
    let group = path.to.ip();
    let link = &own.link.name;
    let place = cx.place_of(own);
    if !own.link.up {
        return Step::failed(StepKind::Interface, Cause::InterfaceDown, place, format!("{link} of {name} is down"))
            .with_fix(cx.run_at(own, &format!("ip link set {link} up")));
    }

    let step = match used {
        Some(at) => {
            let summary = format!("{name} sends {group} through {}, not to network {}", at.link.name, network.name);
            Step::failed(StepKind::Route, Cause::WrongRoute, place, summary)
        }
        None => Step::failed(StepKind::Route, Cause::NoRoute, place, format!("{name} has no route to {group}")),
    };
    if let Some(note) = local_only(network) {
        // The option also adds the routes.
        return step.note(note).with_fix(cx.set_option(&network.name, "multicast", "true"));
    }

    let table = if group.is_ipv6() { " table local" } else { "" };
    let add = cx.run_at(own, &format!("ip route add {group} dev {link}{table}"));
    step.with_fix(format!("Select {link} in the application, or add a route. {add}"))
}

/// Returns an explanation if `network` keeps broadcast and multicast on the sender's host.
fn local_only(network: &NetworkView) -> Option<String> {
    if !network.settings.driver.has_stored_peers() || network.settings.multicast {
        return None;
    }
    Some(format!("Overlay {} does not carry broadcast and multicast between hosts", network.name))
}

/// The part of the path after the source has chosen a network.
struct Delivery<'a> {
    cx: &'a RequestContext<'a>,
    network: &'a NetworkView,
    /// The network's namespace on the source's host, which exists only for an overlay.
    overlay: Site,
    flow: Flow,
}

impl Delivery<'_> {
    /// Appends the remaining steps. Returns `None` if the source's host cannot be inspected.
    fn follow(&self, source: &PathEnd<'_>, steps: &mut Vec<Step>) -> Option<()> {
        let Self { cx, network, flow, .. } = *self;
        // The report ends at the first failure, so a dropped packet needs no special case.
        if let Some(step) = network_policy::predict(cx, source, Direction::Egress, flow) {
            steps.push(step);
        }

        let mut copies = None;
        if network.settings.multicast {
            let mut capture = ProbeCapture::inspect(cx, &[self.overlay.clone()].into(), flow);
            let state = capture.states.remove(&self.overlay)?;
            let group = state.group?;
            steps.push(self.describe(&group));
            copies = Some(group);
        }

        let mut others: Vec<_> = network.endpoints.iter().collect();
        others.retain(|other| source.endpoints.iter().all(|own| own.id != other.id));
        others.sort_by_key(|other| (&other.host_name, &other.name));

        let mut receivers = Vec::new();
        let mut uninspected = others.len();
        for batch in others[..others.len().min(MAX_RECEIVERS)].chunks(MAX_WATCHED) {
            let ends: Vec<_> = batch.iter().map(|other| cx.inventory.pinned_container(other)).collect();
            let capture = ProbeCapture::inspect(cx, &ends.iter().filter_map(|end| end.site.clone()).collect(), flow);
            for found in ends.iter().filter_map(|end| self.receive(&capture, end, copies.as_ref())) {
                uninspected -= 1;
                if let Some(step) = found {
                    receivers.push(step);
                }
            }
        }

        steps.extend(self.conclude(receivers, uninspected));
        Some(())
    }

    /// Returns the address to which the overlay sends the frames for `endpoint`.
    fn vtep(&self, endpoint: &EndpointView) -> Option<IpAddr> {
        if self.network.settings.encrypted {
            Some(plan::wireguard::address(&endpoint.host).into())
        } else {
            endpoint.locator
        }
    }

    fn host_name(&self, vtep: IpAddr) -> String {
        match self.network.endpoints.iter().find(|endpoint| self.vtep(endpoint) == Some(vtep)) {
            Some(endpoint) => self.cx.inventory.host_name(&endpoint.host),
            None => vtep.to_string(),
        }
    }

    /// Lists the hosts that get a copy.
    fn describe(&self, copies: &GroupState) -> Step {
        let mut hosts: Vec<_> = copies.vteps.iter().map(|vtep| self.host_name(*vtep)).collect();
        hosts.sort();

        let hosts = if hosts.is_empty() { "no other host".into() } else { step::list(hosts) };
        let table = if copies.uses_mdb { "multicast database (MDB)" } else { "flood list" };
        Step::ok(StepKind::Fdb, self.cx.place(&self.overlay), format!("The {table} sends copies to {hosts}"))
    }

    /// Returns the step for one container if it is a receiver. The outer `None` means that it was not inspected.
    fn receive(&self, capture: &ProbeCapture, end: &PathEnd<'_>, copies: Option<&GroupState>) -> Option<Option<Step>> {
        let cx = self.cx;
        let name = &end.name;
        let endpoint = end.endpoint()?;
        let to = self.flow.destination;
        let site = end.site.as_ref()?;
        let at = interface_of(capture, site, endpoint)?;

        let group = to.ip();
        let port = to.port();
        let joined = &at.state.group.as_ref()?.joined;
        let sockets: Vec<_> = at.state.listeners.iter().filter(|socket| socket.port() == port).collect();
        let is_receiver = if group.is_multicast() { !joined.is_empty() } else { port == 0 || !sockets.is_empty() };
        if !is_receiver {
            return Some(None);
        }

        let vtep = self.vtep(endpoint);
        let lacks_copy = copies.is_some_and(|copies| vtep.is_none_or(|vtep| !copies.vteps.contains(&vtep)));
        let place = cx.place_of(at);
        let host = cx.inventory.host_name(&endpoint.host);
        let fail = |kind, cause, summary: String| Step::failed(kind, cause, place.clone(), summary);
        let policy = network_policy::predict(cx, end, Direction::Ingress, self.flow);

        let step = if group.is_multicast() && !joined.contains(&at.link.index) {
            let interfaces = joined.iter().filter_map(|index| capture.interface(at.site, *index));
            let links = step::list(interfaces.map(|other| &other.link.name));
            let summary = format!("{name} has joined {group} on {links}, but not on {}", at.link.name);
            fail(StepKind::Socket, Cause::NotListening, summary)
                .with_fix(format!("Configure the application to join the group on {}", at.link.name))
        } else if endpoint.host != self.overlay.host && lacks_copy {
            let sender = cx.inventory.host_name(&self.overlay.host);
            fail(StepKind::Fdb, Cause::FdbMissing, format!("{sender} sends no copy to {host}, where {name} runs"))
                .defer_to_check(format!(
                    "Check that {name} may send IGMP and MLD, and run `trunkline check` on {sender}"
                ))
        } else if let Some(step) = policy.clone().filter(|step| step.status == Status::Failed) {
            step
        } else if port != 0 && !sockets.iter().any(|socket| receives(socket, group)) {
            let cause = if sockets.is_empty() { Cause::NotListening } else { Cause::WrongListenAddress };
            fail(StepKind::Socket, cause, format!("No socket in {name} listens on {to}"))
                .notes(sockets.iter().map(|socket| format!("A socket is bound to {socket}")))
                .with_fix(format!("Bind the application's socket to port {port} of the wildcard address"))
        } else {
            let facts = receiver_facts(at, to);
            Step::ok(StepKind::Socket, place.clone(), format!("{name} {facts}")).notes(policy.map(|step| step.summary))
        };
        Some(Some(step))
    }

    /// Adds the verdict to the receivers' steps. A fault is only a warning while anything else may get the packet.
    fn conclude(&self, mut steps: Vec<Step>, uninspected: usize) -> Vec<Step> {
        let to = self.flow.destination;
        let network = self.network;
        let total = steps.len();
        let working = steps.iter().filter(|step| step.status == Status::Ok).count();

        // Hosts and other machines can be receivers too, and they are not inspected.
        let is_closed = network.settings.driver.has_stored_peers() && !network.settings.host_access;
        let is_unreachable = working == 0 && uninspected == 0 && is_closed;
        let max_warnings = if is_unreachable { total.saturating_sub(1) } else { total };
        for step in steps.iter_mut().filter(|step| step.status == Status::Failed).take(max_warnings) {
            step.status = Status::Warning;
        }

        let last = |cause, summary: String| Step::failed(StepKind::Socket, cause, Place::default(), summary);
        if !is_unreachable {
            let summary = format!("Delivery was not tested. Receivers without a known fault: {working} of {total}");
            let mut step = last(Cause::NotProbed, summary)
                .with_status(Status::Unknown)
                .with_fix("To test tunnels and firewalls, repeat the command with one receiver as the destination");
            if uninspected > 0 {
                step = step.note(format!("Containers that were not inspected: {uninspected}"));
            }
            if !is_closed {
                step = step.note("Receivers other than containers are not inspected");
            }
            steps.push(step);
        } else if total == 0 {
            let (action, fix) = if to.ip().is_multicast() {
                (format!("has joined {}", to.ip()), "Start a receiver, and check which group it joins")
            } else if to.port() == 0 {
                ("exists".into(), "Connect a receiver to the network")
            } else {
                (format!("listens on UDP port {}", to.port()), "Start a receiver, and check its port")
            };
            let summary = format!("No other container on network {} {action}", network.name);
            steps.push(last(Cause::NotListening, summary).with_fix(fix));
        }
        steps
    }
}

/// Returns whether `socket` receives the packets for `group`. A socket that is bound to :: also receives IPv4.
fn receives(socket: &SocketAddr, group: IpAddr) -> bool {
    let is_wildcard = socket.ip().is_unspecified() && (socket.is_ipv6() || group.is_ipv4());
    is_wildcard || socket.ip() == group
}

/// Describes what makes the container of `at` a receiver of the packets for `to`.
fn receiver_facts(at: Interface<'_>, to: SocketAddr) -> String {
    let mut facts = Vec::new();
    if to.ip().is_multicast() {
        facts.push(format!("has joined {} on {}", to.ip(), at.link.name));
    }
    if to.port() != 0 {
        facts.push(format!("listens on UDP port {}", to.port()));
    }

    if facts.is_empty() { "is on the network".into() } else { facts.join(" and ") }
}
