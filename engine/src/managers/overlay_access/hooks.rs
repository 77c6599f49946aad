//! Implements [`Manager`] for host access to overlays.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kernel::KernelEvent;
use model::view::Finding;
use model::{Driver, Endpoint, FindingCode, Network, Subject};
use plan::nft::host_access::AccessRules;
use plan::overlay_access::{is_enabled, is_host_link};
use store::EventKind;

use crate::context::Context;
use crate::managers::overlay_access::{OverlayAccessManager, host_link, participation};
use crate::managers::{Manager, Repair};
use crate::registry::change::Change;
use crate::schema::host_addresses;
use crate::{Error, findings};

/// How long a check waits for a join, which may itself be waiting for the store.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

impl Manager for OverlayAccessManager {
    fn load(&self, cx: &Context) -> Result<(), Error> {
        // The interface's network may have been lost, and its rules must not outlive it.
        let links = cx.kernel.host_links().map_err(Error::kernel("list", "host interfaces"))?;
        if links.iter().any(is_host_link) {
            *self.rules.lock() = Some(AccessRules::default());
        }
        Ok(())
    }

    fn recover(&self, _cx: &Context) -> Result<(), Error> {
        self.is_recovered.store(true, Ordering::SeqCst);
        Ok(())
    }

    fn setup(&self, cx: &Context, network: &Network, _endpoint: &Endpoint) -> Result<(), Error> {
        // A host joins a client's overlay with its first endpoint, whose record causes the next sync.
        if network.client.is_some() && is_enabled(network) {
            self.is_outdated.store(true, Ordering::SeqCst);
        }

        // A new overlay may open another VXLAN port on this host.
        let Driver::Overlay { port, .. } = network.settings.driver else { return Ok(()) };
        let is_open = self.rules.lock().as_ref().is_some_and(|rules| !rules.closed_ports.contains(&port));
        if is_open && !network.settings.encrypted {
            self.refresh_rules(cx);
        }
        Ok(())
    }

    fn update_network(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        let result = self.converge(cx, if is_enabled(network) { network } else { previous });
        // A host that cannot join has still applied the update, and reports a finding instead.
        let is_outside = is_enabled(network) && cx.registry.lock().host_addresses(&network.id).is_empty();
        if is_outside { Ok(()) } else { result }
    }

    fn remove_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        // The update that disabled host access may be incomplete.
        let is_updated_overlay = network.settings.driver.is_overlay() && network.history.generation > 0;
        if is_enabled(network) || is_updated_overlay {
            self.leave(cx, &mut self.joined.lock(), network)?;
            self.failures.lock().remove(&network.id);
        }
        Ok(())
    }

    fn on_changes(&self, cx: &Context, changes: &[Change]) {
        if changes.iter().any(|change| self.is_outdated_by(cx, change)) {
            self.is_outdated.store(true, Ordering::SeqCst);
        }
    }

    fn after_sync(&self, cx: &Context) {
        if !self.is_recovered.load(Ordering::SeqCst) {
            return;
        }
        let was_outdated = self.is_outdated.swap(false, Ordering::SeqCst);
        if !was_outdated {
            return;
        }

        let outside: Vec<Network> = {
            let registry = cx.registry.lock();
            registry
                .ready_networks()
                .filter(|network| is_enabled(network) && registry.host_addresses(&network.id).is_empty())
                .cloned()
                .collect()
        };
        for network in &outside {
            drop(self.converge(cx, network));
        }
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        if !matches!(event, KernelEvent::LinkChanged(_) | KernelEvent::LinkGone { .. } | KernelEvent::AddressesChanged)
        {
            return Vec::new();
        }

        let enabled: Vec<Network> =
            cx.registry.lock().ready_networks().filter(|network| is_enabled(network)).cloned().collect();
        let mut repairs = Vec::new();
        for network in enabled {
            if self.needs_repair(cx, &network, event) {
                repairs.push(Repair::Network(network.id));
            }
        }
        repairs
    }

    fn reconcile(&self, cx: &Context) {
        self.refresh_rules(cx);
    }

    fn reconcile_network(&self, cx: &Context, network: &Network, parent_ready: bool) -> Result<(), Error> {
        // The network's containers work without host access, so a failure is only a finding.
        if parent_ready {
            drop(self.converge(cx, network));
        }
        Ok(())
    }

    fn check_network(&self, cx: &Context, network: &Network, _endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        if !is_enabled(network) {
            return Ok(Vec::new());
        }

        // A join in progress would look like drift.
        let Some(_joined) = self.joined.try_lock_for(JOIN_TIMEOUT) else { return Ok(Vec::new()) };
        let unavailable =
            |problem| vec![Finding::new(FindingCode::HostAccessUnavailable, Subject::Network, &network.name, problem)];
        if let Some(failure) = self.failures.lock().get(&network.id) {
            return Ok(unavailable(failure.clone()));
        }

        let is_joined = !cx.registry.lock().host_addresses(&network.id).is_empty();
        let Some(overlay) = self.overlay.segment_of(network) else { return Ok(Vec::new()) };
        if !is_joined {
            return Ok(Vec::new());
        }
        if let Err(conflict) = participation::check_routes(cx, &network.id, &network.subnets) {
            return Ok(unavailable(conflict.to_string()));
        }

        // The overlay's own check reports a missing namespace.
        let drifts = host_link::link_drift(cx, network, &overlay).unwrap_or_default();
        let Some((_, drift)) = drifts.first() else { return Ok(Vec::new()) };
        Ok(vec![findings::host_access_drift(network, &drift.ops)])
    }
}

impl OverlayAccessManager {
    fn is_outdated_by(&self, cx: &Context, change: &Change) -> bool {
        match change {
            // A new overlay with host access makes every host list the store.
            Change::Resync(_) => true,
            // Either this host lost its addresses, or it may have been waiting for free ones.
            Change::Record(event) if event.kind == EventKind::Delete => {
                let Some((network, host)) = host_addresses::parse_key(&event.key) else { return false };
                host == cx.this_host.id || self.failures.lock().contains_key(&network)
            }
            _ => false,
        }
    }

    fn needs_repair(&self, cx: &Context, network: &Network, event: &KernelEvent) -> bool {
        match event {
            KernelEvent::LinkChanged(link) => {
                link.has_tag(plan::host_access_tag(&network.id)) && !(link.up && link.carrier)
            }
            KernelEvent::LinkGone { name, .. } => plan::host_access_name(&network.id) == *name,
            _ => {
                // A conflict may have ended, or the interface may have lost an address.
                let is_outside = cx.registry.lock().host_addresses(&network.id).is_empty();
                if is_outside { self.failures.lock().contains_key(&network.id) } else { self.has_drift(cx, network) }
            }
        }
    }

    fn has_drift(&self, cx: &Context, network: &Network) -> bool {
        let Some(overlay) = self.overlay.segment_of(network) else { return false };
        host_link::link_drift(cx, network, &overlay).is_ok_and(|drifts| !drifts.is_empty())
    }
}
