//! Tests every address of a name, and combines the results. An application may use any of them.

use std::net::IpAddr;

use model::Family;

use crate::context::RequestContext;
use crate::names::destination::Candidate;
use crate::observer::{Action, Answer, Outcome, Route};
use crate::path::Path;
use crate::{AddressResult, Cause, Error, Protocol, Report, Status, Step, StepKind, Verdict};

/// The most addresses whose path is followed step by step, which takes seconds if it fails. Others are only probed.
const MAX_FOLLOWED: usize = 4;
/// How often an address that is not followed is probed before it counts as silent.
const SAMPLES: usize = 2;
/// The most probes in one query. A host ignores those beyond its own limit, which would make them look lost.
const BATCH_SIZE: usize = 32;

/// Returns the report of the address with the worst result, extended with the results of all `candidates`.
pub(crate) fn test<'a>(
    cx: &RequestContext<'_>,
    path: &Path<'_>,
    candidates: Vec<Candidate<'a>>,
    follow: impl Fn(Candidate<'a>) -> Result<Report, Error>,
) -> Result<Report, Error> {
    let is_single = candidates.len() == 1;
    let (mut usable, mut unused): (Vec<_>, Vec<_>) =
        candidates.into_iter().partition(|candidate| is_single || can_use(cx, path, candidate.address));
    if usable.is_empty() && !unused.is_empty() {
        usable.push(unused.remove(0));
    }

    let answered = if usable.len() > MAX_FOLLOWED { sample(cx, path, &usable) } else { None };
    if let Some(answered) = &answered {
        usable.sort_by_key(|candidate| candidate.is_intended() && answered.contains(&candidate.address));
    }

    let mut reports = Vec::new();
    let mut results = Vec::new();
    for candidate in usable {
        let result = untested(cx, &candidate, "No probe could be sent");
        // Simulated requests cannot be sampled.
        if reports.len() >= MAX_FOLLOWED && path.source.site.is_some() {
            results.push(sampled(result, path.protocol, answered.as_deref()));
            continue;
        }
        let report = follow(candidate)?;
        let Report { verdict, cause, .. } = report;
        results.push(AddressResult { verdict: Some(verdict), cause, summary: report.summary.clone(), ..result });
        reports.push(report);
    }
    for candidate in &unused {
        let reason = format!("{} has no {} route to it", path.source.name, Family::of(candidate.address));
        results.push(untested(cx, candidate, &reason));
    }

    if let Some(report) = browser_fallback(cx, &path.destination.name, &reports, &results) {
        return Ok(Report { addresses: results, ..report });
    }

    let worst = reports.into_iter().min_by_key(rank);
    let report = worst.ok_or_else(|| Error::Invalid(format!("{} has no address", path.destination.name)))?;
    Ok(if is_single { report } else { combine(cx, &path.destination.name, report, results) })
}

/// Returns false if applications skip `address` at once, because the source does not use its family to get there.
fn can_use(cx: &RequestContext<'_>, path: &Path<'_>, address: IpAddr) -> bool {
    let source = &path.source;
    let this = cx.this_host();
    let site = match &source.site {
        Some(site) => site,
        // The host sends the probes that are not simulated.
        None if cx.is_from_lan && cx.inventory.owner(address, source).is_none() => &this,
        None => return true,
    };
    let is_on_link = source.endpoints.iter().flat_map(|endpoint| &endpoint.addresses).any(|own| own.contains(&address));
    // In these cases, a missing route is a fault.
    if is_on_link || (address.is_ipv4() && !source.lacks_ipv4()) {
        return true;
    }

    match cx.route_to(site, address) {
        Some(Route::Missing | Route::Rejected(_)) => false,
        Some(Route::Via { source: Some(IpAddr::V6(own)), .. }) => !own.is_unicast_link_local(),
        _ => true,
    }
}

/// Probes all addresses, and returns those that reply. Returns `None` if the source cannot send.
fn sample(cx: &RequestContext<'_>, path: &Path<'_>, candidates: &[Candidate<'_>]) -> Option<Vec<IpAddr>> {
    let site = path.source.site.as_ref()?;
    // A container's route to each address selects the source address.
    let from = path.from.filter(|_| !site.space.is_container());
    let mut answered = Vec::new();
    let mut pending: Vec<IpAddr> = candidates.iter().map(|candidate| candidate.address).collect();
    for _ in 0..SAMPLES {
        for batch in pending.chunks(BATCH_SIZE) {
            let flows = batch.iter().map(|to| cx.flow(path.protocol, from, (*to, path.to.port()).into()));
            let Answer::Outcomes(outcomes) = cx.act(site, Action::Sample(flows.collect()))? else { return None };
            for (address, outcome) in batch.iter().zip(outcomes) {
                if outcome == Outcome::Completed {
                    answered.push(*address);
                }
            }
        }
        pending.retain(|address| !answered.contains(address));
    }
    Some(answered)
}

fn untested(cx: &RequestContext<'_>, candidate: &Candidate<'_>, summary: &str) -> AddressResult {
    AddressResult {
        address: candidate.address,
        name: candidate.end.name.clone(),
        host: candidate.end.site.as_ref().map(|site| cx.inventory.host_name(&site.host)),
        verdict: None,
        cause: None,
        summary: summary.to_owned(),
    }
}

/// Completes the result for an address that was not followed.
fn sampled(result: AddressResult, protocol: Protocol, answered: Option<&[IpAddr]>) -> AddressResult {
    let (verdict, cause, summary) = match answered {
        None => (Verdict::Inconclusive, Some(Cause::NotInspected), "No probe could be sent"),
        Some(answered) if answered.contains(&result.address) => (Verdict::Reachable, None, "A probe gets a reply"),
        Some(_) if protocol == Protocol::Udp => (Verdict::Inconclusive, Some(Cause::NoReply), "Nothing replies"),
        Some(_) => (Verdict::Unreachable, Some(Cause::PacketLost), "The probes fail. To see why, test this address"),
    };
    AddressResult { verdict: Some(verdict), cause, summary: summary.to_owned(), ..result }
}

/// Orders reports by how much attention they need, most first.
fn rank(report: &Report) -> u8 {
    match report.verdict {
        Verdict::Unreachable | Verdict::Unreliable => 0,
        Verdict::Inconclusive => 1,
        Verdict::Reachable if report.steps.iter().any(|step| step.status == Status::Warning) => 2,
        Verdict::Reachable => 3,
    }
}

/// Returns the family in which all addresses fail, if all those in the other family work.
fn failing_family(results: &[AddressResult]) -> Option<Family> {
    let failed = results.iter().find(|result| result.verdict == Some(Verdict::Unreachable))?;
    let family = Family::of(failed.address);
    for result in results {
        let expected = if Family::of(result.address) == family { Verdict::Unreachable } else { Verdict::Reachable };
        if result.verdict.is_some_and(|verdict| verdict != expected) {
            return None;
        }
    }
    results.iter().any(|result| result.verdict == Some(Verdict::Reachable)).then_some(family)
}

/// Returns the report for IPv4, whatever its verdict, if a URL does not connect over IPv6. Browsers try both
/// (RFC 8305).
fn browser_fallback(
    cx: &RequestContext<'_>,
    name: &str,
    reports: &[Report],
    results: &[AddressResult],
) -> Option<Report> {
    let (ipv6, ipv4): (Vec<_>, Vec<_>) = results.iter().cloned().partition(|result| result.address.is_ipv6());
    if cx.url.is_none() || ipv6.iter().any(|result| result.verdict.is_some_and(|it| it != Verdict::Unreachable)) {
        return None;
    }

    let is_ipv6 = |report: &&Report| report.destination.address.is_some_and(|address| address.is_ipv6());
    let mut steps = reports.iter().filter(is_ipv6).flat_map(|report| &report.steps);
    let failure = steps.find(|step| step.status == Status::Failed)?;
    // They keep a connection that succeeds, whatever the server then responds.
    if failure.kind == StepKind::Process {
        return None;
    }

    let worst = reports.iter().filter(|report| !is_ipv6(report)).min_by_key(|report| rank(report))?;
    let mut report = combine(cx, name, worst.clone(), ipv4);
    if matches!(report.verdict, Verdict::Unreachable | Verdict::Unreliable) {
        return Some(report);
    }

    let summary = format!("Only IPv6 fails, so browsers use IPv4. {}", failure.summary);
    report.summary = format!("{}. Warning: {summary}", report.summary);
    report.steps.push(Step { summary, status: Status::Warning, ..failure.clone() });
    Some(report)
}

fn combine(cx: &RequestContext<'_>, name: &str, mut report: Report, mut results: Vec<AddressResult>) -> Report {
    let count = |verdict| results.iter().filter(|result| result.verdict == Some(verdict)).count();
    let tested = results.iter().filter(|result| result.verdict.is_some()).count();
    let failed = count(Verdict::Unreachable) + count(Verdict::Unreliable);
    if failed > 0 && tested > 1 && count(Verdict::Unreachable) < tested {
        let verb = if failed == 1 { "fails" } else { "fail" };
        report.verdict = Verdict::Unreliable;
        report.cause = report.cause.or(Some(Cause::PacketLost));
        report.summary = match failing_family(&results) {
            Some(family) => format!("Only {family} fails. {}", report.summary),
            None => format!("{failed} of the {tested} addresses of {name} {verb}. {}", report.summary),
        };
    } else if report.verdict == Verdict::Reachable && count(Verdict::Inconclusive) > 0 {
        report.verdict = Verdict::Inconclusive;
        report.cause = Some(Cause::NotInspected);
        report.summary = format!("Not all addresses of {name} could be verified");
    }

    results.sort_by_key(|result| result.address);
    let uninspected = cx.uninspected();
    Report { addresses: results, partial: !uninspected.is_empty(), uninspected, ..report }
}
