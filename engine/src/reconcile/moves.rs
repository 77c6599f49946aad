//! Completes the moves of networks to other parents, which [`crate::networks::relocate`] begins.

use model::update::NetworkUpdated;

use crate::Error;
use crate::context::Context;
use crate::managers::set::Managers;
use crate::networks::relocate;
use crate::reconcile::{audit, repair};

/// Moves a network to the interface `parent` on this host. With `dry_run`, only validates and reports the change.
pub(crate) fn move_network(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    parent: &str,
    dry_run: bool,
) -> Result<NetworkUpdated, Error> {
    let network = cx.registry.lock().network(reference)?.clone();
    let changes = Vec::from_iter(relocate::begin(cx, &network, parent, dry_run)?);
    let mut warnings = Vec::new();
    if dry_run || changes.is_empty() {
        return Ok(NetworkUpdated { id: network.id, changes, warnings });
    }

    let cleared = relocate::clear_former_parents(cx, &network.id);
    // The listener's interface would keep the old NIC from joining a bridge or a bond.
    if let Some(old) = &network.parent {
        managers.probe.close_unused_listener(cx, old);
    }
    repair::reconcile_all(cx, managers);
    if let Err(error) = cleared.and_then(|()| audit::collect_parents(cx, false)) {
        warnings.push(format!("the move is incomplete: {error}; hint: the daemon keeps trying"));
    }
    Ok(NetworkUpdated { id: network.id, changes, warnings })
}

/// Continues the moves that have not ended yet. Failures are logged.
pub(super) fn resume(cx: &Context) {
    // `check` reports a record that cannot be read.
    for network in relocate::unfinished(cx).unwrap_or_default() {
        if let Err(error) = relocate::clear_former_parents(cx, &network) {
            tracing::warn!(network = network.short(), %error, "failed to move a network to its new parent; will retry");
        }
    }
}
