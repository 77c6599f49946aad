//! Turns the steps of one path into a report.

use std::net::IpAddr;

use crate::context::RequestContext;
use crate::diagnose::failed_host;
use crate::inventory::PathEnd;
use crate::path::{Path, Tested};
use crate::{Cause, Direction, Party, Protocol, Report, Status, Step, StepKind, Verdict};

/// Builds the report. A success calls the destination `name`.
pub(crate) fn report(
    cx: &RequestContext<'_>,
    path: &Path<'_>,
    name: &str,
    Tested { mut steps, verified }: Tested,
) -> Report {
    let source = party(cx, &path.source, path.from);
    let resolved = if path.to.ip().is_unspecified() { None } else { Some(path.to.ip()) };
    let destination = party(cx, &path.destination, resolved);
    let uninspected = cx.uninspected();

    if let Some(index) = steps.iter().position(|step| step.status == Status::Failed) {
        steps.truncate(index + 1);
        if let Some(runtime) = cx.unknown_runtime() {
            steps[index] = runtime.qualify(steps[index].clone());
        }
        // The packet may well have arrived in a place that nobody could watch.
        if steps[index].cause == Some(Cause::NotInspected) {
            steps[index].status = Status::Unknown;
        }
    } else if let Some(step) = failed_host(cx, &path.source) {
        steps = vec![step];
    } else if !verified && !steps.iter().any(is_open) {
        let summary = format!("No probe could be sent from {}", source.name);
        let step = Step::failed(StepKind::Interface, Cause::NotInspected, source.place.clone(), summary);
        let fix = "Check that the source is running, and that the daemon on its host is running and reachable";
        steps.push(step.with_status(Status::Unknown).with_fix(cx.fix_for_untested(fix)));
    }

    let deciding =
        steps.iter().find(|step| step.status == Status::Failed).or(steps.iter().rfind(|step| is_open(step))).cloned();
    let (verdict, summary) = match &deciding {
        Some(step) => verdict_of(step, &steps),
        None => (Verdict::Reachable, proven(cx, path, name, &steps)),
    };

    if verdict == Verdict::Unreachable && !steps.iter().any(|step| has_reached(step, &destination)) {
        let step =
            Step::ok(StepKind::Socket, destination.place.clone(), format!("{} is not reached", destination.name));
        steps.push(step.with_status(Status::NotReached));
    }

    let (cause, fix) = deciding.map_or((None, None), |step| (step.cause, step.fix));
    let port = (path.protocol != Protocol::Icmp).then_some(path.to.port());
    Report {
        verdict,
        summary,
        cause,
        known: Vec::new(),
        fix,
        partial: !uninspected.is_empty(),
        uninspected,
        source,
        destination,
        protocol: path.protocol,
        port,
        addresses: Vec::new(),
        steps,
    }
}

/// States what a successful test of `path` has shown, and what may still make an application fail.
fn proven(cx: &RequestContext<'_>, path: &Path<'_>, to: &str, steps: &[Step]) -> String {
    let from = if cx.is_from_lan { "A device on the LAN" } else { &path.source.name };
    let port = path.to.port();
    let mut summary = match path.protocol {
        Protocol::Tcp => match &cx.url {
            Some(url) => format!("{from} can connect to {url}"),
            None => format!("{from} can open a TCP connection to port {port} of {to}"),
        },
        Protocol::Udp => format!("{from} gets a reply from UDP port {port} of {to}"),
        Protocol::Icmp => format!("{from} can ping {to}"),
    };

    // A status such as 404 may be just what the user is asking about.
    if let Some(response) = steps.iter().find(|step| step.kind == StepKind::Process && step.status == Status::Ok) {
        summary = format!("{summary}, and {}", response.summary);
    }

    for step in steps {
        let is_unverified = matches!(step.kind, StepKind::Dns | StepKind::Nat) && step.status == Status::Unknown;
        if step.status == Status::Warning || is_unverified {
            summary.push_str(". Warning: ");
            summary.push_str(&step.summary);
        }
    }
    summary
}

fn party(cx: &RequestContext<'_>, end: &PathEnd<'_>, address: Option<IpAddr>) -> Party {
    let place = match &end.site {
        Some(site) => cx.inventory.place(site, |endpoint| end.endpoint().is_some_and(|own| own.id == endpoint.id)),
        None => end.runtime.as_ref().map(|found| found.place(cx)).unwrap_or_default(),
    };
    Party { name: end.name.clone(), address, place }
}

/// Returns whether `step` leaves the verdict open.
fn is_open(step: &Step) -> bool {
    step.status == Status::Unknown && step.cause.is_some()
}

/// Returns whether `step` happens inside the destination, or later.
fn has_reached(step: &Step, destination: &Party) -> bool {
    let is_inside = step.place.container.is_some() && step.place.container == destination.place.container;
    (is_inside && step.kind != StepKind::Process) || step.kind == StepKind::Socket || step.direction == Direction::Reply
}

/// Returns the verdict and the summary that follow from the `deciding` one of `steps`.
fn verdict_of(deciding: &Step, steps: &[Step]) -> (Verdict, String) {
    let summary = deciding.summary.clone();
    if deciding.status != Status::Failed {
        return (Verdict::Inconclusive, summary);
    }
    if deciding.kind == StepKind::Loss {
        return (Verdict::Unreliable, summary);
    }

    match steps.iter().find(|step| step.kind == StepKind::Loss && step.status == Status::Warning) {
        Some(loss) => (Verdict::Unreliable, format!("{}. {summary}", loss.summary)),
        None => (Verdict::Unreachable, summary),
    }
}
