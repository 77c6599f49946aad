//! Startup recovery: rolls back interrupted operations and reconciles the kernel with the loaded records.

use std::collections::BTreeSet;

use kernel::Netns;
use model::Sandbox;

use crate::Error;
use crate::addresses::claims;
use crate::context::Context;
use crate::docker::pending_pools;
use crate::endpoints::{orphans, run_sandboxes};
use crate::interfaces::{namespaces, test_link};
use crate::managers::set::Managers;
use crate::networks::late_parent;
use crate::reconcile::{audit, intents, repair, restored};

pub(crate) fn recover(cx: &Context, managers: &Managers) -> Result<(), Error> {
    let registry = cx.registry.lock();
    tracing::info!(
        networks = registry.networks.len(),
        endpoints = registry.endpoints.len(),
        "loaded state from the store"
    );
    drop(registry);

    for intent in cx.intents.intents()? {
        tracing::warn!(
            object = intents::intent_kind(&intent),
            name = intents::intent_name(&intent),
            "cleaning up an interrupted operation"
        );
        if let Err(error) = intents::roll_back_intent(cx, managers, &intent) {
            // The intent stays: the next audit tries again.
            tracing::error!(%error, "failed to clean up an interrupted operation; will retry");
        }
    }
    for manager in managers.iter() {
        manager.recover(cx)?;
    }

    // Load pools after the rollback, which releases the pools of partly created networks.
    pending_pools::load(cx)?;
    if let Err(error) = audit::collect_parents(cx, false) {
        tracing::error!(%error, "failed to remove unused parent interfaces; will retry");
    }
    test_link::remove_leftovers(cx);
    reap_sandboxes(cx, managers);

    orphans::find_unknown_links(cx)?;
    restored::detach_imported_endpoints(cx, managers)?;
    cx.registry.lock().is_recovered = true;
    claims::flush_or_defer(cx);
    repair::reconcile_all(cx, managers);
    late_parent::note_late_parents(cx);
    watch_sandboxes(cx);
    Ok(())
}

/// Records the exit of sandboxes that stopped while the daemon was down.
fn reap_sandboxes(cx: &Context, managers: &Managers) {
    let running: Vec<Sandbox> = cx.registry.lock().sandboxes.running().cloned().collect();
    for sandbox in running {
        if let Err(error) = run_sandboxes::check_sandbox(cx, managers, &sandbox) {
            tracing::error!(sandbox = %sandbox.name, %error, "failed to record the sandbox's exit; will retry");
        }
    }
}

pub(crate) fn watch_sandboxes(cx: &Context) {
    let namespaces: BTreeSet<_> =
        cx.registry.lock().endpoints.values().map(|e| namespaces::netns_of(&e.attachment)).collect();
    for namespace in namespaces {
        let Netns::Sandbox(sandbox) = namespace else { continue };
        if let Err(error) = cx.kernel.watch_sandbox(&sandbox) {
            tracing::warn!(
                path = %sandbox.path.display(), %error,
                "failed to watch the network namespace; falling back to periodic checks"
            );
        }
    }
}
