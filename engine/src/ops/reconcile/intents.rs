//! Rolls back the operations that a crash or a failure interrupted.

use crate::Error;
use crate::context::Context;
use crate::intent::Intent;
use crate::locks::Lock;
use crate::managers::set::Managers;
use crate::ops::endpoint::teardown::withdraw_unclaimed;
use crate::ops::network::teardown::withdraw_network;
use crate::ops::sandbox::withdraw_sandbox;
use model::FindingCode;
use model::view::Finding;

/// Takes away what an unfinished operation left.
pub(super) fn roll_back_intent(cx: &Context, managers: &Managers, intent: &Intent<'_>) -> Result<(), Error> {
    match intent {
        // It may be an attach that never had its claims.
        Intent::Endpoint { network, endpoint } => withdraw_unclaimed(cx, managers, network, endpoint),
        Intent::Network { network, parents } => withdraw_network(cx, managers, network, parents),
        Intent::Sandbox { sandbox } => withdraw_sandbox(cx, managers, sandbox),
    }
}

/// Intents of operations that are not under way.
pub(super) fn stale_intents(cx: &Context) -> Result<Vec<Intent<'static>>, Error> {
    let stale = |intent: &Intent<'_>| cx.locks.try_take(intent_lock(intent)).is_some();
    let found: Vec<_> = cx.intents.intents()?.into_iter().filter(stale).collect();
    // One that was under way when the directory was read may have ended in peace since.
    let left = cx.intents.intents()?;
    Ok(found.into_iter().filter(|i| left.contains(i)).collect())
}

/// Undoes what unfinished operations left.
pub(crate) fn settle_stale(cx: &Context, managers: &Managers) -> Result<(), Error> {
    settle_all(cx, managers, &stale_intents(cx)?)
}

/// All that can be settled; the first error.
pub(super) fn settle_all(cx: &Context, managers: &Managers, intents: &[Intent<'_>]) -> Result<(), Error> {
    let mut outcome = Ok(());
    for intent in intents {
        let _guard = cx.locks.take([intent_lock(intent)]);
        // Its operation may have ended in peace since.
        if cx.intents.is_open(&intent.subject()) {
            outcome = outcome.and(roll_back_intent(cx, managers, intent));
        }
    }
    outcome
}

pub(super) fn interrupted_operation(intent: &Intent<'_>) -> Finding {
    Finding::new(FindingCode::InterruptedOperation, "intent", intent_name(intent), "operation was interrupted")
}

/// The key under which an intent's operation holds its object.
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
        Intent::Endpoint { endpoint, .. } => endpoint.name.to_string(),
        Intent::Sandbox { sandbox } => sandbox.name.to_string(),
    }
}
