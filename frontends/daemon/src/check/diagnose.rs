//! Runs `explain` on the paths that failed, and reports each cause once.

use std::time::Duration;

use explain::{Cause, Family, Report, Status, Step};
use model::FindingCode;
use model::view::{EndpointView, Finding};

use crate::app::App;
use crate::check::coverage::{self, Coverage};
use crate::check::parallel;
use crate::check::sample::Subject;
use crate::check::sender::Sender;
use crate::check::trial::{Failure, Outcome, Promise, Trial};

/// The most paths that one check diagnoses. Each takes one of the host's watches.
const MAX_DIAGNOSES: usize = 8;
/// The time after which a diagnosis sends no more queries.
const TIME_LIMIT: Duration = Duration::from_secs(30);
const STOPPED: &str = "the container has stopped";

struct Suspect<'a> {
    subject: &'a Subject<'a>,
    promise: Promise,
    failure: Failure<'a>,
}

enum Conclusion {
    Works,
    Untested(String),
    /// The path keeps failing, but without a complete diagnosis, that may be intended or due to load.
    Inconclusive,
    /// The path is broken, at this step if the diagnosis found one.
    Broken(Option<Box<Step>>),
}

/// Adds the results of `trials` to `findings` and `coverage`.
pub(super) fn conclude(app: &App, trials: Vec<Trial<'_>>, findings: &mut Vec<Finding>, coverage: &mut Coverage) {
    let suspects = select(app, trials, findings, coverage);
    let (diagnosed, others) = suspects.split_at(suspects.len().min(MAX_DIAGNOSES));
    let mut conclusions = parallel::map(diagnosed, |suspect| examine(app, suspect, true));
    conclusions.extend(parallel::map(others, |suspect| examine(app, suspect, false)));

    // Report causes before their symptoms.
    let mut results: Vec<_> = suspects.iter().zip(conclusions).collect();
    results.sort_by_key(|(suspect, _)| suspect.promise);

    let mut reported: Vec<(&Suspect<'_>, Option<Box<Step>>)> = Vec::new();
    for (suspect, conclusion) in results {
        match conclusion {
            Conclusion::Works => coverage.count(suspect.promise.name()),
            Conclusion::Untested(reason) => skip(coverage, suspect.subject, suspect.promise, &reason),
            Conclusion::Inconclusive => warn(coverage, suspect.subject, suspect.promise, &suspect.failure.message),
            Conclusion::Broken(step) => {
                coverage.count(suspect.promise.name());
                let is_known = reported.iter().any(|(earlier, known)| {
                    follows_from(suspect, earlier) || is_same_rule(step.as_deref(), known.as_deref())
                });
                if !is_known {
                    findings.push(finding(suspect, step.as_deref()));
                    reported.push((suspect, step));
                }
            }
        }
    }
}

fn skip(coverage: &mut Coverage, subject: &Subject<'_>, promise: Promise, reason: &str) {
    coverage.skip(format!("{} of {}", promise.name(), subject.endpoint.name), reason);
}

fn warn(coverage: &mut Coverage, subject: &Subject<'_>, promise: Promise, message: &str) {
    skip(coverage, subject, promise, "the probe failed, but its cause is unknown");
    coverage.warn(promise.name(), subject.network.name.as_str(), message);
}

/// Returns the failures, starting with those that most need a diagnosis, and records all other trials.
fn select<'a>(app: &App, trials: Vec<Trial<'a>>, findings: &[Finding], coverage: &mut Coverage) -> Vec<Suspect<'a>> {
    let mut ranked: Vec<(usize, Suspect<'a>)> = Vec::new();
    for Trial { subject, promise, outcome } in trials {
        match outcome {
            Outcome::Passed => coverage.count(promise.name()),
            Outcome::Untested(reason) => skip(coverage, subject, promise, &reason),
            Outcome::Inconclusive(_) if has_stopped(app, subject, None) => skip(coverage, subject, promise, STOPPED),
            Outcome::Inconclusive(message) => warn(coverage, subject, promise, &message),
            Outcome::Failed(_) if findings.iter().any(|finding| promise.known_causes().contains(&finding.code)) => {
                skip(coverage, subject, promise, coverage::OTHER_PROBLEM);
            }
            Outcome::Failed(failure) => {
                let suspect = Suspect { subject, promise, failure };
                let similar = ranked.iter().filter(|(_, earlier)| follows_from(&suspect, earlier)).count();
                ranked.push((similar, suspect));
            }
        }
    }

    // Many containers with one fault must not displace another fault.
    ranked.sort_by_key(|(similar, suspect)| (*similar, suspect.promise));
    ranked.into_iter().map(|(_, suspect)| suspect).collect()
}

fn examine(app: &App, Suspect { subject, promise, failure }: &Suspect<'_>, may_diagnose: bool) -> Conclusion {
    // A gateway is probed with ARP, so nothing that stops IP packets can excuse its silence.
    let may_be_intended = *promise != Promise::Gateway;
    if may_be_intended && subject.container().is_locked_down() {
        return Conclusion::Untested("the container's firewall drops even its own packets".into());
    }

    // `explain` does not follow multicast DNS.
    if *promise == Promise::LocalName {
        if (failure.retry)() {
            return Conclusion::Works;
        }
        return if has_stopped(app, subject, None) {
            Conclusion::Untested(STOPPED.into())
        } else {
            Conclusion::Broken(None)
        };
    }

    let report = if may_diagnose { crate::explain::run(app, &failure.request, TIME_LIMIT).ok() } else { None };
    let is_complete = report.as_ref().is_some_and(|report| !report.partial);
    let step = report.and_then(failed_step);
    if let Some(step) = &step
        && may_be_intended
        && is_intended(step)
        && (promise.uses_ping() || !singles_out_dns(step))
    {
        return Conclusion::Untested(clause(&step.summary));
    }

    // Seconds have passed since the first probe, which rules out a busy host and a container that was starting.
    if (failure.retry)() {
        return Conclusion::Works;
    }
    let peer = subject.peers.iter().copied().find(|peer| peer.ips().any(|address| address == failure.target));
    if has_stopped(app, subject, peer) {
        return Conclusion::Untested(STOPPED.into());
    }
    if may_be_intended && !may_diagnose {
        return Conclusion::Untested("no response, and not in this run's sample of diagnoses".into());
    }

    // A router may ignore some of its clients on purpose, so only evidence from inside the cluster proves a fault.
    if *promise == Promise::GatewayTraffic && step.as_ref().is_none_or(|step| step.place.host.is_none()) {
        return Conclusion::Inconclusive;
    }

    let Some(step) = step else {
        if may_be_intended && !is_complete {
            return Conclusion::Inconclusive;
        }
        return Conclusion::Broken(None);
    };
    let is_unrelated = step.cause == Some(Cause::DnsNameNotFound) || (!may_be_intended && is_intended(&step));
    Conclusion::Broken(if is_unrelated { None } else { Some(Box::new(step)) })
}

/// Returns the step that failed. A partial report can show only a rule that drops the probe, or intended silence.
fn failed_step(report: Report) -> Option<Step> {
    let mut steps = report.steps.into_iter();
    if report.partial {
        return steps.find(|step| {
            is_intended(step) || (step.status == Status::Failed && step.cause == Some(Cause::FirewallDrop))
        });
    }
    steps.find(|step| step.status == Status::Failed)
}

/// Returns whether a container at either end of the path has left the network.
fn has_stopped(app: &App, subject: &Subject<'_>, peer: Option<&EndpointView>) -> bool {
    let Ok(network) = app.engine.network(subject.network.id.as_str()) else { return true };
    let mut ends = peer.into_iter().chain([subject.endpoint]);

    !subject.container().links().iter().any(|link| link.index == subject.link)
        || ends.any(|end| !network.endpoints.iter().any(|endpoint| endpoint.id == end.id))
}

/// Returns whether a policy or the container's own settings stop the probe.
fn is_intended(step: &Step) -> bool {
    match step.cause {
        Some(Cause::PolicyDrop | Cause::EchoIgnored) => true,
        Some(
            Cause::FirewallDrop
            | Cause::TrafficControlDrop
            | Cause::KernelDrop
            | Cause::NoRoute
            | Cause::WrongRoute
            | Cause::AsymmetricRoute
            | Cause::ReversePathFilter
            | Cause::AddressMissing
            | Cause::InterfaceDown
            | Cause::InterfaceMissing,
        ) => step.place.container.is_some(),
        _ => false,
    }
}

/// Returns whether a rule names the DNS port. Unlike a general lockdown, that contradicts the container's resolv.conf.
fn singles_out_dns(step: &Step) -> bool {
    let mut words = step.evidence.iter().flat_map(|line| line.split([' ', ',']));
    step.cause == Some(Cause::FirewallDrop) && words.any(|word| word == "53")
}

/// Returns whether the failure of `earlier` is enough to explain that of `suspect`.
fn follows_from(suspect: &Suspect<'_>, earlier: &Suspect<'_>) -> bool {
    let target = earlier.failure.target;
    let is_same_network = suspect.subject.network.id == earlier.subject.network.id;
    match (earlier.promise, suspect.promise) {
        (Promise::Gateway, Promise::Gateway) => {
            suspect.failure.target == target && suspect.subject.network.parent == earlier.subject.network.parent
        }
        (Promise::Gateway, Promise::Upstream) => Sender::Host.router(Family::of(target)) == Some(target),
        (Promise::GatewayTraffic | Promise::Egress, Promise::Upstream) => is_same_network,
        // All networks share the DNS server.
        (Promise::Name, Promise::Name) => true,
        (cause, symptom) => cause == symptom && (is_same_network || suspect.failure.target == target),
    }
}

fn is_same_rule(step: Option<&Step>, other: Option<&Step>) -> bool {
    let Some((step, other)) = step.zip(other) else { return false };
    step.cause == Some(Cause::FirewallDrop) && step.place == other.place && step.evidence == other.evidence
}

fn finding(Suspect { subject, promise, failure }: &Suspect<'_>, step: Option<&Step>) -> Finding {
    let mut finding = Finding::new(promise.code(), model::Subject::Network, &subject.network.name, &failure.message);
    let Some(step) = step else { return finding };
    match step.cause {
        // The diagnosis only repeats the symptom.
        Some(Cause::NeighborUnreachable | Cause::GatewayUnreachable) if *promise == Promise::Gateway => return finding,
        Some(Cause::SwitchDropsMac | Cause::MacConflict) => finding.code = FindingCode::MacAddressFiltered,
        _ => {}
    }

    finding.problem = format!("{}: {}", finding.problem, clause(&step.summary));
    if step.cause == Some(Cause::FirewallDrop)
        && let Some(rule) = step.evidence.first()
    {
        finding.problem = format!("{} ({rule})", finding.problem);
    }

    if step.cause == Some(Cause::FirewallDrop) && promise.uses_ping() {
        // The diagnosis suggests an exception for pings, which would only hide the fault from the next check.
        finding.hint = Some("change that firewall so that it allows the network's traffic".into());
    } else if let Some(fix) = &step.fix
        && !fix.contains("trunkline check")
    {
        finding.hint = Some(clause(fix));
    }
    finding
}

/// Converts the first letter of a sentence to lowercase, unless it starts an acronym.
fn clause(sentence: &str) -> String {
    let mut text = sentence.to_owned();
    if !sentence.chars().nth(1).is_some_and(char::is_uppercase)
        && let Some(first) = text.get_mut(..1)
    {
        first.make_ascii_lowercase();
    }
    text
}
