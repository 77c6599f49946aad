//! Adds what the daemon already knows to a report that has found only a symptom, so that it precedes any guess.

use std::collections::BTreeSet;

use model::view::Finding;
use model::{FindingCode, HostId, Subject};

use crate::context::RequestContext;
use crate::observer::Membership;
use crate::report::{Cause, Report, Step, StepKind, step};

/// Returns the daemon's findings about the hosts, the store and the networks on the path, unless `report` has named the
/// cause.
pub(crate) fn findings(cx: &RequestContext<'_>, report: &Report) -> Vec<Finding> {
    if report.cause.is_none_or(is_root_cause) {
        return Vec::new();
    }

    let names = names_on_path(cx, report);
    // A service that the LAN does not find, or a container that has lost its network, could belong to any network.
    let is_lost = (report.destination.address.is_none() && report.source.place.container.is_none())
        || matches!(report.cause, Some(Cause::ContainerDisconnected | Cause::ContainerStopped | Cause::NotExposed));

    let mut found = cx.observer.findings();
    found.retain(|finding| {
        let is_named = names.contains(finding.name.as_str());
        let is_relevant = match (finding.code, finding.object) {
            (FindingCode::DockerNetworkPruned, _) => is_lost,
            (FindingCode::MigrationUnfinished, _) => true,
            // Only `check` updates these, and the probe has just tested the same thing.
            (FindingCode::PageFailed | FindingCode::ContainerBlocksTraffic, _) => false,
            (code, _) if code.is_advice() || code == FindingCode::UnusedResource => false,
            (_, Subject::Endpoint | Subject::Container) => is_named,
            (_, Subject::Host) => is_named || report.destination.place.host.is_none(),
            (_, Subject::Network | Subject::Overlay | Subject::Pool | Subject::Parent) => is_named || is_lost,
            // The whole host depends on the rest, such as the store, its voters and the DNS server.
            _ => true,
        };
        is_relevant && !report.summary.contains(&finding.problem)
    });

    // The board gives a host some time before it reports its absence, but its records are out of date at once.
    for (id, name, _) in &cx.inventory.hosts {
        let is_reported = report.cause == Some(Cause::HostFailed) || found.iter().any(|finding| finding.name == *name);
        if *id != cx.inventory.this && names.contains(name.as_str()) && !is_reported && lacks_store(cx, id) {
            let message = format!("its daemon is not connected to the store; hint: run `trunkline check` on {name}");
            found.push(Finding::new(FindingCode::HostDaemonUnreachable, Subject::Host, name, message));
        }
    }
    found
}

/// Returns whether `cause` is a setting or a state that was observed, and that no finding would explain further.
fn is_root_cause(cause: Cause) -> bool {
    matches!(
        cause,
        Cause::FirewallDrop
            | Cause::TrafficControlDrop
            | Cause::ForwardingDisabled
            | Cause::ReversePathFilter
            | Cause::ConntrackFull
            | Cause::InterfaceDown
            | Cause::NoCarrier
            | Cause::DuplicateAddress
            | Cause::SwitchDropsMac
            | Cause::PortClosed
            | Cause::NotListening
            | Cause::WrongListenAddress
            | Cause::ListenQueueFull
            | Cause::EchoIgnored
            | Cause::WrongProtocol
            | Cause::TlsFailed
            | Cause::HttpError
            | Cause::HttpRedirect
            | Cause::NameConflict
    )
}

/// Returns the names of the path's hosts and containers, of the containers' networks, and of their parents.
fn names_on_path<'a>(cx: &RequestContext<'a>, report: &'a Report) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::from([report.source.name.as_str(), report.destination.name.as_str()]);
    let ends = [&report.source.place, &report.destination.place];
    for place in report.steps.iter().map(|step| &step.place).chain(ends) {
        let parts = [&place.host, &place.container, &place.network];
        names.extend(parts.into_iter().filter_map(Option::as_deref));
    }
    for network in &cx.inventory.networks {
        if network.endpoints.iter().any(|endpoint| names.contains(endpoint.name.as_str())) {
            names.extend([network.name.as_str(), network.parent.as_str()]);
        }
    }
    names
}

/// Adds the fix to a `step` about a container that is not in this host's records. `guess` applies only if those records
/// are complete.
pub(crate) fn no_such_container(cx: &RequestContext<'_>, step: Step, guess: &str) -> Step {
    let host = cx.inventory.host_name(&cx.inventory.this);
    let listing = "`trunkline endpoint ls` lists the containers on Trunkline's networks, and `docker ps` or \
                   `podman ps` also lists those on bridges";
    match cx.observer.membership(&cx.inventory.this) {
        Membership::Connected => step.with_fix(format!("{guess}. {listing}")),
        Membership::Standalone => step
            .note(format!("{host} is in no cluster, so it knows no containers of other hosts"))
            .with_fix(format!("{guess}. On this host, {listing}")),
        Membership::Disconnected => outdated(cx, &cx.inventory.this, step),
    }
}

/// Starts the summary of `step` by saying that no container has `what`, unless this host cannot know that.
pub(crate) fn state_absence(cx: &RequestContext<'_>, what: &str, step: &mut Step) {
    if !lacks_store(cx, &cx.inventory.this) {
        step.summary = format!("No container has {what}. {}", step.summary);
    }
}

/// Returns whether the records of `host` may be out of date.
pub(crate) fn lacks_store(cx: &RequestContext<'_>, host: &HostId) -> bool {
    cx.observer.membership(host) == Membership::Disconnected
}

/// Attributes a failed `step` to the records of a `host` that [lacks the store](lacks_store).
pub(crate) fn outdated(cx: &RequestContext<'_>, host: &HostId, step: Step) -> Step {
    let host = cx.inventory.host_name(host);
    step.note(format!("{host} has lost the store, so it knows no containers that have started elsewhere since"))
        .defer_to_check(format!("Restore its connection to the store. On {host}, run `trunkline check`"))
}

/// Returns the daemon's hint about one of this host's `parents`, if that is unusable.
pub(crate) fn parent_fix(cx: &RequestContext<'_>, parents: &[&str]) -> Option<String> {
    if parents.is_empty() {
        return None;
    }

    let is_about_parent = |it: &Finding| it.code.is_unusable_parent() && parents.contains(&it.name.as_str());
    let hint = cx.observer.findings().into_iter().find(is_about_parent)?.hint?;
    // A report prints only the last command on a line of its own, where it would be mistaken for the whole fix.
    Some(step::sentence(&hint).replace("` and `", " && "))
}

/// Returns this host's finding with `code` about the object `name`.
pub(crate) fn finding(cx: &RequestContext<'_>, code: FindingCode, name: &str) -> Option<Finding> {
    cx.observer.findings().into_iter().find(|finding| finding.code == code && finding.name == name)
}

/// Returns the step for a problem that this host already knows.
pub(crate) fn of_finding(cx: &RequestContext<'_>, cause: Cause, summary: &str, finding: &Finding) -> Step {
    let summary = format!("{summary}: {}", finding.problem);
    let fix = step::sentence(finding.hint.as_deref().unwrap_or("run `trunkline check`"));
    Step::failed(StepKind::Host, cause, cx.place(&cx.this_host()), summary).with_fix(fix)
}
