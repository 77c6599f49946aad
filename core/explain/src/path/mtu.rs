//! Tests whether full-size packets pass a path that small ones do.

use std::collections::BTreeSet;

use model::FindingCode;

use crate::capture::{Hop, Leg, ProbeCapture, narrate, to_trace, trail};
use crate::context::RequestContext;
use crate::diagnose::{counted_block, firewall_block};
use crate::inventory::Site;
use crate::lookup::known;
use crate::observer::{Action, Answer, Class, Flow, Space};
use crate::report::step;
use crate::{Cause, Place, Protocol, Status, Step, StepKind, network_policy};

/// A size that every link carries, in bytes.
const SMALL: u32 = 68;
/// A size above every MTU, which stands for the largest packet that the sender would send.
const FULL: u32 = 65_535;
/// The number of sizes that one step of the search tries.
const SIZES_PER_STEP: u32 = 12;
/// The MTU that IPv4 guarantees in practice (RFC 791). A lower limit is a filter for large pings.
const MIN_PLAUSIBLE: u32 = 576;
/// The size of the IP and TCP headers without options, in bytes.
const TCP_IPV4_HEADERS: u32 = 40;
const TCP_IPV6_HEADERS: u32 = 60;
const WAIT_MS: u32 = 1000;
const SEARCH_WAIT_MS: u32 = 400;

struct Test<'a> {
    cx: &'a RequestContext<'a>,
    sites: BTreeSet<Site>,
    source: &'a Site,
    destination: Option<&'a Site>,
    /// Whether a network policy drops the pings on the destination's host.
    is_isolated: bool,
    flow: Flow,
}

/// Returns the MTU step for the working path of a request.
pub(crate) fn test(leg: &Leg<'_>) -> Option<Step> {
    let cx = leg.cx;
    let capture = leg.capture;
    let trail = leg.trail;
    let destination = leg.to.site.as_ref();
    let first = trail.first().filter(|hop| hop.seen.outgoing && hop.at.link.kind != "loopback")?;
    let flow = cx.flow(Protocol::Icmp, capture.flow.source, (capture.flow.destination.ip(), 0).into());
    let place = cx.place_of(first.at);

    let isolated = network_policy::drops_pings(leg);
    if isolated == Some(policy::Direction::Egress) {
        // The step has no cause, because a deliberate policy must not make every report inconclusive.
        let summary =
            format!("The path MTU is not tested, because a policy keeps {} from sending pings", leg.from.name);
        return Some(Step::ok(StepKind::Mtu, place, summary).with_status(Status::Unknown));
    }

    let sites = capture.states.keys().cloned().collect();
    let test = Test { cx, sites, source: first.at.site, destination, is_isolated: isolated.is_some(), flow };
    let (mtu, answered) = test.echo(flow, vec![FULL], WAIT_MS)?;
    if answered.contains(&mtu) {
        return Some(passes(place, capture, mtu));
    }

    let (watched, mtu, passed) = test.watch(vec![FULL, SMALL], WAIT_MS)?;
    if passed.contains(&mtu) {
        return Some(passes(place, capture, mtu));
    }
    if passed.is_empty() {
        return Some(untested(place, capture));
    }

    if let Some(step) = test.size_filter(&watched) {
        // A rule against large pings does not affect other protocols.
        let is_for_icmp = step.is_icmp_rule;
        let step = step.note(format!("Small packets pass, but those of {mtu} bytes do not"));
        return Some(if is_for_icmp && capture.flow.protocol != Protocol::Icmp {
            untested(place, capture)
        } else {
            step
        });
    }

    let largest = test.search(mtu);
    if largest < MIN_PLAUSIBLE && destination.is_none() {
        return Some(untested(place, capture));
    }
    let step = too_large(cx, trail, mtu, largest).notes(last_seen(cx, &watched, first.at.site, mtu));
    Some(allow_for_segment_size(step, capture, largest))
}

/// Returns the step for a path on which pings of `mtu` bytes pass, possibly after an ICMP error lowered their size.
fn passes(place: Place, capture: &ProbeCapture, mtu: u32) -> Step {
    let Some(size) = tcp_packet_size(capture).filter(|size| *size > mtu) else {
        return Step::ok(StepKind::Mtu, place, format!("Full-size pings of {mtu} bytes pass"));
    };

    Step::ok(StepKind::Mtu, place, format!("TCP agrees on packets of {size} bytes, but the path carries only {mtu}"))
        .warn(Cause::MtuExceeded)
        .note("The source gets an ICMP error for larger ones. Downloads hang unless the destination gets one too")
        .with_fix(format!("Clamp the TCP MSS on the router before the narrow link, or lower the source's MTU to {mtu}"))
}

/// Returns the size of the largest packets that the handshake in `capture` allows.
fn tcp_packet_size(capture: &ProbeCapture) -> Option<u32> {
    let headers = if capture.flow.destination.is_ipv4() { TCP_IPV4_HEADERS } else { TCP_IPV6_HEADERS };
    // Each direction is limited by the segment size that the other side announces.
    let request_mss = capture.hops_of(Class::Request).filter_map(|hop| hop.seen.mss).min()?;
    let reply_mss = capture.hops_of(Class::Reply).filter_map(|hop| hop.seen.mss).min()?;
    Some(u32::from(request_mss.min(reply_mss)) + headers)
}

fn untested(place: Place, capture: &ProbeCapture) -> Step {
    if capture.flow.protocol != Protocol::Icmp {
        // Many servers ignore pings. The step has no cause, so that it does not put a working service in doubt.
        let summary = "The path MTU is not tested, because the destination or a firewall ignores full-size pings";
        return Step::ok(StepKind::Mtu, place, summary).with_status(Status::Unknown);
    }

    let summary = "Small packets pass, but the path MTU cannot be verified";
    Step::failed(StepKind::Mtu, Cause::MtuUnverified, place, summary)
        .with_status(Status::Unknown)
        .note("The test needs full-size pings, which the destination or a firewall ignores")
        .with_fix("Test a port of the service instead, or allow large ICMP echo requests")
}

/// Reduces `step` to a warning if the TCP segments of `capture` fit in packets of `largest` bytes.
fn allow_for_segment_size(step: Step, capture: &ProbeCapture, largest: u32) -> Step {
    let Some(size) = tcp_packet_size(capture).filter(|size| *size <= largest) else { return step };
    step.with_status(Status::Warning)
        .note(format!("TCP is not affected, because its packets have at most {size} bytes"))
}

impl Test<'_> {
    /// Returns the sender's path MTU, and the sizes that got a reply.
    fn echo(&self, flow: Flow, sizes: Vec<u32>, wait_ms: u32) -> Option<(u32, Vec<u32>)> {
        match self.cx.act(self.source, Action::Echo { flow, sizes, wait_ms })? {
            Answer::Echoes { mtu, answered } => Some((mtu, answered)),
            _ => None,
        }
    }

    /// Like `echo`, but if the destination's firewall ignores all echo requests, returns the sizes that arrived there.
    fn watch(&self, sizes: Vec<u32>, wait_ms: u32) -> Option<(ProbeCapture, u32, Vec<u32>)> {
        let flow = self.cx.flow(Protocol::Icmp, self.flow.source, self.flow.destination);
        let (capture, result) = ProbeCapture::run(self.cx, &self.sites, flow, &[], || self.echo(flow, sizes, wait_ms));
        let (mtu, mut passed) = result?;

        if passed.is_empty() {
            passed =
                capture.hops_of(Class::Request).filter(|hop| self.has_arrived(hop)).map(|hop| hop.seen.size).collect();
        }
        Some((capture, mtu, passed))
    }

    /// Returns whether `hop` is as close to the destination as a ping can get.
    fn has_arrived(&self, hop: &Hop<'_>) -> bool {
        let Some(to) = self.destination else { return false };
        let is_on_host = hop.at.site.host == to.host && hop.seen.tunnel.is_none();
        !hop.seen.outgoing && (hop.at.site == to || (self.is_isolated && is_on_host))
    }

    /// Looks for a firewall rule or qdisc that drops the full-size packet, if the small one of `watched` got a reply.
    fn size_filter(&self, watched: &ProbeCapture) -> Option<Step> {
        if !watched.hops_of(Class::Reply).any(|hop| hop.at.site == self.source && !hop.seen.outgoing) {
            return None;
        }

        let flow = self.cx.flow(Protocol::Icmp, self.flow.source, self.flow.destination);
        let traced = to_trace(self.cx, watched);
        let (capture, _) =
            ProbeCapture::run(self.cx, &self.sites, flow, &traced, || self.echo(flow, vec![FULL], SEARCH_WAIT_MS));

        // Other traffic also increases counters, so trust only those of the host on which the packet disappeared.
        let last = |class, origin| trail::of_class(&capture, origin, class).last().map(|hop| hop.at.site.host.clone());
        let host = last(Class::Reply, self.destination).or_else(|| last(Class::Request, Some(self.source)));
        let host = host.unwrap_or_else(|| self.source.host.clone());
        firewall_block(self.cx, &capture).or_else(|| counted_block(self.cx, &capture, &host))
    }

    /// Finds the largest size below `failed` that passes.
    fn search(&self, mut failed: u32) -> u32 {
        let mut largest = SMALL;
        while failed > largest + 1 {
            let stride = (failed - largest).div_ceil(SIZES_PER_STEP);
            let sizes = (largest..failed).step_by(stride as usize).collect();
            let Some((.., passed)) = self.watch(sizes, SEARCH_WAIT_MS) else { break };
            largest = passed.into_iter().filter(|size| *size < failed).fold(largest, u32::max);
            failed = failed.min(largest + stride);
        }
        largest
    }
}

fn last_seen(cx: &RequestContext<'_>, capture: &ProbeCapture, source: &Site, size: u32) -> Option<String> {
    for (packet, class, origin) in [("reply", Class::Reply, None), ("request", Class::Request, Some(source))] {
        let hops = trail::follow(capture, origin, |seen| seen.class == class && seen.size == size);
        if let Some(&hop) = hops.last() {
            return Some(format!("The full-size {packet} was last seen {}", narrate::position(cx, hop)));
        }
    }
    None
}

/// Returns the bytes that a tunnel adds to the packet at `hop`.
fn overhead(hop: &Hop<'_>) -> u32 {
    hop.seen.tunnel.map_or(0, |tunnel| plan::overlay::overhead(tunnel.source.is_ipv6()))
}

fn too_large(cx: &RequestContext<'_>, trail: &[Hop<'_>], mtu: u32, largest: u32) -> Step {
    let summary = format!("Packets of {mtu} bytes are lost, and the largest that pass have {largest} bytes");
    let fail = |place| Step::failed(StepKind::Mtu, Cause::MtuExceeded, place, summary.clone());

    // A host fragments the tunnel packets that it sends, so only the receiver's MTU can drop those.
    let narrow =
        trail.iter().find(|hop| hop.at.link.mtu < mtu + overhead(hop) && !(hop.seen.outgoing && overhead(hop) > 0));
    if let Some(hop) = narrow {
        let at = hop.at;
        let needed = mtu + overhead(hop);
        // An overlay's own MTU is right, so a container that exceeds it must come down.
        let is_sender_wrong = matches!(at.site.space, Space::Overlay(_))
            && at.state.links.iter().any(|link| link.vxlan.is_some() && link.mtu < mtu);
        let (change, value) = if is_sender_wrong { (trail[0].at, at.link.mtu) } else { (at, needed) };
        return fail(cx.place_of(at))
            .note(format!("The MTU of {} is {}, but the packet needs {needed}", cx.name_of(at), at.link.mtu))
            .with_fix(cx.run_at(change, &format!("ip link set {} mtu {value}", change.link.name)));
    }

    let is_overlay = trail.iter().any(|hop| matches!(hop.at.site.space, Space::Overlay(_)));
    let network =
        trail.first().filter(|hop| is_overlay || hop.at.shares_parent()).and_then(|hop| cx.place_of(hop.at).network);
    // A tunnel's padding can let slightly larger packets pass than the overlay's MTU may be set to. The network's
    // finding then has the value that works. Otherwise, that finding may be about a host that is not on this path.
    if let Some(name) = &network
        && cx.observer.try_option(name, "mtu", &largest.to_string()).is_err()
        && let Some(finding) = known::finding(cx, FindingCode::MtuMismatch, name)
        && let Some(hint) = finding.hint
    {
        return fail(Place::default()).note(step::sentence(&finding.problem)).with_fix(step::sentence(&hint));
    }

    let lower = match network {
        Some(network) => format!("lower that of {network}. {}", cx.set_option(&network, "mtu", &largest.to_string())),
        None => format!("lower the MTU of the sending host to {largest}"),
    };
    fail(Place::default())
        .note("No ICMP error reports the limit, so connections hang when they send large packets")
        .with_fix(format!("Raise the MTU of the network in between by {} bytes, or {lower}", mtu - largest))
}
