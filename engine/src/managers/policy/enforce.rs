//! Decides when the firewalls of overlays are updated and removed.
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
use crate::managers::policy::ruleset::Firewall;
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
        let needs_rules = if identity::is_isolated(&compiled, &current) {
            let segment = self.overlay.ensure_segment(cx, network)?;
            segment.is_some()
        } else {
            false
        };

        let mut state = self.advance(cx);
        let firewalls = &mut state.firewalls;
        firewalls.follow_namespace(cx, network);
        if needs_rules {
            if let Some(overlay) = firewalls.overlays.get_mut(&network.id) {
                overlay.commit(cx)?;
            } else if firewalls.egress.compiled().covers(network.name.as_str()) {
                return Err(Error::Internal(format!("the namespace of overlay {} has disappeared", network.name)));
            }
            if !endpoint.egress.is_empty() {
                firewalls.egress.commit(cx)?;
            }
        }

        log_failure(firewalls.commit(cx));
        Ok(())
    }

    /// Removes a detached endpoint's rules and connections, and the state of an overlay whose namespace is gone.
    pub(super) fn release_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        let mut state = self.advance(cx);
        state.firewalls.docker.remove(&endpoint.id);
        if state.firewalls.overlays.contains_key(&network.id) && firewalls::overlay_firewall(cx, network).is_none() {
            state.firewalls.forget(cx, &network.id);
        }
        log_failure(state.firewalls.commit(cx));
    }

    /// Drops the state of a removed network.
    pub(super) fn release_network(&self, cx: &Context, network: &Network) {
        self.enforcement.lock().firewalls.forget(cx, &network.id);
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

    /// Installs the firewall of an overlay whose namespace may be new.
    pub(super) fn enforce_overlay(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        let firewalls = &mut self.advance(cx).firewalls;
        firewalls.follow_namespace(cx, network);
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

/// Removes the firewalls whose policies or containers were removed while no daemon was running.
fn sweep(firewalls: &Firewalls, cx: &Context, had_policies: bool) -> Result<(), Error> {
    let networks: Vec<Network> = cx
        .registry
        .lock()
        .networks
        .values()
        .filter(|network| firewalls.overlays.get(&network.id).is_none_or(|known| !known.ruleset.is_needed()))
        .cloned()
        .collect();

    let mut unneeded: Vec<Firewall> =
        networks.iter().filter_map(|network| firewalls::overlay_firewall(cx, network)).collect();
    if !firewalls.egress.is_needed() {
        unneeded.push(firewalls.egress.firewall().clone());
    }
    if had_policies {
        unneeded.extend(firewalls.sandboxes.unneeded(cx));
    }
    unneeded.extend(firewalls.docker.unneeded());

    for firewall in &unneeded {
        firewall.install(cx, BTreeSet::new())?;
    }
    if !firewalls.docker.is_needed() {
        firewalls.docker.release_unguarded_ports(cx).map_err(Error::kernel("release", "Docker's egress interfaces"))?;
    }
    Ok(())
}

pub(super) fn log_failure(result: Result<(), Error>) {
    if let Err(error) = result {
        tracing::error!(%error, "failed to update the network policy rules; will retry");
    }
}
