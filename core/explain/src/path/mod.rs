//! Tests one flow from a source to a destination, and returns its steps.

mod loss;
mod mtu;
pub(crate) mod multicast;
mod observe;
pub(crate) mod processes;
pub(crate) mod source;

use std::net::{IpAddr, SocketAddr};

use self::loss::Sample;
use crate::capture::{Handoff, Hop, Leg, ProbeCapture, narrate, trail};
use crate::context::RequestContext;
use crate::diagnose::{Loss, address, asymmetry, firewall_block};
use crate::inventory::{PathEnd, Site};
use crate::lookup::containers;
use crate::observer::{Class, Outcome, Route, Space};
use crate::{Cause, Direction, Place, Protocol, Status, Step, StepKind, diagnose, network_policy};

#[derive(Clone)]
pub(crate) struct Path<'a> {
    pub(crate) source: PathEnd<'a>,
    pub(crate) destination: PathEnd<'a>,
    pub(crate) protocol: Protocol,
    /// The source address, or `None` to let the kernel choose it.
    pub(crate) from: Option<IpAddr>,
    pub(crate) to: SocketAddr,
    /// The exposed address that `to` is, if the request passes its namespace on the way to `destination`.
    pub(crate) entry: Option<PathEnd<'a>>,
}

#[derive(Default)]
pub(crate) struct Tested {
    pub(crate) steps: Vec<Step>,
    /// Whether the probe completed with the intended destination.
    pub(crate) verified: bool,
}

impl<'a> Path<'a> {
    /// Tests the path. Learns the source address, and the container behind a published port.
    pub(crate) fn test(&mut self, cx: &'a RequestContext<'a>) -> Tested {
        let Some((capture, outcome, retried)) = self.observe(cx) else { return Tested::default() };
        if outcome == Outcome::NoFreePort {
            return Tested { steps: no_free_port(cx, &capture, &self.source).into_iter().collect(), verified: false };
        }

        let request = trail::of_class(&capture, self.source.site.as_ref(), Class::Request);
        self.from = self.from.or(request.first().map(|hop| hop.seen.source.ip()));
        let leg = self.leg(cx, &capture, &request);
        let mut tested = self.describe(&leg, &outcome);
        if let Some(step) = diagnose::published::untranslated(&leg, &tested.steps) {
            let on_the_way = |step: &Step| step.kind != StepKind::Socket && step.status != Status::Failed;
            return Tested {
                steps: tested.steps.into_iter().take_while(on_the_way).chain([step]).collect(),
                verified: false,
            };
        }

        if tested.verified {
            if retried {
                tested.steps.push(lossy(cx, &capture));
            }
            self.check_working(&leg, &mut tested);
        } else if outcome != Outcome::Completed
            && tested.steps.iter().any(may_vary)
            && let Some(sample) = Sample::take(&leg, outcome == Outcome::Stalled)
            && (1..sample.sent).contains(&sample.failed)
        {
            sample.report(&mut tested.steps);
        }
        tested
    }

    /// Returns the request's leg.
    fn leg<'b>(&'b self, cx: &'b RequestContext<'b>, capture: &'b ProbeCapture, trail: &'b [Hop<'b>]) -> Leg<'b> {
        let from = &self.source;
        // Until the request has reached an exposed address, that is what must receive it.
        let is_ahead = |entry: &&PathEnd<'_>| trail.iter().all(|hop| Some(hop.at.site) != entry.site.as_ref());
        let to = self.entry.as_ref().filter(is_ahead).unwrap_or(&self.destination);
        let origin = self.source.site.as_ref();
        Leg { cx, capture, direction: Direction::Request, from, to, origin, flow: capture.flow, trail }
    }

    /// Returns the steps of one probe.
    fn describe(&self, leg: &Leg<'_>, outcome: &Outcome) -> Tested {
        let cx = leg.cx;
        let capture = leg.capture;
        let request = leg.trail;

        let leases = [&self.source, &self.destination].map(|end| address::lease_at_risk(cx, capture, end));
        let mut tested = Tested { steps: leases.into_iter().flatten().collect(), verified: false };
        tested.steps.dedup();

        let is_answered = *outcome == Outcome::Completed || capture.hops_of(Class::Reply).next().is_some();
        let hidden = if is_answered { self.unfollowed_nat(leg, outcome) } else { None };
        if !is_answered || (hidden.is_none() && self.is_impostor(capture)) {
            let mut steps = lost(leg);
            if is_answered
                && let Some(step) = steps.last_mut()
                && step.cause == Some(Cause::PacketLost)
            {
                step.evidence.push(format!("Something other than {} answered it", self.destination.name));
            }
            tested.steps.extend(steps);
            return tested;
        }

        if let Some(step) = network_policy::passed(leg, policy::Direction::Egress) {
            tested.steps.push(step);
        }
        tested.steps.extend(narrate::narrate(cx, capture, request));
        if let Some(step) = network_policy::passed(leg, policy::Direction::Ingress) {
            tested.steps.push(step);
        }

        let visible = if hidden.is_some() { &[] } else { request };
        if let Some(step) = hidden {
            tested.steps.push(step);
        }
        if let Some(step) = diagnose::intercepted(leg) {
            tested.steps.push(step);
        }
        tested.steps.extend(self.delivery(cx, capture, visible));
        tested.verified = self.follow_reply(leg, outcome, &mut tested.steps);
        tested
    }

    /// Returns a step if a NAT rule has taken an answered request out of sight.
    fn unfollowed_nat(&self, leg: &Leg<'_>, outcome: &Outcome) -> Option<Step> {
        // Only such a rule lets something else complete a namespace's connection to its own address.
        let is_diverted = *outcome == Outcome::Completed && self.is_impostor(leg.capture);
        let own = leg.origin.filter(|site| is_diverted && Some(*site) == self.destination.site.as_ref());
        // A request for the destination's own address can be redirected on purpose, as to a sidecar proxy.
        let mut interfaces = self.destination.site.iter().flat_map(|site| leg.capture.interfaces_in(site));
        let is_redirected = is_diverted && interfaces.any(|at| at.has(self.to.ip()));
        let translated = leg.trail.iter().find(|hop| is_redirected && hop.seen.destination.ip() != self.to.ip());
        let site = own.or(translated.map(|hop| hop.at.site));
        let site = site.or_else(|| forwarding_host(leg.cx, leg.capture, leg.trail))?;

        let summary = "A NAT rule redirects the request or changes its source port, so it is not known what answered";
        Some(Step::ok(StepKind::Nat, leg.cx.place(site), summary).with_status(Status::Unknown))
    }

    /// Returns whether the destination was watched, and did not send the reply.
    fn is_impostor(&self, capture: &ProbeCapture) -> bool {
        let Some(site) = &self.destination.site else { return false };
        let has_replied = capture.hops_of(Class::Reply).any(|hop| hop.at.site == site && hop.seen.outgoing);
        capture.states.contains_key(site) && !has_replied
    }

    /// Describes how the destination accepted the request.
    fn delivery(&self, cx: &RequestContext<'_>, capture: &ProbeCapture, request: &[Hop<'_>]) -> Vec<Step> {
        let arrival = request.last().filter(|hop| !hop.seen.outgoing);
        let place = arrival.map(|hop| cx.place(hop.at.site)).unwrap_or_default();
        let asked = arrival.map_or(self.to, |hop| hop.seen.destination);
        let port = cx.inventory.socket_behind(&self.destination, capture.flow.protocol, asked).port();
        let name = arrival.map_or_else(|| self.destination.name.clone(), |hop| cx.name(hop.at.site));

        let before = match arrival {
            Some(_) => Step::ok(StepKind::Firewall, place.clone(), "No rule on the way stops the request"),
            None => Step::ok(StepKind::Switch, Place::default(), format!("Crosses the network to {name}")),
        };
        let summary = match capture.flow.protocol {
            Protocol::Icmp => format!("{name} answers the echo request"),
            Protocol::Tcp => format!("{name} completes the TCP handshake on port {port}"),
            Protocol::Udp => format!("{name} answers on UDP port {port}"),
        };

        let mut steps = vec![before];
        if port != asked.port() {
            let published = format!("Port {} is forwarded to port {port} of {name}", asked.port());
            steps.push(Step::ok(StepKind::Nat, place.clone(), published));
        }
        steps.push(Step::ok(StepKind::Socket, place, summary));
        steps
    }

    /// Appends the steps of the reply. Returns whether the probe completed.
    fn follow_reply(&self, request: &Leg<'_>, outcome: &Outcome, steps: &mut Vec<Step>) -> bool {
        let cx = request.cx;
        let capture = request.capture;
        let origin = request.trail.last().filter(|hop| !hop.seen.outgoing).map(|hop| hop.at.site);
        let trail = trail::of_class(capture, origin, Class::Reply);

        let is_sent = self.source.site.is_none()
            && trail.last().is_some_and(|hop| hop.seen.outgoing && capture.is_uplink(hop.at));
        let flow = trail.first().map_or(capture.flow, |hop| trail::flow_of(capture, hop.seen, hop.seen));
        let from = &self.destination;
        let to = &self.source;
        let reply = Leg { direction: Direction::Reply, from, to, origin, flow, trail: &trail, ..*request };
        let found = if *outcome != Outcome::Completed
            && let Some(entry) = &self.entry
            && let Some(step) = diagnose::exposed::bypassed(&reply, entry)
        {
            vec![step]
        } else if matches!(outcome, Outcome::Completed | Outcome::Stalled) || is_sent {
            // A detour can pass the handshake and still break the connection, for example through NAT.
            match diagnose::host_access::return_path_bypassed(request) {
                Some(step) => vec![step],
                None => asymmetry::warning(&reply).into_iter().chain(narrate::narrate(cx, capture, &trail)).collect(),
            }
        } else {
            lost(&reply)
        };
        steps.extend(found.into_iter().map(|step| step.with_direction(Direction::Reply)));

        if *outcome == Outcome::Stalled {
            let summary = "The TCP handshake completes, but later segments are lost";
            let step = Step::failed(StepKind::Firewall, Cause::PacketLost, Place::default(), summary);
            let fix =
                "Look for a stateful firewall that sees only one direction, or a service that accepts no connections";
            steps.push(firewall_block(cx, capture).unwrap_or(step.with_fix(fix)).with_direction(Direction::Reply));
        }
        if self.source.site.is_none()
            && let Some(step) = diagnose::beyond_simulation(&self.leaving(&reply))
        {
            steps.push(step.with_direction(Direction::Reply));
        }
        *outcome == Outcome::Completed && self.source.site.is_some()
    }

    /// Returns the part of a `reply` that starts at the address that was asked.
    fn leaving<'b>(&'b self, reply: &Leg<'b>) -> Leg<'b> {
        let Some(entry) = &self.entry else { return *reply };
        let origin = entry.site.as_ref();
        let start = reply.trail.iter().position(|hop| Some(hop.at.site) == origin && hop.seen.outgoing);
        Leg { from: entry, origin, trail: &reply.trail[start.unwrap_or(reply.trail.len())..], ..*reply }
    }

    /// Repeats a working probe on other flows, and returns whether all get a reply. If one that fails can be watched,
    /// its steps replace `steps`.
    fn check_loss(&self, leg: &Leg<'_>, steps: &mut Vec<Step>) -> bool {
        let was_answered = true;
        let Some(sample) = Sample::take(leg, was_answered) else {
            steps.push(loss::untested());
            return false;
        };

        let (sample, failure) = if sample.failed > 0 {
            (sample, loss::watch_failure(leg))
        } else if self.protocol == Protocol::Icmp
            && let Some((sample, failure)) = loss::beside_pings(leg)
        {
            (sample, Some(failure))
        } else {
            (sample, None)
        };

        if let Some((capture, outcome)) = failure {
            let request = trail::of_class(&capture, leg.origin, Class::Request);
            *steps = self.describe(&self.leg(leg.cx, &capture, &request), &outcome).steps;
        }
        sample.report(steps);
        sample.failed == 0
    }

    /// Looks for the faults that let a small probe through.
    fn check_working(&self, leg: &Leg<'_>, tested: &mut Tested) {
        let cx = leg.cx;
        let capture = leg.capture;
        let handoff = Handoff::observed(cx, capture, leg.trail, 0);
        let is_unwatched = leg.trail.last().is_some_and(|hop| hop.seen.outgoing);

        let mut found = address::duplicate(cx, capture, &self.destination)
            .or_else(|| address::duplicate(cx, capture, &self.source));
        if found.is_none()
            && is_unwatched
            && let Some(handoff) = handoff
            && handoff.gateway.is_none()
            && !handoff.at.link.no_arp
        {
            found = address::contested(cx, &handoff);
        }

        if found.is_none() {
            let is_lossless = self.check_loss(leg, &mut tested.steps);
            // Loss would also make the test of the MTU fail.
            if !is_lossless {
                return;
            }
            found = mtu::test(leg);
        }

        // These concern the whole path, so they follow the reply.
        if let Some(step) = found {
            tested.steps.push(step.with_direction(Direction::Reply));
        }
        self.check_proxy(leg, tested);
    }

    /// Tests the second connection of docker-proxy, which accepts connections even if the container does not.
    fn check_proxy(&self, leg: &Leg<'_>, tested: &mut Tested) {
        let cx = leg.cx;
        let Some(arrival) = leg.trail.last().filter(|hop| !hop.seen.outgoing && hop.at.site.space == Space::Host)
        else {
            return;
        };
        let proxied = arrival.at.state.proxies.iter().find(|(port, _)| *port == arrival.seen.destination.port());
        let Some(&(_, to)) = proxied else { return };
        if cx.route_to(arrival.at.site, to.ip()) == Some(Route::Local) {
            return;
        }

        let summary = format!("docker-proxy opens a second connection to {to}");
        tested.steps.push(Step::ok(StepKind::Nat, cx.place(arrival.at.site), summary));

        let source = cx.inventory.host(&arrival.at.site.host);
        // A network policy can drop the request before its trail shows where it leads.
        let owner = containers::locate(cx, &arrival.at.site.host, to.ip());
        let destination = owner.unwrap_or_else(|| PathEnd::outside(to.ip()));

        let onward = Path { source, destination, protocol: self.protocol, from: None, to, entry: None }.test(cx);
        tested.steps.extend(onward.steps);
        tested.verified = onward.verified;
    }
}

/// Returns whether `step` says where a probe ended, but not that every probe would.
fn may_vary(step: &Step) -> bool {
    step.status == Status::Failed
        && matches!(step.cause, Some(Cause::PacketLost | Cause::TunnelBlocked | Cause::NotListening))
}

/// Returns the steps of a leg that ends in a loss.
fn lost(leg: &Leg<'_>) -> Vec<Step> {
    let (mut steps, step) = match leg.diagnose() {
        Loss::AtOrigin(step) => (Vec::new(), step),
        Loss::AfterTrail(step) => (narrate::narrate(leg.cx, leg.capture, leg.trail), step),
    };

    if steps.is_empty()
        && step.kind != StepKind::Route
        && let Some(site) = leg.origin
        && let Some(handoff) = Handoff::predict(leg.cx, leg.capture, site, leg.flow, None)
    {
        steps.push(narrate::route(leg.cx, &handoff));
    }
    if step.cause == Some(Cause::WrongNeighbor) {
        steps.retain(|earlier| earlier.kind != StepKind::Neighbor || earlier.place != step.place);
    }
    steps.extend(diagnose::ports::on_lan::mapping(leg));
    steps.push(step);
    steps
}

/// Returns the host on which the request's trail ends, if it must have forwarded it, because it passes a reply back.
fn forwarding_host<'a>(cx: &RequestContext<'_>, capture: &ProbeCapture, request: &[Hop<'a>]) -> Option<&'a Site> {
    let last = request.last().filter(|hop| !hop.seen.outgoing && hop.at.link.kind == "bridge")?;
    let site = last.at.site;
    let replies = capture.hops_of(Class::Reply).any(|hop| hop.at.site == site && hop.seen.outgoing);
    if site.space != Space::Host || !replies {
        return None;
    }
    (cx.route_to(site, last.seen.destination.ip())? != Route::Local).then_some(site)
}

fn no_free_port(cx: &RequestContext<'_>, capture: &ProbeCapture, source: &PathEnd<'_>) -> Option<Step> {
    let site = source.site.as_ref()?;
    let state = capture.states.get(site)?;
    let summary = format!("{} has no free ephemeral port for a new connection", source.name);
    let inspect = cx.run_in(site, &state.path, "ss -tuanp");
    Some(
        Step::failed(StepKind::Socket, Cause::SourcePortsExhausted, cx.place(site), summary)
            .note("All ports in net.ipv4.ip_local_port_range are in use or reserved")
            .with_fix(format!("Widen that range, or find the process that holds the ports. {inspect}")),
    )
}

fn lossy(cx: &RequestContext<'_>, capture: &ProbeCapture) -> Step {
    let summary = "The first probe got no reply, but a later one did";
    let step = Step::failed(StepKind::Switch, Cause::PacketLost, Place::default(), summary);
    let step =
        firewall_block(cx, capture).unwrap_or(step.with_fix("If this happens again, look for packet loss or overload"));
    step.with_status(Status::Warning).with_direction(Direction::Reply)
}
