//! Implements [`Manager`] for overlays.

use crate::Error;
use crate::context::Context;
use crate::findings::with_gc_hint;
use crate::host::namespaces::orphaned_namespaces;
use crate::locks::Lock;
use crate::managers::overlay::OverlayManager;
use crate::managers::overlay::check::check_overlay;
use crate::managers::overlay::filters::filter_sources;
use crate::managers::overlay::gossip::broadcast_endpoint;
use crate::managers::overlay::lazy::{expire_idle_peers, resolve_miss};
use crate::managers::overlay::limits::{backlog_findings, mtu_findings, neighbor_findings};
use crate::managers::overlay::links::repair_port;
use crate::managers::overlay::namespace::{
    drop_idle_namespace, drop_stray_namespaces, reconcile_overlay, remove_entries,
};
use crate::managers::overlay::peers::{
    apply_peer_change, network_of_namespace, overlay_namespace, repair_peer_entries, resync_after_overrun, update_peers,
};
use crate::managers::overlay::update::update_segment;
use crate::managers::overlay::vxlan_guard::{check_vxlan_guard, follow_members, repair_vxlan_guard};
use crate::managers::{Manager, Repair};
use crate::registry::change::Change;
use crate::registry::index::Key;
use kernel::KernelEvent;
use model::view::{Finding, NetworkView};
use model::{Endpoint, FindingCode, Network};
use std::path::Path;

impl Manager for OverlayManager {
    fn stop(&self) {
        self.peer_queries.close();
    }

    fn setup(&self, cx: &Context, network: &Network, _endpoint: &Endpoint) -> Result<(), Error> {
        if !network.settings.routers.is_empty() {
            let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
            // A namespace that does not exist yet gets its filter when it is created.
            overlay_namespace(self, &network.id).iter().for_each(|overlay| filter_sources(self, cx, network, overlay));
        }
        Ok(())
    }

    fn on_attached(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        broadcast_endpoint(cx, network, endpoint, "join");
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if network.settings.driver.is_overlay() {
            drop_idle_namespace(self, cx, network)?;
            remove_entries(self, cx, network, endpoint)?;
        }
        Ok(())
    }

    fn on_detached(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        broadcast_endpoint(cx, network, endpoint, "leave");
    }

    fn update_network(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        update_segment(self, cx, previous, network)
    }

    fn remove_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        if network.settings.driver.is_overlay() { drop_idle_namespace(self, cx, network) } else { Ok(()) }
    }

    fn on_changes(&self, cx: &Context, changes: &[Change]) {
        // Local changes do not affect peers, so an attach need not wait for the tables.
        if changes.iter().any(|change| !matches!(change, Change::LocalEndpoint(_))) {
            follow_members(self, cx, changes);
            update_peers(self, cx, |tables, registry| {
                changes.iter().for_each(|change| apply_peer_change(self, tables, registry, change))
            });
        }
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        match event {
            KernelEvent::PeerEntryGone { namespace, key } => {
                repair_peer_entries(self, cx, namespace, std::slice::from_ref(key), None)
            }
            KernelEvent::PeerEntryChanged { namespace, entry } => {
                repair_peer_entries(self, cx, namespace, &[entry.to_key()], Some(entry))
            }
            KernelEvent::Miss { namespace, target, .. } => resolve_miss(self, cx, namespace, target),
            KernelEvent::RulesChanged => repair_vxlan_guard(self, cx),
            KernelEvent::OverlayOverrun(namespace) => resync_after_overrun(self, cx, namespace),
            KernelEvent::OverlayPortChanged { tag, .. } => {
                let registry = cx.registry.lock();
                let owners = registry.endpoints.with(Key::Tag(*tag)).filter(|e| !registry.endpoints.is_changing(&e.id));
                return owners.map(|endpoint| Repair::Endpoint(endpoint.id.clone())).collect();
            }
            // These devices belong to single endpoints, and the bandwidth manager repairs them.
            KernelEvent::OverlayLinkGone { name, .. } if plan::shaping::device_owner(name).is_some() => {}
            // A port disappears with its peer, whose sandbox reports that.
            KernelEvent::OverlayLinkGone { name, .. } if name.starts_with(plan::overlay::PORT_PREFIX) => {}
            KernelEvent::OverlayLinkGone { namespace, .. } | KernelEvent::OverlayLinkChanged { namespace, .. } => {
                return Vec::from_iter(
                    network_of_namespace(self, cx, namespace).map(|(network, _)| Repair::Network(network.id)),
                );
            }
            _ => {}
        }
        Vec::new()
    }

    fn reconcile(&self, cx: &Context) {
        expire_idle_peers(self, cx);
        drop_stray_namespaces(self, cx);
        repair_vxlan_guard(self, cx);
    }

    fn reconcile_network(&self, cx: &Context, network: &Network, parent_ready: bool) -> Result<(), Error> {
        if parent_ready { reconcile_overlay(self, cx, network) } else { Ok(()) }
    }

    fn reconcile_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        repair_port(self, cx, network, endpoint)
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let mut findings = mtu_findings(cx);
        findings.extend(neighbor_findings(self, cx));
        findings.extend(backlog_findings(cx));
        findings.extend(check_vxlan_guard(self, cx));
        findings.extend(orphaned_namespaces(cx)?.iter().map(|path| with_gc_hint(unused_namespace(path))));
        Ok(findings)
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        check_overlay(self, cx, network, endpoints)
    }

    fn collect(&self, cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
        let findings = orphaned_namespaces(cx)?.iter().map(|path| unused_namespace(path)).collect();
        if !dry_run {
            drop_stray_namespaces(self, cx);
        }
        Ok(findings)
    }

    fn describe_network(&self, network: &Network, view: &mut NetworkView) {
        view.netns = self.namespaces.lock().get(&network.id).map(|overlay| overlay.namespace.path.clone());
    }
}

fn unused_namespace(path: &Path) -> Finding {
    Finding::new(FindingCode::UnusedNamespace, "namespace", path.display(), "unused network namespace")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::managers::overlay::namespace::ensure_overlay_namespace;
    use crate::managers::overlay::tables::PeerSource;
    use crate::managers::overlay::underlay::Underlay;
    use crate::test_context::TestContext;
    use plan::{Peer, PeerEntry};
    use std::net::IpAddr;
    use std::sync::Arc;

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
        let (fixture, manager) = (TestContext::new(), &OverlayManager::new(Box::new(Tunnel), Arc::default()));
        let cx = &fixture.cx;
        let network = fixture.add_network("overlay", &[]);
        let overlay = ensure_overlay_namespace(manager, cx, &network).unwrap();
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
        update_peers(manager, cx, |tables, _| tables.submit(PeerSource::Gossip, &network.id, &gossiped.id, Some(peer)));
        assert_eq!((stored.len(), programmed().len()), (2, 3));
        update_peers(manager, cx, |tables, _| tables.retract(PeerSource::Gossip));
        assert_eq!(programmed(), stored);

        cx.registry.lock().remote.remove(&remote.id);
        assert!(programmed().is_empty());
    }
}
