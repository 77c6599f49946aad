//! Rolls back the operations that a crash or a failure interrupted.

use model::view::Finding;
use model::{FindingCode, Subject};

use crate::context::Context;
use crate::context::locks::Lock;
use crate::endpoints::{run_sandboxes, teardown};
use crate::managers::set::Managers;
use crate::records::intent::Intent;
use crate::{Error, networks};

/// Removes the resources that an interrupted operation left behind.
pub(super) fn roll_back_intent(cx: &Context, managers: &Managers, intent: &Intent<'_>) -> Result<(), Error> {
    match intent {
        Intent::Endpoint { network, endpoint } => {
            // Without a record, it was an attach that did not get as far as using its addresses.
            let has_run = cx.registry.lock().endpoints.written(&endpoint.id).is_some();
            teardown::run(cx, managers, network, endpoint, has_run)
        }
        Intent::Network { network, parents } => networks::dismantle::teardown_network(cx, managers, network, parents),
        Intent::Sandbox { sandbox } => run_sandboxes::teardown_sandbox(cx, managers, sandbox),
    }
}

/// Returns the intents whose operations are no longer running.
pub(crate) fn stale_intents(cx: &Context) -> Result<Vec<Intent<'static>>, Error> {
    let mut stale = Vec::new();
    for intent in cx.intents.intents()? {
        if cx.locks.try_take(intent_lock(&intent)).is_some() {
            stale.push(intent);
        }
    }

    // Read the intents again to exclude operations that completed after the first read.
    let remaining = cx.intents.intents()?;
    stale.retain(|intent| remaining.contains(intent));
    Ok(stale)
}

/// Rolls back all interrupted operations.
pub(crate) fn roll_back_stale_intents(cx: &Context, managers: &Managers) -> Result<(), Error> {
    roll_back_all(cx, managers, &stale_intents(cx)?)
}

/// Attempts to roll back every intent and returns the first error.
pub(super) fn roll_back_all(cx: &Context, managers: &Managers, intents: &[Intent<'_>]) -> Result<(), Error> {
    let mut outcome = Ok(());
    for intent in intents {
        let _guard = cx.locks.take([intent_lock(intent)]);
        // The operation may have completed before the lock was acquired.
        if cx.intents.is_pending(&intent.subject()) {
            outcome = outcome.and(roll_back_intent(cx, managers, intent));
        }
    }
    outcome
}

pub(crate) fn interrupted_operation(intent: &Intent<'_>) -> Finding {
    Finding::new(FindingCode::UnusedResource, Subject::Intent, intent_name(intent), "operation was interrupted")
}

/// Returns the lock that an intent's operation holds while it runs.
fn intent_lock(intent: &Intent<'_>) -> Lock {
    match intent {
        Intent::Network { network, .. } => Lock::Network(network.id.clone()),
        Intent::Endpoint { endpoint, .. } => Lock::Endpoint(endpoint.id.clone()),
        Intent::Sandbox { sandbox } => Lock::Sandbox(sandbox.id.clone()),
    }
}

pub(super) fn intent_kind(intent: &Intent<'_>) -> &'static str {
    match intent {
        Intent::Network { .. } => "network",
        Intent::Endpoint { .. } => "endpoint",
        Intent::Sandbox { .. } => "sandbox",
    }
}

pub(super) fn intent_name(intent: &Intent<'_>) -> String {
    match intent {
        Intent::Network { network, .. } => network.name.to_string(),
        Intent::Endpoint { endpoint, .. } => endpoint.display_name(),
        Intent::Sandbox { sandbox } => sandbox.name.to_string(),
    }
}
