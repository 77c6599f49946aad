//! Keeps an audit from reporting the intermediate states of operations that run at the same time.
//!
//! An audit reads the records and the kernel at different moments. Locking both would delay containers, and would make
//! the audit hang with any operation that does, so an audit that overlaps a change is repeated instead.

use std::thread;
use std::time::Duration;

use model::view::Finding;
use model::{Attachment, EndpointId, FindingCode, NetworkId};

use crate::Error;
use crate::context::Context;

const MAX_AUDITS: usize = 3;
/// The time that an operation in progress gets before the next audit.
const PAUSE: Duration = Duration::from_millis(200);

/// This host's networks and endpoints at one moment.
#[derive(PartialEq)]
struct Snapshot {
    /// The networks, with the number of updates of each.
    networks: Vec<(NetworkId, u64)>,
    endpoints: Vec<(EndpointId, Attachment)>,
    is_changing: bool,
}

impl Snapshot {
    fn take(cx: &Context) -> Self {
        let registry = cx.registry.lock();
        let endpoints = &registry.endpoints;
        let networks = registry.ready_networks().map(|network| (network.id.clone(), network.history.generation));
        // An update that has failed is no longer in progress.
        let is_updating = registry.updates.iter().any(|(_, update)| update.problem.is_none());
        Self {
            networks: networks.collect(),
            endpoints: endpoints.values().map(|endpoint| (endpoint.id.clone(), endpoint.attachment.clone())).collect(),
            is_changing: is_updating
                || endpoints.values().any(|endpoint| endpoints.is_changing(&endpoint.id))
                || registry.networks.values().any(|network| !registry.networks.is_ready(&network.id)),
        }
    }
}

/// Returns the findings of an undisturbed `audit` or, on a host that keeps changing, those that every attempt had.
pub(super) fn findings(cx: &Context, audit: impl Fn() -> Result<Vec<Finding>, Error>) -> Result<Vec<Finding>, Error> {
    let mut persistent: Vec<Finding> = Vec::new();
    for attempt in 1..=MAX_AUDITS {
        let before = Snapshot::take(cx);
        let mut found = audit()?;
        let after = Snapshot::take(cx);
        let is_busy = after.is_changing || found.iter().any(may_be_transient);
        if found.is_empty() || (before == after && !is_busy) {
            return Ok(found);
        }

        if attempt > 1 {
            found.retain(|finding| persistent.iter().any(|earlier| is_same(earlier, finding)));
        }
        persistent = found;
        if is_busy && attempt < MAX_AUDITS {
            thread::sleep(PAUSE);
        }
    }
    Ok(persistent)
}

/// Returns whether `finding` can result from a change in the kernel that the daemon is about to follow.
///
/// A snapshot does not show those. A namespace disappears with its process, shortly before the removal of its endpoints
/// begins, and a container learns an IPv6 address shortly before the host has a route to it.
fn may_be_transient(finding: &Finding) -> bool {
    matches!(finding.code, FindingCode::InspectionFailed | FindingCode::ConfigurationDrift)
}

/// Ignores the message, which can contain a duration or a count.
fn is_same(one: &Finding, other: &Finding) -> bool {
    one.code == other.code && one.object == other.object && one.name == other.name
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use model::Subject;

    use super::*;
    use crate::testing::test_context::TestContext;

    #[test]
    fn drift_is_reported_only_if_it_lasts() {
        let fixture = TestContext::new();
        let drift = vec![Finding::new(FindingCode::ConfigurationDrift, Subject::Network, "lan", "a route is missing")];

        let once = Cell::new(drift.clone());
        assert_eq!(findings(&fixture.cx, || Ok(once.take())).unwrap(), []);
        assert_eq!(findings(&fixture.cx, || Ok(drift.clone())).unwrap(), drift);
    }
}
