//! Decides when the rulesets are updated and removed.
//!
//! Every entry point first reads the registry's feed of changes itself. Managers receive local changes late, and a
//! removed endpoint must lose its access before another one gets its address.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use model::{Endpoint, EndpointId, Network};
use parking_lot::MutexGuard;

use crate::Error;
use crate::context::Context;
use crate::managers::policy::firewalls::Firewalls;
use crate::managers::policy::{PolicyManager, firewalls, identity};
use crate::registry::change::Change;

/// The firewalls, and how far they have followed the registry.
#[derive(Default)]
pub(super) struct Enforcement {
    pub(super) firewalls: Firewalls,
    /// The position in the registry's feed, or `None` if everything must be read again.
    cursor: Option<u64>,
    /// Whether the registry has been loaded. Until then, the rules of the previous process stay in force.
    pub(super) is_started: bool,
    /// Whether the firewalls that the previous process left unnecessarily have been removed.
    is_swept: bool,
}

impl PolicyManager {
    /// Locks the state, and updates it with the current policies and endpoints. Does not change the kernel.
    pub(super) fn advance<'a>(&'a self, cx: &Context) -> MutexGuard<'a, Enforcement> {
        let mut state = self.enforcement.lock();
        let compiled = self.source.compiled(cx);
        if !state.is_started || (compiled.is_empty() && state.firewalls.compiled().is_empty()) {
            return state;
        }

        let is_current = Arc::ptr_eq(&compiled, state.firewalls.compiled());
        let changes = match &mut state.cursor {
            Some(cursor) if is_current => cx.changes.read(cursor, Duration::ZERO),
            _ => None,
        };
        let ids: Option<BTreeSet<EndpointId>> =
            changes.map(|all| all.into_iter().filter_map(changed_endpoint).collect());
        if ids.is_none() {
            state.cursor = Some(cx.changes.cursor());
        }

        self.refresh_views(cx, &compiled, ids.as_ref());
        match ids {
            Some(ids) => state.firewalls.update(cx, ids),
            None => state.firewalls.rebuild(cx, &compiled),
        }
        state
    }

    /// Brings all firewalls in line with the current policies and endpoints.
    pub(super) fn sync(&self, cx: &Context) -> Result<(), Error> {
        self.advance(cx).firewalls.commit(cx)
    }

    /// Works like [`Self::sync`], but only logs a failure, which `check` reports and the next audit retries.
    pub(super) fn sync_or_log(&self, cx: &Context) {
        log_failure(self.sync(cx));
    }

    /// Puts the rules of an overlay endpoint in force, and lets its local peers recognize it.
    ///
    /// Its interfaces need not exist. Fails only if the endpoint itself would be unprotected.
    pub(super) fn enforce_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let compiled = self.source.compiled(cx);
        if compiled.is_empty() {
            return Ok(());
        }

        // The caller's copy may predate the endpoint's identification.
        let current = identity::identity(network, cx.registry.lock().endpoints.get(&endpoint.id).unwrap_or(endpoint));
        let mut state = self.advance(cx);
        let firewalls = &mut state.firewalls;
        firewalls.load(cx, network);
        if identity::is_isolated(&compiled, &current)
            && let Some(overlay) = firewalls.overlays.get_mut(&network.id)
        {
            overlay.ruleset.commit(cx)?;
            if !endpoint.egress.is_empty() {
                firewalls.egress.commit(cx)?;
            }
        }

        log_failure(firewalls.commit(cx));
        Ok(())
    }

    /// Removes a detached endpoint's rules and connections, and the ruleset of an overlay that it used last.
    pub(super) fn release_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        let mut state = self.advance(cx);
        state.firewalls.docker.remove(&endpoint.id);
        if !firewalls::is_used(cx, network) {
            state.firewalls.unload(&network.id);
        }
        log_failure(state.firewalls.commit(cx));
    }

    /// Drops the state of a removed network.
    pub(super) fn release_network(&self, cx: &Context, network: &Network) {
        let firewalls = &mut self.enforcement.lock().firewalls;
        firewalls.unload(&network.id);
        log_failure(firewalls.commit(cx));
    }

    /// Reads all endpoints again, after a change that the feed does not report, such as a network's new name.
    pub(super) fn reload(&self, cx: &Context) -> Result<(), Error> {
        self.enforcement.lock().cursor = None;
        self.sync(cx)
    }

    /// Starts enforcement, and catches up with changes that come without notice.
    pub(super) fn start_enforcement(&self, cx: &Context) {
        {
            let mut state = self.enforcement.lock();
            state.is_started = true;
            // Interfaces without records appear and disappear without notice.
            if state.firewalls.has_orphans || !cx.registry.lock().orphans.links().is_empty() {
                state.cursor = None;
            }
            state.firewalls.docker.update_all(cx);
        }
        self.sync_or_log(cx);

        let mut state = self.enforcement.lock();
        // Without the store and without a cached snapshot, the policies are unknown rather than absent.
        if !state.is_swept && !cx.registry.lock().sync.first_pending() {
            let had_policies = self.source.record().generation > 0;
            let swept = sweep(&state.firewalls, cx, had_policies);
            state.is_swept = swept.is_ok();
            log_failure(swept);
        }
    }

    /// Puts the rules of an overlay in force.
    pub(super) fn enforce_overlay(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        let firewalls = &mut self.advance(cx).firewalls;
        firewalls.load(cx, network);
        let enforced = match firewalls.overlays.get_mut(&network.id) {
            Some(overlay) => overlay.ruleset.commit(cx),
            None => Ok(()),
        };
        log_failure(firewalls.commit(cx));
        enforced
    }
}

fn changed_endpoint(change: Change) -> Option<EndpointId> {
    match change {
        Change::LocalEndpoint(id) | Change::RemoteEndpoint { id, .. } => Some(id),
        _ => None,
    }
}

/// Removes the filters whose policies or containers were removed while no daemon was running. The other ports get
/// their new filter in any case.
fn sweep(firewalls: &Firewalls, cx: &Context, had_policies: bool) -> Result<(), Error> {
    if had_policies {
        firewalls.sandboxes.open_others(cx)?;
    }
    firewalls.docker.remove_if_unneeded(cx)
}

pub(super) fn log_failure(result: Result<(), Error>) {
    if let Err(error) = result {
        tracing::error!(%error, "failed to update the network policy rules; will retry");
    }
}
