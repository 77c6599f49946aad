//! Implements [`Manager`] for encryption.

use kernel::KernelEvent;
use model::view::Finding;
use model::{Endpoint, FindingCode, Network, Subject};

use crate::context::Context;
use crate::interfaces::namespaces;
use crate::managers::wireguard::{WireguardManager, kernel_peers, tunnel};
use crate::managers::{Manager, Repair, Subscription};
use crate::registry::change::Change;
use crate::{Error, findings, schema};

impl Manager for WireguardManager {
    fn subscription(&self) -> Option<Subscription> {
        Some(|_, network| network.is_none().then(|| schema::ENCRYPTION.to_owned()))
    }

    fn load(&self, cx: &Context) -> Result<(), Error> {
        // In a cluster, the watch delivers the default. An invalid record fails the creation of overlays instead.
        if cx.records.is_standalone() {
            let encrypted = self.read_default(cx).ok();
            self.default.lock().encrypted = encrypted;
        }
        Ok(())
    }

    fn setup(&self, cx: &Context, network: &Network, _endpoint: &Endpoint) -> Result<(), Error> {
        if network.settings.encrypted { self.ensure_tunnel(cx, network) } else { Ok(()) }
    }

    fn teardown(&self, cx: &Context, network: &Network, _endpoint: &Endpoint) -> Result<(), Error> {
        if network.settings.encrypted { self.release_tunnel(cx, network) } else { Ok(()) }
    }

    fn update_network(&self, cx: &Context, _previous: &Network, network: &Network) -> Result<(), Error> {
        // Enabling host access puts a host without endpoints on the overlay.
        self.reconcile_network(cx, network, true)
    }

    fn remove_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if network.settings.encrypted {
            log_cleanup(self.clean_up(cx, Some(&network.id)));
        }
        Ok(())
    }

    fn on_changes(&self, cx: &Context, changes: &[Change]) {
        if changes.iter().all(|change| matches!(change, Change::LocalEndpoint(_))) {
            return;
        }

        let mut members = self.members.lock();
        let mut is_outdated = false;
        for change in changes {
            self.track_default(change);
            is_outdated |= kernel_peers::apply_change(cx, &mut members, change);
        }

        if is_outdated && let Err(error) = kernel_peers::sync_peers(cx, &mut members) {
            tracing::warn!(%error, "failed to update the WireGuard peers; will retry");
        }
    }

    fn after_sync(&self, cx: &Context) {
        self.republish(cx);
        self.restore_default(cx);
    }

    fn on_kernel_event(&self, _cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        let Some(namespace) = event.overlay() else { return Vec::new() };
        let affected: Vec<Repair> = {
            let members = self.members.lock();
            let is_transit = members.link.as_ref().is_some_and(|link| link.namespace.id == *namespace);
            if is_transit { members.active.iter().cloned().map(Repair::Network).collect() } else { Vec::new() }
        };

        if !affected.is_empty() {
            self.tunnel.lock().is_ready = false;
        }
        affected
    }

    fn reconcile(&self, cx: &Context) {
        // The first network that needs the tunnel repairs it.
        self.tunnel.lock().is_ready = false;
        log_cleanup(self.clean_up(cx, None));
    }

    fn reconcile_network(&self, cx: &Context, network: &Network, _parent_ready: bool) -> Result<(), Error> {
        if network.settings.encrypted { self.ensure_tunnel(cx, network) } else { Ok(()) }
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        if tunnel::is_unused(cx) { Ok(vec![findings::with_gc_hint(unused_tunnel(cx))]) } else { self.check_tunnel(cx) }
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        if endpoints.is_empty() {
            return Ok(Vec::new());
        }
        Ok(self.check_default(cx, network).into_iter().collect())
    }

    fn collect(&self, cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
        if !tunnel::is_unused(cx) {
            return Ok(Vec::new());
        }

        if !dry_run {
            self.clean_up(cx, None)?;
        }
        Ok(vec![unused_tunnel(cx)])
    }
}

fn unused_tunnel(cx: &Context) -> Finding {
    Finding::new(
        FindingCode::UnusedResource,
        Subject::Namespace,
        namespaces::transit_path(cx).display(),
        "unused WireGuard tunnel",
    )
}

fn log_cleanup(result: Result<(), Error>) {
    if let Err(error) = result {
        tracing::warn!(%error, "failed to clean up after the last encrypted overlay; will retry");
    }
}
