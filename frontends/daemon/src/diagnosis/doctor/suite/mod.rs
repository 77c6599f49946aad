//! The tests. To add one, write a file that defines a `TEST`, and list it in [`STAGES`].

mod bridge_names;
mod configuration;
pub(super) mod containers;
mod copies;
mod dhcp_server;
mod disk;
mod dns_monitor;
mod docker_networks;
mod egress;
mod exposed;
mod gateway;
mod gateway_traffic;
mod host_access;
mod idle_networks;
mod leases;
mod mdns;
mod members;
mod migrations;
mod outlets;
mod overlay;
mod own_name;
mod parent_address;
mod project_names;
mod records;
mod risks;
mod routed;
mod routes;
mod service;
mod switch;
mod tunnel;
mod underlay;
mod upstream;

use std::time::Duration;

use engine::Outcome;
use model::view::Finding;
use model::{FindingCode, Subject};

use crate::diagnosis::doctor::context::{RunContext, Scope};

/// All tests. A test comes in a later stage than those that can find its causes, which saves it from waiting in vain.
pub(super) const STAGES: [Stage; 6] = [
    // Reading the store may reveal an outage, which the next stage reports.
    Stage::by(0, &[&records::TEST, &members::TEST]),
    Stage::by(
        1,
        &[
            &configuration::TEST,
            &parent_address::TEST,
            &disk::TEST,
            &docker_networks::PRUNED,
            &migrations::TEST,
            &containers::TEST,
            &exposed::TEST,
        ],
    ),
    Stage::by(
        2,
        &[
            &copies::TEST,
            &switch::TEST,
            &routes::TEST,
            &tunnel::TEST,
            &leases::TEST,
            &dns_monitor::TEST,
            &docker_networks::TEST,
            &docker_networks::LOST,
        ],
    ),
    Stage::by(2, &[&gateway::TEST, &routed::TEST, &idle_networks::TEST, &outlets::TEST, &underlay::TEST]),
    Stage::by(
        5,
        &[&gateway_traffic::TEST, &host_access::TEST, &egress::TEST, &overlay::TEST, &own_name::TEST, &mdns::TEST],
    ),
    Stage::by(
        6,
        &[&service::TEST, &project_names::TEST, &bridge_names::TEST, &upstream::TEST, &dhcp_server::TEST, &risks::TEST],
    ),
];

/// Tests that run at the same time.
pub(super) struct Stage {
    /// The time into a `check` at which they start even if earlier stages are still running.
    pub(super) latest_start: Duration,
    pub(super) tests: &'static [&'static Test],
}

impl Stage {
    const fn by(seconds: u64, tests: &'static [&'static Test]) -> Self {
        Self { latest_start: Duration::from_secs(seconds), tests }
    }
}

pub(super) fn all() -> impl Iterator<Item = &'static Test> {
    STAGES.into_iter().flat_map(|stage| stage.tests).copied()
}

/// A test, and when it runs.
pub(super) struct Test {
    /// The name on the board, and in the output of `check`.
    pub(super) name: &'static str,
    /// The smallest request that includes the test.
    pub(super) scope: Scope,
    /// How often the next few subjects are tested in the background, in multiples of the scheduler's tick.
    pub(super) interval: Option<Duration>,
    /// How often a subject that has failed is tested in the background.
    pub(super) retry: Option<Duration>,
    /// Returns the IDs of the subjects to test in a run. A request also tests those that have a finding.
    pub(super) subjects: fn(&RunContext<'_>) -> Vec<String>,
    /// Tests one subject, which may no longer exist.
    pub(super) run: fn(&RunContext<'_>, &str) -> Outcome,
}

impl Test {
    /// Creates a test that `check` runs for each local endpoint that can open connections.
    const fn of_containers(name: &'static str, run: fn(&RunContext<'_>, &str) -> Outcome) -> Self {
        Self { name, scope: Scope::Check, interval: None, retry: every(10), subjects: clients, run }
    }

    /// Creates a test that has one subject, whose ID is empty, and that runs only on request.
    const fn audit(name: &'static str, scope: Scope, run: fn(&RunContext<'_>, &str) -> Outcome) -> Self {
        Self { name, scope, interval: None, retry: None, subjects: |_| vec![String::new()], run }
    }
}

/// Returns the IDs of all local endpoints.
fn endpoints(cx: &RunContext<'_>) -> Vec<String> {
    cx.local_endpoints().map(|endpoint| endpoint.id.to_string()).collect()
}

/// Returns the IDs of the local endpoints that can open connections. Those of exposed containers only reply.
fn clients(cx: &RunContext<'_>) -> Vec<String> {
    let clients = cx.local_endpoints().filter(|endpoint| endpoint.exposed.is_none());
    clients.map(|endpoint| endpoint.id.to_string()).collect()
}

#[expect(clippy::unnecessary_wraps, reason = "it fills optional fields")]
const fn every(seconds: u64) -> Option<Duration> {
    Some(Duration::from_secs(seconds))
}

/// Returns the outcome of an audit that can fail. `name` says what it inspects.
fn audited(name: &str, result: Result<Vec<Finding>, engine::Error>) -> Outcome {
    let failed = |error| vec![Finding::new(FindingCode::InspectionFailed, Subject::Check, name, error)];
    Outcome::Audited(result.unwrap_or_else(failed))
}

/// Combines the outcomes of several probes of one subject, and stops at the first failure.
fn combine(outcomes: impl IntoIterator<Item = Outcome>) -> Outcome {
    let mut combined = Outcome::NotApplicable;
    for outcome in outcomes {
        match outcome {
            Outcome::Failed(_) | Outcome::Confirmed(_) | Outcome::Audited(_) => return outcome,
            _ if matches!(combined, Outcome::Warning(_)) => {}
            Outcome::Skipped(_) | Outcome::Unknown(_) | Outcome::Warning(_) => combined = outcome,
            Outcome::Passed if combined == Outcome::NotApplicable => combined = outcome,
            Outcome::Passed | Outcome::NotApplicable => {}
        }
    }
    combined
}

/// Returns `subjects` in the background, and none for a request, which then repeats only the tests that have failed.
fn in_background(cx: &RunContext<'_>, subjects: impl IntoIterator<Item = String>) -> Vec<String> {
    if cx.is_background() { subjects.into_iter().collect() } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::diagnosis::doctor::schedule::TICK;

    #[test]
    fn names_are_unique_and_intervals_are_whole_ticks() {
        let mut names = BTreeSet::new();
        for test in all() {
            assert!(names.insert(test.name), "{}", test.name);
            assert!(test.interval.is_none_or(|time| time.as_secs().is_multiple_of(TICK.as_secs())), "{}", test.name);
        }
    }
}
