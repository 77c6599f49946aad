//! Tests a container's `.local` name with a multicast query, as a device on the LAN would send it.

use std::path::Path;
use std::time::{Duration, Instant};

use engine::Outcome;
use model::mdns::SUFFIX;
use model::{FindingCode, Installation, setup};
use probe::path::liveness;

use super::Test;
use crate::diagnosis::doctor::container::{Container, FORBIDDEN};
use crate::diagnosis::doctor::context::RunContext;
use crate::diagnosis::doctor::sender::{SHORT_WAIT, WAIT};

/// The time that a new container needs to claim its names (RFC 6762 section 8.1), with a margin for its runtime.
const CLAIM_TIME: Duration = Duration::from_secs(4);

pub(super) const TEST: Test = Test { subjects: super::endpoints, ..Test::of_containers(".local name", run) };

/// Looks up the name that `status` shows for the container.
fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let Some(container) = Container::open(cx, TEST.name, FindingCode::DnsLookupFailed, id) else {
        return Outcome::NotApplicable;
    };
    if !container.network.settings.mdns || container.network.internal {
        return Outcome::NotApplicable;
    }

    let endpoint = container.endpoint;
    // A name that belongs to another party has its own finding.
    let Some((name, source)) = claimed_name(&container).zip(endpoint.ips().next()) else {
        return Outcome::Skipped("the container holds none".into());
    };
    let Some(namespace) = container.sender().open() else { return Outcome::NotApplicable };
    let wait = if endpoint.policy.is_some() { SHORT_WAIT } else { 2 * WAIT };
    let found = match liveness::mdns_addresses(&namespace, source, name.trim_end_matches(SUFFIX), wait) {
        // A replica that is not ready is left out of the answer.
        Ok(found) if found.contains(&source) || (endpoint.not_ready && !found.is_empty()) => return Outcome::Passed,
        _ if container.has_stopped() || current_name(&container).as_ref() != Some(&name) => {
            return Outcome::NotApplicable;
        }
        _ if endpoint.policy.is_some() => return Outcome::Skipped(FORBIDDEN.into()),
        Ok(found) => found,
        Err(error) => return Outcome::Unknown(format!("failed to send the query: {error}")),
    };

    // Another responder may just have been faster.
    let again = liveness::mdns_addresses(&namespace, source, name.trim_end_matches(SUFFIX), WAIT);
    if again.is_ok_and(|found| found.contains(&source)) {
        return Outcome::Passed;
    }

    let restart = Installation::detect(Path::exists).restart_command("trunkline-dns");
    let message = match found.first() {
        Some(other) => format!("{name} leads to {other} instead of {source}; hint: give one of the two another name"),
        None => format!("{name} does not resolve to {source} with multicast DNS; hint: run `{restart}`"),
    };
    Outcome::Confirmed(container.finding(container.code, &message).into())
}

/// Returns the container's first name. Waits for it if the container has just started.
fn claimed_name(container: &Container<'_>) -> Option<String> {
    let mut name = container.endpoint.mdns_names.first().cloned();
    // Setup looks up a name itself in its next step.
    if container.endpoint.name.starts_with(setup::CONTAINER_PREFIX) {
        return name;
    }

    let deadline = Instant::now() + CLAIM_TIME.saturating_sub(container.age());
    while name.is_none() && Instant::now() < deadline && container.cx.diagnosis().sleep(SHORT_WAIT) {
        name = current_name(container);
    }
    name
}

fn current_name(container: &Container<'_>) -> Option<String> {
    let networks = container.cx.app.engine.local_view().networks();
    let mut endpoints = networks.into_iter().flat_map(|network| network.endpoints);
    endpoints.find(|endpoint| endpoint.id == container.endpoint.id)?.mdns_names.into_iter().next()
}
