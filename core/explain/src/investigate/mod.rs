//! Turns a request into the paths to test, one for each address of the destination.

mod sender;
mod several;
mod verdict;

use std::net::{Ipv4Addr, SocketAddr};

use model::Family;

use self::sender::{find_source, source_obstacle, without_exposed};
use crate::context::RequestContext;
use crate::device::exposed::Exposed;
use crate::diagnose::ports;
use crate::inventory::{Inventory, PathEnd};
use crate::lookup::floating::Floating;
use crate::lookup::{containers, floating, known, shared};
use crate::names::destination::{Candidate, Destination, Search};
use crate::names::mdns;
use crate::observer::{Observer, Space};
use crate::path::{Path, Tested, multicast, processes, source};
use crate::{Cause, Error, Place, Report, Request, Status, Step, StepKind, Target, Url, Verdict, device, web};

/// Tests whether the request's source can reach its destination, and explains the result.
///
/// # Errors
/// Fails if the request is malformed or ambiguous, or if its source does not exist. A host that does not answer is not
/// an error: the report is then marked as partial.
pub fn explain(request: &Request, inventory: &Inventory, observer: &dyn Observer) -> Result<Report, Error> {
    let mut cx = RequestContext::new(inventory, observer);
    cx.url = request.url()?;
    cx.is_from_lan = request.source.is_empty();
    let mut first = investigate(&cx, request)?;
    if first.verdict != Verdict::Reachable {
        first.known = known::findings(&cx, &first);
        return Ok(first);
    }
    if let Some(caveat) = multicast_caveat(&cx, &first) {
        first.summary = format!("{}. {caveat}", first.summary);
    }

    let Some((next, step)) = cx.redirect.take() else { return Ok(first) };
    cx.url = Some(next);
    let mut second = investigate(&cx, request)?;
    if second.verdict == Verdict::Reachable {
        let Some((_, further)) = cx.redirect.take() else { return Ok(first) };
        second.verdict = Verdict::Inconclusive;
        second.cause = Some(Cause::HttpRedirect);
        second.summary = further.summary;
    }

    // The usual advice about a port would lead back to the first URL.
    if !matches!(second.cause, Some(Cause::HttpError | Cause::TlsFailed)) {
        let fix =
            "Turn off the redirect or correct the base URL in the application, or make it serve and publish that port";
        second.fix = Some(fix.into());
    }
    second.summary = format!("{}. {}", step.summary, second.summary);
    second.steps.insert(0, Step::ok(step.kind, step.place, step.summary));
    Ok(second)
}

/// Says how to test the one step of a `.local` URL that no probe on this host can: the way of a device's query.
fn multicast_caveat(cx: &RequestContext<'_>, report: &Report) -> Option<String> {
    let url = cx.url.as_ref().filter(|url| cx.is_from_lan && mdns::label(&url.host).is_some())?;
    let by_address = Url { host: report.destination.address?.to_string(), ..url.clone() };
    Some(format!("If a device opens only {by_address}, its VPN, access point or switch may block multicast DNS"))
}

fn investigate<'a>(cx: &'a RequestContext<'a>, request: &Request) -> Result<Report, Error> {
    let target = match &cx.url {
        Some(url) => url.target(),
        None => Target::parse(&request.destination)?,
    };
    let name = target.name.as_str();
    let (source, from) = find_source(cx, &request.source)?;
    let source = without_exposed(cx, source, from)?;
    let unresolved = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), target.port);
    let path = Path {
        source,
        destination: PathEnd::outside(name),
        protocol: target.protocol,
        from,
        to: unresolved,
        entry: None,
    };
    let stop = |steps| Ok(verdict::report(cx, &path, name, Tested { steps, verified: false }));

    if let Some(step) = source_obstacle(cx, &path.source, name) {
        return stop(vec![step]);
    }

    let family = request.family.or(from.map(Family::of));
    let search = Search { cx, source: &path.source, name, family, only_dns: request.dns };
    let candidates = match search.run()? {
        Destination::Addresses(candidates) => candidates,
        Destination::Missing(mut steps) => {
            if let Some(lookup) = steps.last_mut() {
                shared::correct_lookup(cx, &path.source, name, lookup);
            }
            return stop(steps);
        }
    };

    let has_replicas = candidates.windows(2).any(|pair| pair[0].end.name != pair[1].end.name);
    several::test(cx, &path, candidates, |Candidate { end, address, steps, unresolved }| {
        let mut path = Path { destination: end, to: SocketAddr::new(address, target.port), ..path.clone() };
        let remark = source::follow_route(cx, &mut path);
        let mut tested = follow(cx, request, name, &mut path, steps)?;
        if let Some(step) = tested.steps.iter_mut().find(|step| step.status == Status::Failed) {
            shared::correct_path(cx, &path.source, &path.destination, (address, own_port(cx, &path)), step);
        }
        if let Some(lookup) = unresolved {
            add_failed_lookup(cx, &path, name, lookup, &mut tested);
        }
        let shown = if has_replicas { name } else { &path.destination.name };
        let mut report = verdict::report(cx, &path, shown, tested);
        if let Some(remark) = remark {
            report.summary = format!("{}. {remark}", report.summary);
        }
        Ok(report)
    })
}

/// Returns the port of the destination's container to which the request's port leads.
fn own_port(cx: &RequestContext<'_>, path: &Path<'_>) -> u16 {
    let end = &path.destination;
    let exposed = end.endpoint().and_then(|endpoint| endpoint.exposed.as_ref());
    let forward =
        exposed.zip(path.protocol.with_ports()).and_then(|(it, protocol)| it.forward(protocol, path.to.port()));
    if let Some(forward) = forward {
        return forward.service_port;
    }

    let host = end.site.as_ref().filter(|_| !end.has_address(path.to.ip())).map(|site| &site.host);
    match host.and_then(|host| cx.inventory.published(host, path.protocol, path.to)) {
        Some((_, to)) => to.port(),
        None => cx.inventory.socket_behind(end, path.protocol, path.to).port(),
    }
}

/// Adds the failed `lookup` of a container's name to the test of its recorded address. A fault of the path comes first,
/// because it may also be the cause of that failure.
fn add_failed_lookup(cx: &RequestContext<'_>, path: &Path<'_>, name: &str, mut lookup: Step, tested: &mut Tested) {
    let problem = format!("{name} does not resolve in {}", path.source.name);
    let evidence = lookup.summary.clone();
    if tested.steps.iter().any(|step| step.status == Status::Failed) {
        let step = Step::ok(StepKind::Dns, lookup.place, format!("{problem}, so its recorded address is used"));
        tested.steps.insert(0, step.with_status(Status::Unknown).note(evidence));
        return;
    }

    shared::correct_lookup(cx, &path.source, name, &mut lookup);
    let mut step = Step { summary: problem, ..lookup }.note(evidence);
    if tested.verified {
        step = step.note(format!("Its address {} is reachable", path.to.ip()));
    }
    if step.fix.is_none() {
        step = step.with_fix("To find out why, repeat the command with --dns");
    }
    tested.steps = vec![step];
}

/// Tests the path to one address of the destination `name`. `steps` say how that address was found.
fn follow<'a>(
    cx: &'a RequestContext<'a>,
    request: &Request,
    name: &str,
    path: &mut Path<'a>,
    mut steps: Vec<Step>,
) -> Result<Tested, Error> {
    let has_failed = |steps: &[Step]| steps.iter().any(|step| step.status == Status::Failed);
    let address = path.to.ip();
    if has_failed(&steps) {
        return Ok(Tested { steps, verified: false });
    }
    if multicast::is_group(address, &path.source) {
        steps.extend(multicast::inspect(cx, request, path)?);
        return Ok(Tested { steps, verified: false });
    }

    if let Some(floating) = Floating::find(cx, address, &path.source) {
        steps.push(floating.step(cx));
        if has_failed(&steps) {
            return Ok(Tested { steps, verified: false });
        }
        if let Some(holder) = floating.holder(cx) {
            path.destination = holder;
        }
    }

    let addressed_host = path.destination.site.clone().filter(|site| site.space == Space::Host);
    select_destination(cx, path);
    if let Some(exposed) = Exposed::find(path) {
        let result = exposed.test(cx, path, |path| test(cx, path))?;
        steps.extend(result.steps);
        return Ok(Tested { steps, verified: result.verified });
    }
    let result = test(cx, path)?;

    if let Some(symptom) = result.steps.iter().find(|step| step.status == Status::Failed)
        && let Some(step) =
            containers::gone(cx, &path.destination, symptom).or_else(|| floating::undeclared(cx, &path.source, address))
    {
        steps.push(step);
        return Ok(Tested { steps, verified: false });
    }

    steps.extend(processes::warnings(cx, path, name));
    if result.verified
        && let Some(site) = addressed_host
        && let Some(protocol) = path.protocol.with_ports()
    {
        steps.extend(ports::displaced(cx, &site.host, protocol, path.to.port()));
    }
    steps.extend(result.steps);
    if let Some(url) = &cx.url
        && !has_failed(&steps)
    {
        steps.push(web::test(cx, path, url));
    }
    Ok(Tested { steps, verified: result.verified })
}

/// Tests a path in the way that its source allows.
fn test<'a>(cx: &'a RequestContext<'a>, path: &mut Path<'a>) -> Result<Tested, Error> {
    match path.source.site {
        Some(_) => Ok(path.test(cx)),
        None if cx.is_from_lan => Ok(device::test(cx, path)),
        None => from_outside(cx, path),
    }
}

/// Replaces a host with the container that publishes the port, and puts the endpoint that has the address first.
fn select_destination<'a>(cx: &RequestContext<'a>, path: &mut Path<'a>) {
    let to = path.to.ip();
    if let Some(site) = &path.destination.site
        && site.space == Space::Host
        && let Some((endpoint, _)) = cx.inventory.published(&site.host, path.protocol, path.to)
    {
        path.destination = cx.inventory.pinned_container(endpoint);
    }

    path.destination.endpoints.sort_by_key(|endpoint| !endpoint.ips().any(|own| own == to));
}

/// Tests as much as possible of a path whose source Trunkline cannot send from.
fn from_outside<'a>(cx: &'a RequestContext<'a>, path: &mut Path<'a>) -> Result<Tested, Error> {
    let source = path.source.name.clone();
    let inventory = cx.inventory;
    let Some(site) = path.destination.site.clone() else {
        return Err(Error::Invalid(format!(
            "neither {source} nor {} is a container or host of this cluster",
            path.destination.name
        )));
    };

    let mut steps = path.test(cx).steps;
    let mut method = format!("The request was simulated on the interface of {}", path.destination.name);
    if steps.is_empty() {
        let others = inventory.hosts.iter().map(|(id, ..)| id).filter(|host| **host != site.host);
        let stand_in = inventory.host(others.min_by_key(|host| **host != inventory.this).unwrap_or(&site.host));
        method = format!("The probe was sent from {} instead", stand_in.name);
        let mut substitute = Path { source: PathEnd { is_stand_in: true, ..stand_in }, from: None, ..path.clone() };
        steps = substitute.test(cx).steps;
        path.destination = substitute.destination;

        // A failure before the destination's host says nothing about the real source.
        let irrelevant = steps.iter_mut().find(|step| {
            step.status == Status::Failed
                && step.place.host_id.as_ref() != Some(&site.host)
                && step.cause != Some(Cause::Isolated)
        });
        if let Some(step) = irrelevant {
            step.status = Status::Warning;
        }
    }

    let summary = format!("{source} is outside the cluster, so its side of the path was not inspected");
    let first = Step::failed(StepKind::Switch, Cause::NotInspected, Place::default(), summary)
        .with_status(Status::Unknown)
        .note(method)
        .with_fix(format!("Test from {source} itself, and check its routes and firewall"));
    steps.insert(0, first);
    Ok(Tested { steps, verified: false })
}
