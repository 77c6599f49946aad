//! Names the network policy and the rule that decide on a request.
//!
//! The kernel's tables do not record which rule an entry came from, so the reference evaluator supplies the names. Its
//! verdict is reported as a cause only if the packet also disappeared where that verdict is enforced. The exception
//! is broadcast and multicast, for which there is no probe.

mod gaps;

use std::net::{IpAddr, SocketAddr};

use model::Name;
use model::view::EndpointView;
use policy::{Direction, Identity, Packet, Policy, Verdict, Workload, evaluate};

pub use self::gaps::policy_gaps;
use crate::capture::{Hop, Leg};
use crate::context::RequestContext;
use crate::inventory::{Inventory, PathEnd};
use crate::observer::{Block, Class, Flow, Route, Space};
use crate::report::step;
use crate::{Cause, Direction as Way, Protocol, Status, Step, StepKind};

/// The prefixes of the names of the nftables tables that take part in enforcing policies.
const TABLE_PREFIXES: [&str; 2] = [plan::nft::sandbox::NAME_PREFIX, plan::nft::docker_ports::NAME];
/// The most rules that a step lists as evidence.
const MAX_LISTED: usize = 5;

const IPPROTO_ICMP: u8 = 1;
pub(crate) const IPPROTO_TCP: u8 = 6;
pub(crate) const IPPROTO_UDP: u8 = 17;
const IPPROTO_ICMPV6: u8 = 58;

/// The verdict of the policies at one end of a request.
struct Decision<'a> {
    end: &'a PathEnd<'a>,
    subject: Identity,
    direction: Direction,
    /// The request as that end's rules see it, such as `TCP port 80 from 10.0.0.2`.
    packet: String,
    verdict: Verdict<'a>,
}

/// Returns whether `block` is in a table that takes part in enforcing policies. It drops other packets too.
pub(crate) fn is_enforced_by(block: &Block) -> bool {
    TABLE_PREFIXES.iter().any(|prefix| block.location.contains(prefix))
}

/// Returns the failing step if a policy drops the request where its trail ends.
pub(crate) fn dropped(leg: &Leg<'_>) -> Option<Step> {
    let mut responses =
        leg.capture.hops().filter(|hop| matches!(hop.seen.class, Class::Reply | Class::Reset | Class::Error(_)));
    if leg.direction != Way::Request || responses.any(|hop| is_inside(&hop, leg.to)) {
        return None;
    }

    // On the way to its own host, a request is seen on its bridge port before the egress rules there drop it.
    let has_arrived = |hop: &Hop<'_>| is_inside(hop, leg.to) && hop.at.link.port.is_none();
    let is_at_source = !leg.trail.iter().any(|hop| has_left(hop, leg.from) || has_arrived(hop));
    let is_at_destination = match leg.trail.last() {
        Some(hop) => hop.seen.tunnel.is_none() && is_on_host(hop, leg.to),
        None => unsent_source(leg).is_some(),
    };

    for (direction, ends_here) in [(Direction::Egress, is_at_source), (Direction::Ingress, is_at_destination)] {
        if ends_here
            && let Some(decision) = decide(leg, direction, leg.flow.protocol)
            && !decision.verdict.is_allowed()
        {
            return decision.step(leg.cx);
        }
    }
    None
}

fn is_inside(hop: &Hop<'_>, end: &PathEnd<'_>) -> bool {
    Some(hop.at.site) == end.site.as_ref()
}

fn is_on_host(hop: &Hop<'_>, end: &PathEnd<'_>) -> bool {
    end.site.as_ref().is_some_and(|site| site.host == hop.at.site.host)
}

/// Returns whether the packet at `hop` is past the egress rules of `source`.
fn has_left(hop: &Hop<'_>, source: &PathEnd<'_>) -> bool {
    let is_sent_out = hop.seen.outgoing && hop.at.site.space == Space::Host;
    is_sent_out || hop.seen.tunnel.is_some() || !is_on_host(hop, source)
}

/// Returns the step for the policies at one end of a request that was answered, or `None` if that end is not isolated.
pub(crate) fn passed(leg: &Leg<'_>, direction: Direction) -> Option<Step> {
    let decision = decide(leg, direction, leg.flow.protocol)?;
    let step = decision.step(leg.cx)?;
    if decision.verdict.is_allowed() {
        return Some(step);
    }

    let summary = format!("The policies of {} do not allow {}, but it passes", decision.end.name, decision.packet);
    let fix = "Run `trunkline check` on its host to find unprotected interfaces and rules that are not in force";
    Some(Step { summary, status: Status::Warning, cause: None, ..step }.defer_to_check(fix))
}

/// Returns the first end at which a policy drops pings between the source and the destination, if any.
pub(crate) fn drops_pings(leg: &Leg<'_>) -> Option<Direction> {
    [Direction::Egress, Direction::Ingress].into_iter().find(|direction| {
        decide(leg, *direction, Protocol::Icmp).is_some_and(|decision| !decision.verdict.is_allowed())
    })
}

/// Returns the step for the policies of `end` on `flow`, or `None` if it is not isolated.
pub(crate) fn predict(cx: &RequestContext<'_>, end: &PathEnd<'_>, direction: Direction, flow: Flow) -> Option<Step> {
    let (own, other) = match direction {
        Direction::Egress => (flow.source, flow.destination.ip()),
        Direction::Ingress => (None, flow.source?),
    };
    let destination = cx.inventory.socket_behind(end, flow.protocol, flow.destination);
    let port = if direction == Direction::Ingress { destination.port() } else { flow.destination.port() };
    let decision = evaluate_end(cx, end, direction, flow.protocol, own, other, port)?;
    decision.step(cx)
}

/// Returns the failing step if policies keep the DNS server from forwarding the queries of `end` to any of `servers`.
pub(crate) fn stops_forwarding(cx: &RequestContext<'_>, end: &PathEnd<'_>, servers: &[IpAddr]) -> Option<Step> {
    let allowed = cx.inventory.policies.dns_servers(&identity(end.endpoint()?))?;
    if servers.iter().any(|server| allowed.iter().any(|range| range.contains(server))) {
        return None;
    }

    let flow = cx.flow(Protocol::Udp, None, (*servers.first()?, plan::dns::PORT).into());
    predict(cx, end, Direction::Egress, flow).filter(|step| step.status == Status::Failed)
}

fn decide<'a>(leg: &Leg<'a>, direction: Direction, protocol: Protocol) -> Option<Decision<'a>> {
    if leg.cx.inventory.policies.is_empty() || leg.from.site == leg.to.site {
        return None;
    }

    let (end, own, other, port) = match direction {
        Direction::Egress => {
            let source = leg.trail.first().map(|hop| hop.seen.source.ip()).or(leg.flow.source);
            (leg.from, source, leg.flow.destination.ip(), leg.flow.destination.port())
        }
        Direction::Ingress => {
            let (source, destination) = arrival(leg)?;
            let destination = leg.cx.inventory.socket_behind(leg.to, protocol, destination);
            (leg.to, Some(destination.ip()), source, destination.port())
        }
    };
    evaluate_end(leg.cx, end, direction, protocol, own, other, port)
}

/// Evaluates the policies of `end` for a packet between its address `own` and `other`, with the destination `port`.
fn evaluate_end<'a>(
    cx: &RequestContext<'a>,
    end: &'a PathEnd<'a>,
    direction: Direction,
    protocol: Protocol,
    own: Option<IpAddr>,
    other: IpAddr,
    port: u16,
) -> Option<Decision<'a>> {
    let inventory = cx.inventory;
    let owner = own.and_then(|own| end.endpoints.iter().copied().find(|endpoint| has_address(endpoint, own)));
    let endpoint = owner.or(end.endpoint()).filter(|endpoint| endpoint.exposed.is_none())?;
    if direction == Direction::Egress && port == plan::dns::PORT && endpoint.name_servers.contains(&other) {
        return None;
    }

    // Selectors do not apply to the egress interface, which has other addresses.
    let neighbors = if owner.is_some() || own.is_none() { inventory.network(&endpoint.network_id) } else { None };
    let peer = neighbors.and_then(|network| network.endpoints.iter().find(|peer| has_address(peer, other)));

    let (number, port, service) = match protocol {
        Protocol::Tcp => (IPPROTO_TCP, port, format!("TCP port {port}")),
        Protocol::Udp => (IPPROTO_UDP, port, format!("UDP port {port}")),
        Protocol::Icmp if other.is_ipv4() => (IPPROTO_ICMP, 0, "ICMP".to_owned()),
        Protocol::Icmp => (IPPROTO_ICMPV6, 0, "ICMP".to_owned()),
    };
    let name = peer.map_or_else(|| other.to_string(), |peer| format!("{} ({other})", peer.name));

    let subject = identity(endpoint);
    let peer = peer.map(identity);
    let packet = Packet { subject: &subject, direction, address: other, peer: peer.as_ref(), protocol: number, port };
    let verdict = evaluate_port(inventory, endpoint, &packet);
    Some(Decision { end, subject, direction, packet: format!("{service} {} {name}", direction.preposition()), verdict })
}

/// Returns whether the policies of `endpoint` allow pings to or from `address`.
pub fn allows_ping(inventory: &Inventory, endpoint: &EndpointView, direction: Direction, address: IpAddr) -> bool {
    let network = inventory.network(&endpoint.network_id);
    let peer = network.and_then(|network| network.endpoints.iter().find(|peer| has_address(peer, address)));
    let peer = peer.map(identity);

    let protocol = if address.is_ipv4() { IPPROTO_ICMP } else { IPPROTO_ICMPV6 };
    let packet = Packet { subject: &identity(endpoint), direction, address, peer: peer.as_ref(), protocol, port: 0 };
    evaluate_port(inventory, endpoint, &packet).is_allowed()
}

/// Evaluates a packet of `endpoint` against the policies of all endpoints that share the port that it passes.
pub(crate) fn evaluate_port<'a>(inventory: &'a Inventory, endpoint: &EndpointView, packet: &Packet<'_>) -> Verdict<'a> {
    let compiled = &inventory.policies;
    let mut verdict = evaluate(compiled.policies(), compiled.subnets(), packet);
    for sibling in inventory.sharing_egress(endpoint, packet.address) {
        let shared = Packet { subject: &identity(sibling), peer: None, ..*packet };
        verdict = verdict.union(evaluate(compiled.policies(), compiled.subnets(), &shared));
    }
    verdict
}

fn has_address(endpoint: &EndpointView, address: IpAddr) -> bool {
    endpoint.ips().any(|own| own == address)
}

/// Returns the addresses that ingress rules see, which is after a published port was translated.
fn arrival(leg: &Leg<'_>) -> Option<(IpAddr, SocketAddr)> {
    let host = &leg.to.site.as_ref()?.host;
    let Some(last) = leg.trail.last() else {
        let source = unsent_source(leg)?;
        let published = leg.cx.inventory.published(host, leg.flow.protocol, leg.flow.destination);
        return Some((source, published.map_or(leg.flow.destination, |(_, to)| to)));
    };

    let mut destination = last.seen.destination;
    let is_direct = leg.to.endpoints.iter().any(|endpoint| has_address(endpoint, destination.ip()));
    if last.at.site.space == Space::Host
        && !is_direct
        && let Some((_, to)) = leg.cx.inventory.published(host, leg.flow.protocol, destination)
    {
        destination = to;
    }

    Some((last.seen.source.ip(), destination))
}

/// Returns the source address of a request from the destination's own host, whose rules drop it before it is seen.
fn unsent_source(leg: &Leg<'_>) -> Option<IpAddr> {
    let origin = leg.origin?;
    let to = leg.to.site.as_ref()?;
    let state = leg.capture.states.get(origin)?;
    let is_stopped = state.blocks.iter().any(is_enforced_by);
    if origin.space != Space::Host || origin.host != to.host || !is_stopped {
        return None;
    }

    match leg.cx.route_to(origin, leg.flow.destination.ip())? {
        Route::Via { source, .. } => leg.flow.source.or(source),
        _ => leg.flow.source.or(Some(leg.flow.destination.ip())),
    }
}

pub(crate) fn identity(endpoint: &EndpointView) -> Identity {
    let network = endpoint.network.clone();
    if endpoint.identity_unknown {
        return Identity { network, container: None };
    }

    let container = &endpoint.container;
    let name = match &container.name {
        Some(name) if endpoint.runtime().is_some() && !container.rootless => name.as_str(),
        _ => endpoint.name.as_str(),
    };
    let workload = Workload {
        name: name.to_owned(),
        namespace: container.namespace.as_ref().map_or(Workload::DEFAULT_NAMESPACE, Name::as_str).to_owned(),
        labels: endpoint.secret_labels.for_selectors(&endpoint.labels),
    };
    Identity { network, container: Some(workload) }
}

impl Decision<'_> {
    fn step(&self, cx: &RequestContext<'_>) -> Option<Step> {
        let Self { end, direction, packet, .. } = self;
        let name = &end.name;
        let site = end.site.as_ref()?;
        let place = cx.place(site);
        let isolating = match &self.verdict {
            Verdict::NotIsolated => return None,
            Verdict::Allowed { policy, rule } => {
                let summary = format!("Policy {} allows {packet} by its {direction} rule {}", policy.name, rule + 1);
                return Some(Step::ok(StepKind::Firewall, place, summary).notes(self.rules(policy).nth(*rule)));
            }
            Verdict::Dropped { isolated_by } => isolated_by,
        };

        let names = step::list(isolating.iter().map(|policy| &policy.name));
        let subject = if isolating.len() == 1 { "Policy" } else { "Policies" };
        let verb = if isolating.len() == 1 { "isolates" } else { "isolate" };
        let summary = format!("{subject} {names} {verb} {name}, and no {direction} rule allows {packet}");

        let mut rules: Vec<String> = isolating.iter().flat_map(|policy| self.rules(policy)).collect();
        if rules.len() > MAX_LISTED {
            let omitted = rules.len() - MAX_LISTED;
            rules.truncate(MAX_LISTED);
            rules.push(format!("{omitted} more rules do not match either"));
        }

        let step = Step::failed(StepKind::Firewall, Cause::PolicyDrop, place, summary).notes(rules);
        Some(match self.subject.container {
            Some(_) if !isolating.iter().any(|policy| policy.selector.matches(&self.subject)) => step
                .note(format!("The labels of {name} are unknown or come from its image, so no rule applies to it"))
                .defer_to_check("Run `trunkline check` on its host, and follow the hint"),
            Some(_) => step.with_fix(format!("Add an {direction} rule for it, and apply the policy again")),
            None => step
                .note(format!("The name and labels of {name} are not known yet, so it is treated as selected"))
                .with_fix("Check that the daemon on its host can reach Docker's API"),
        })
    }

    fn rules(&self, policy: &Policy) -> impl Iterator<Item = String> {
        let direction = self.direction;
        let name = &policy.name;
        let rules = policy.rules(direction).unwrap_or_default().iter().zip(1..);
        rules.map(move |(rule, number)| format!("{name}, {direction} rule {number}: {}", rule.describe(direction)))
    }
}
