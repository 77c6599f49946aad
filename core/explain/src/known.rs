//! Adds what the daemon already knows to a report that has found only a symptom, so that it precedes any guess.

use std::collections::BTreeSet;

use model::view::Finding;
use model::{FindingCode, Subject};

use crate::context::RequestContext;
use crate::query::Membership;
use crate::{Cause, Report, Step};

/// Returns the daemon's findings about the hosts, the store and the networks on the path, unless `report` has named the
/// cause.
pub(crate) fn findings(cx: &RequestContext<'_>, report: &Report) -> Vec<Finding> {
    if report.cause.is_none_or(is_root_cause) {
        return Vec::new();
    }

    let names = names_on_path(cx, report);
    // A container that was not found, or that has lost its network, could belong anywhere.
    let is_lost = report.destination.address.is_none()
        || matches!(report.cause, Some(Cause::ContainerDisconnected | Cause::ContainerStopped | Cause::NotExposed));

    let mut found = cx.observer.findings();
    found.retain(|finding| {
        let is_named = names.contains(finding.name.as_str());
        let is_relevant = match (finding.code, finding.object) {
            (FindingCode::DockerNetworkPruned, _) => is_lost,
            (FindingCode::MigrationUnfinished, _) => true,
            (code, _) if code.is_advice() || code == FindingCode::UnusedResource => false,
            (_, Subject::Endpoint | Subject::Container) => is_named,
            (_, Subject::Host) => is_named || report.destination.place.host.is_none(),
            (_, Subject::Network | Subject::Overlay | Subject::Pool | Subject::Parent) => is_named || is_lost,
            // The whole host depends on the rest, such as the store, its voters and the DNS server.
            _ => true,
        };
        is_relevant && !report.summary.contains(&finding.problem)
    });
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
            | Cause::Isolated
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
    match cx.observer.membership() {
        Membership::Connected => step.with_fix(format!("{guess}. `trunkline endpoint ls` lists the containers")),
        Membership::Standalone => step
            .note(format!("{host} is in no cluster, so it knows no containers of other hosts"))
            .with_fix("To list the containers that it knows, run `trunkline endpoint ls`"),
        Membership::Disconnected => step
            .note(format!("{host} has lost the store, so it knows no containers that have started elsewhere since"))
            .defer_to_check(format!("Restore its connection to the store. On {host}, run `trunkline check`")),
    }
}
