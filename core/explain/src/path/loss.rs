//! Tests whether a path works for some packets only.
//!
//! Bonds and multipath routes choose a link by a hash of the ports, so a fault can hit some flows and spare others.
//! Retransmissions hide such a fault from a single probe.

use crate::capture::{Leg, ProbeCapture, to_trace};
use crate::diagnose::firewall_block;
use crate::observer::{Action, Answer, Class, Flow, Outcome};
use crate::{Cause, Direction, Place, Protocol, Status, Step, StepKind};

/// The number of probes, including the watched one. They find a loss of 10% in 98 of 100 runs.
const PROBES: usize = 40;
/// The most probes to watch in search of one that fails.
const MAX_ROUNDS: usize = 8;
/// The port of the probes that stand in for pings (RFC 863).
const DISCARD_PORT: u16 = 9;

const FIX: &str = "Look for a faulty link in a bond or multipath route, for congestion, and for rate limits";

/// The results of probes on different flows.
pub(crate) struct Sample {
    pub(crate) failed: usize,
    pub(crate) sent: usize,
}

impl Sample {
    /// Repeats the probe of `leg`, which counts as one of the sample. Returns `None` if the source does not answer.
    pub(crate) fn take(leg: &Leg<'_>, was_answered: bool) -> Option<Self> {
        let mut outcomes = send(leg, (1..PROBES).map(|_| new_flow(leg)).collect())?;
        outcomes.retain(|outcome| *outcome != Outcome::PortInUse);
        // A service such as `nc -l` stops listening after its first connection.
        if outcomes.iter().all(|outcome| *outcome == Outcome::Refused) {
            outcomes.clear();
        }

        let failed = outcomes.iter().filter(|outcome| is_failure(leg, outcome)).count();
        Some(Self { failed: failed + usize::from(!was_answered), sent: outcomes.len() + 1 })
    }

    /// Adds the result to the steps of one of the probes.
    pub(crate) fn report(&self, steps: &mut Vec<Step>) {
        let Self { failed, sent } = *self;
        if failed == 0 {
            steps.push(step(format!("{sent} of {sent} probes get a reply")));
            return;
        }

        let loss = step(format!("{failed} of {sent} probes fail"));
        let Some(found) = steps.iter_mut().find(|step| step.status == Status::Failed) else {
            steps.push(Step { status: Status::Failed, cause: Some(Cause::PacketLost), ..loss }.with_fix(FIX));
            return;
        };
        if found.place == Place::default() && matches!(found.cause, Some(Cause::PacketLost | Cause::TunnelBlocked)) {
            found.fix = Some(format!("{FIX} in the network in between"));
        }

        let loss = loss.with_status(Status::Warning).with_direction(Direction::Request);
        steps.insert(0, loss.note("The following steps are those of a probe that failed"));
    }
}

/// Returns the step for a sample that could not be taken.
pub(crate) fn untested() -> Step {
    let step = step("A probe gets a reply, but the loss could not be measured".into()).with_fix("Repeat the command");
    Step { status: Status::Unknown, cause: Some(Cause::NotInspected), ..step }
}

/// Watches single packets on the path of `leg` until one fails.
pub(crate) fn watch_failure(leg: &Leg<'_>) -> Option<(ProbeCapture, Outcome)> {
    let cx = leg.cx;
    let sites = leg.capture.states.keys().cloned().collect();
    let traced = to_trace(leg.cx, leg.capture);

    for _ in 0..MAX_ROUNDS {
        let flow = new_flow(leg);
        let (capture, outcome) = ProbeCapture::run(cx, &sites, flow, &traced, || send(leg, vec![flow])?.pop());
        let Some(outcome) = outcome else { continue };
        if outcome == Outcome::PortInUse || !is_failure(leg, &outcome) {
            continue;
        }

        // The destination retransmits its reply, which can then arrive before the watch ends.
        let is_back = capture.hops_of(Class::Reply).any(|hop| Some(hop.at.site) == leg.origin && !hop.seen.outgoing);
        let is_late = is_back && firewall_block(cx, &capture).is_none();
        if !is_late && capture.states.len() == sites.len() {
            return Some((capture, outcome));
        }
    }
    None
}

/// Tests other flows to a destination on another host that answers pings, because all pings share one flow. Returns the
/// sample and a failed probe if there is loss on the way.
pub(crate) fn beside_pings(leg: &Leg<'_>) -> Option<(Sample, (ProbeCapture, Outcome))> {
    let from = leg.origin?;
    let to = leg.to.site.as_ref()?;
    if from.host == to.host {
        return None;
    }

    let destination = (leg.flow.destination.ip(), DISCARD_PORT).into();
    let leg = &Leg { flow: Flow { protocol: Protocol::Tcp, destination, ..leg.flow }, ..*leg };

    let was_answered = true;
    let sample = Sample::take(leg, was_answered)?;
    // A firewall may drop all of these probes, or limit the rate at which it rejects them.
    if sample.failed == 0 || sample.failed >= sample.sent - 1 {
        return None;
    }

    let (capture, outcome) = watch_failure(leg)?;
    let receiver = capture.states.get(to)?;
    if !receiver.blocks.is_empty() {
        return None;
    }
    Some((sample, (capture, outcome)))
}

/// A probe that stands in for a ping needs no service, so any response will do.
fn is_failure(leg: &Leg<'_>, outcome: &Outcome) -> bool {
    if leg.flow.protocol == leg.capture.flow.protocol {
        *outcome != Outcome::Completed
    } else {
        *outcome == Outcome::Silent
    }
}

fn new_flow(leg: &Leg<'_>) -> Flow {
    leg.cx.flow(leg.flow.protocol, leg.flow.source, leg.flow.destination)
}

fn send(leg: &Leg<'_>, flows: Vec<Flow>) -> Option<Vec<Outcome>> {
    let origin = leg.origin?;
    let Answer::Outcomes(outcomes) = leg.cx.act(origin, Action::Sample(flows))? else { return None };
    Some(outcomes)
}

/// Loss concerns the whole path, so its step follows the reply.
fn step(summary: String) -> Step {
    Step::ok(StepKind::Loss, Place::default(), summary).with_direction(Direction::Reply)
}
