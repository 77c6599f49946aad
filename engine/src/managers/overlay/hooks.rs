//! Implements [`Manager`] for overlays.

use std::path::Path;

use kernel::KernelEvent;
use model::view::{Finding, NetworkView};
use model::{Endpoint, FindingCode, Network, Subject};

use crate::context::Context;
use crate::interfaces::namespaces;
use crate::managers::overlay::{OverlayManager, filters, limits};
use crate::managers::{Manager, Repair};
use crate::registry::change::Change;
use crate::registry::index::Key;
use crate::{Error, findings};

impl Manager for OverlayManager {
    fn stop(&self) {
        self.lookups.request(|requests| requests.is_closed = true);
    }

    fn setup(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if network.settings.driver.is_overlay() {
            self.update_sources(cx, network, endpoint, false);
        }
        Ok(())
    }

    fn on_attached(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        self.announce_endpoint(cx, network, endpoint, "join");
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if network.settings.driver.is_overlay() {
            self.drop_idle_namespace(cx, network)?;
            self.remove_entries(cx, network, endpoint)?;
        }
        Ok(())
    }

    fn update_network(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        self.update_segment(cx, previous, network)
    }

    fn remove_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if network.settings.driver.is_overlay() {
            self.drop_idle_namespace(cx, network)?;
        }
        Ok(())
    }

    fn on_changes(&self, cx: &Context, changes: &[Change]) {
        // Local changes do not affect peers, so an attach need not wait for the tables.
        if changes.iter().all(|change| matches!(change, Change::LocalEndpoint(_))) {
            return;
        }

        self.follow_members(cx, changes);
        self.update_peers(cx, |tables, registry| {
            for change in changes {
                self.apply_peer_change(tables, registry, change);
            }
        });
    }

    fn after_sync(&self, cx: &Context) {
        self.follow_networks(cx);
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        match event {
            KernelEvent::PeerEntryGone { namespace, key } => {
                self.repair_peer_entries(cx, namespace, std::slice::from_ref(key), None);
            }
            KernelEvent::PeerEntryChanged { namespace, entry } => {
                self.repair_peer_entries(cx, namespace, &[entry.to_key()], Some(entry));
            }
            KernelEvent::Miss { namespace, target, .. } => self.resolve_miss(cx, namespace, target),
            KernelEvent::RulesChanged => self.refresh_vxlan_guard(cx),
            KernelEvent::OverlayOverrun(namespace) => self.resync_after_overrun(cx, namespace),
            KernelEvent::OverlayPortChanged { tag, .. } => {
                let registry = cx.registry.lock();
                return registry
                    .endpoints
                    .with(Key::Tag(*tag))
                    .filter(|endpoint| !registry.endpoints.is_changing(&endpoint.id))
                    .map(|endpoint| Repair::Endpoint(endpoint.id.clone()))
                    .collect();
            }
            // These devices belong to single endpoints, and the bandwidth manager repairs them.
            KernelEvent::OverlayLinkGone { name, .. } | KernelEvent::OverlayLinkChanged { name, .. }
                if plan::shaping::device_owner(name).is_some() => {}
            // A port disappears with its peer, whose sandbox reports that.
            KernelEvent::OverlayLinkGone { name, .. } if name.starts_with(plan::overlay::PORT_PREFIX) => {}
            KernelEvent::OverlayLinkGone { namespace, .. } | KernelEvent::OverlayLinkChanged { namespace, .. } => {
                if let Some((network, _)) = self.network_of_namespace(cx, namespace) {
                    return vec![Repair::Network(network.id)];
                }
            }
            _ => {}
        }
        Vec::new()
    }

    fn reconcile(&self, cx: &Context) {
        self.expire_idle_peers(cx);
        self.drop_stray_namespaces(cx);
        self.remove_stale_vxlan_guard(cx);
        self.refresh_vxlan_guard(cx);
    }

    fn reconcile_network(&self, cx: &Context, network: &Network, parent_ready: bool) -> Result<(), Error> {
        if parent_ready {
            self.reconcile_segment(cx, network)?;
        }
        if let Some(overlay) = self.segment_of(network) {
            filters::protect_orphans(cx, network, &overlay).map_err(Error::kernel("protect network", &network.name))?;
        }
        Ok(())
    }

    fn reconcile_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.repair_port(cx, network, endpoint)
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let mut findings = limits::mtu_findings(cx);
        findings.extend(self.neighbor_findings(cx));
        findings.extend(limits::backlog_findings(cx));
        for path in namespaces::orphaned_namespaces(cx)? {
            findings.push(findings::with_gc_hint(unused_namespace(&path)));
        }
        Ok(findings)
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        self.check_segment(cx, network, endpoints)
    }

    fn collect(&self, cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
        let findings = namespaces::orphaned_namespaces(cx)?.iter().map(|path| unused_namespace(path)).collect();
        if !dry_run {
            self.drop_stray_namespaces(cx);
        }
        Ok(findings)
    }

    fn describe_network(&self, network: &Network, view: &mut NetworkView) {
        view.netns = self.namespaces.lock().get(&network.id).map(|overlay| overlay.namespace.path.clone());
    }
}

fn unused_namespace(path: &Path) -> Finding {
    Finding::new(FindingCode::UnusedResource, Subject::Namespace, path.display(), "unused network namespace")
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::Arc;

    use plan::{Peer, PeerEntry};

    use super::*;
    use crate::managers::overlay::tables::PeerSource;
    use crate::managers::overlay::underlay::Underlay;
    use crate::testing::test_context::TestContext;

    /// Reaches every host at one address, as an encrypting tunnel would.
    struct Tunnel;

    impl Underlay for Tunnel {
        fn local_address(&self, _: &Context, _: &Network) -> Option<IpAddr> {
            Some([100, 64, 0, 1].into())
        }

        fn payload_mtu(&self, _: &Context, _: &Network) -> u32 {
            1370
        }

        fn peer_address(&self, _: &Network, _: Option<&model::HostId>, _: IpAddr) -> Option<IpAddr> {
            Some([100, 64, 0, 2].into())
        }
    }

    #[test]
    fn peers_follow_changes_and_use_the_underlay() {
        let fixture = TestContext::new();
        let manager = &OverlayManager::new(Box::new(Tunnel), Arc::default());
        let cx = &fixture.cx;
        let network = fixture.add_network("overlay", &[]);
        let overlay = manager.ensure_namespace(cx, &network).unwrap();
        assert_eq!(overlay.mtu, 1370);
        let programmed = || {
            manager.on_changes(cx, &cx.changes.take_undelivered());
            cx.kernel.peer_entries(&overlay.namespace).unwrap()
        };

        let remote = fixture.endpoint(&network, 5);
        cx.registry.lock().remote.put(&remote, 1);
        let stored = programmed();
        let tunnel = IpAddr::from([100, 64, 0, 2]);
        assert!(stored.iter().any(|entry| matches!(entry, PeerEntry::Fdb { vtep, .. } if *vtep == tunnel)));

        let gossiped = fixture.endpoint(&network, 6);
        let peer = Peer { addresses: Vec::new(), mac: gossiped.ep_iface.mac.unwrap(), vtep: tunnel, revision: 2 };
        manager.update_peers(cx, |tables, _| tables.submit(PeerSource::Gossip, &network.id, &gossiped.id, Some(peer)));
        assert_eq!((stored.len(), programmed().len()), (2, 3));
        manager.update_peers(cx, |tables, _| tables.retract(PeerSource::Gossip));
        assert_eq!(programmed(), stored);

        cx.registry.lock().remote.remove(&remote.id);
        assert!(programmed().is_empty());
    }
}
