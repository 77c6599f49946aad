//! Implements [`Manager`] for host access.

use kernel::KernelEvent;
use model::view::{Finding, NetworkView};
use model::{Endpoint, NamespaceId, Network};
use store::EventKind;

use crate::context::Context;
use crate::interfaces::sandbox;
use crate::interfaces::sandbox::SandboxLinks;
use crate::managers::host_access::{HostAccessManager, addresses, destinations, link, neighbors, uses_macvlan};
use crate::managers::{Manager, Repair, SandboxNeed, Subscription, host_access};
use crate::registry::change::Change;
use crate::schema::host_addresses;
use crate::{Error, findings};

impl Manager for HostAccessManager {
    fn subscription(&self) -> Option<Subscription> {
        Some(|host, network| {
            let network = network.filter(|network| network.settings.host_access)?;
            // On an overlay, the other hosts are peers.
            if network.settings.driver.is_overlay() {
                Some(host_addresses::prefix(&network.id))
            } else {
                Some(host_addresses::key(&network.id, host))
            }
        })
    }

    fn sandbox_need(&self, _cx: &Context, network: &Network, _endpoint: &Endpoint) -> SandboxNeed {
        if uses_macvlan(network) { SandboxNeed::Configure } else { SandboxNeed::None }
    }

    fn configure_sandbox(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<(), Error> {
        neighbors::converge(cx, network, endpoint, links)?;
        self.follow_interface(cx, network, endpoint, links)
    }

    fn activate(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if uses_macvlan(network) {
            self.update_routes(cx, network, endpoint)?;
        }
        Ok(())
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if uses_macvlan(network) {
            self.update_routes(cx, network, endpoint)?;
        }
        self.forget_endpoint(&endpoint.id);
        Ok(())
    }

    fn update_network(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        self.apply_update(cx, previous, network)
    }

    fn remove_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        // The detach of the last endpoint may still be updating the interface.
        let _guard = addresses::lock_host_access(cx, &network.id);
        self.set_nat(cx, network, &[]);
        self.forget_address_history(network);
        self.applied.lock().remove(&network.id);
        if !self.owns_link(cx, network)? {
            return Ok(());
        }

        link::remove_link(cx, network)?;
        self.clear_addresses(cx, network)
    }

    fn on_changes(&self, cx: &Context, changes: &[Change]) {
        let mut lost = Vec::new();
        for network in self.records().into_keys() {
            let key = host_addresses::key(&network, &cx.this_host.id);
            let is_deleted = changes.iter().any(|change| deletes_key(change, &key));
            // Removing a network deletes the record on purpose.
            if is_deleted && cx.registry.lock().networks.is_ready(&network) {
                lost.push(network);
            }
        }
        self.lost.lock().extend(lost);
    }

    fn after_sync(&self, cx: &Context) {
        let lost = std::mem::take(&mut *self.lost.lock());
        for network in &lost {
            self.restore_access(cx, network);
        }
        self.answer_recalls(cx);
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        if *event == KernelEvent::AddressesChanged {
            for network in host_access::lan_networks(cx) {
                self.review_addresses(cx, &network);
            }
            self.follow_host_addresses(cx);
            self.refresh_nat(cx);
        }
        if let KernelEvent::SandboxChanged(namespace) = event {
            self.follow_sandbox(cx, namespace);
        }
        if !matches!(event, KernelEvent::LinkChanged(_) | KernelEvent::LinkGone { .. }) {
            return Vec::new();
        }

        if cx.registry.lock().ready_networks().any(|network| uses_macvlan(network) && breaks_link(event, network)) {
            self.repair_links(cx);
        }
        Vec::new()
    }

    fn reconcile(&self, cx: &Context) {
        self.forget_removed_endpoints(cx);
        self.repair_links(cx);
        self.refresh_nat(cx);
        self.start_nat(cx);
    }

    fn reconcile_network(&self, cx: &Context, network: &Network, _parent_ready: bool) -> Result<(), Error> {
        self.review_addresses(cx, network);
        Ok(())
    }

    fn reconcile_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        // No event reports an address that a container has learned before its sandbox was watched.
        if uses_macvlan(network) && self.has_outdated_routes(cx, network, endpoint) {
            self.follow_sandbox(cx, &endpoint.attachment.namespace);
        }
        Ok(())
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let differences = self.link_drift(cx)?;
        let mut findings = differences.foreign;
        findings.retain(|finding| !finding.code.is_warning());
        for (network, drift) in differences.repairable {
            findings.push(findings::host_access_drift(&network, &drift.ops));
        }
        Ok(findings)
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        if !uses_macvlan(network) {
            return Ok(Vec::new());
        }

        let mut findings = neighbors::check(cx, network, endpoints);
        // The lack of the interface itself has another finding.
        if link::has_link(cx, network)?
            && let Some(lan) = self.read_lan(cx, network)?
        {
            findings.extend(destinations::unreachable(network, &lan, endpoints));
        }
        Ok(findings)
    }

    fn describe_network(&self, network: &Network, view: &mut NetworkView) {
        view.host_addresses.extend(self.addresses(network));
    }
}

impl HostAccessManager {
    /// Updates both directions for the endpoints in a sandbox whose interfaces or addresses have changed.
    fn follow_sandbox(&self, cx: &Context, namespace: &NamespaceId) {
        let mut affected = Vec::new();
        let registry = cx.registry.lock();
        for endpoint in registry.endpoints.inside(namespace) {
            if let Some(network) = registry.networks.get(&endpoint.network).filter(|network| uses_macvlan(network)) {
                affected.push((network.clone(), endpoint.clone()));
            }
        }
        drop(registry);

        let _shared = cx.readings.share(namespace);
        for (network, endpoint) in &affected {
            let Ok(Some(links)) = sandbox::observe_sandbox(cx, endpoint) else { continue };
            if let Err(error) = self.configure_sandbox(cx, network, endpoint, &links) {
                tracing::debug!(network = %network.name, %error, "failed to follow a container; the audit will retry");
            }
        }
    }
}

fn deletes_key(change: &Change, key: &str) -> bool {
    match change {
        Change::Record(event) => event.key == key && event.kind == EventKind::Delete,
        Change::Resync(listing) => listing.is_missing(key),
        _ => false,
    }
}

/// Returns whether `event` reports that the network's host-access interface is down or gone.
fn breaks_link(event: &KernelEvent, network: &Network) -> bool {
    match event {
        KernelEvent::LinkChanged(link) => !link.up && link.has_tag(plan::host_access_tag(&network.id)),
        KernelEvent::LinkGone { name, .. } => plan::host_access_name(&network.id) == *name,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Instant;

    use store::Txn;

    use super::*;
    use crate::testing::test_context::TestContext;

    /// Returns a host with one endpoint on a network with host access, and the key of its record.
    fn with_host_access() -> (TestContext, HostAccessManager, Network, String) {
        let fixture = TestContext::new();
        let manager = HostAccessManager::new(Arc::default());
        let cx = &fixture.cx;
        let network = fixture.add_network("macvlan", &[("parent", "eth0"), ("host_access", "true")]);
        let endpoint = fixture.endpoint(&network, 50);
        fixture.register(&endpoint);
        manager.activate(cx, &network, &endpoint).unwrap();
        assert_eq!((manager.addresses(&network).len(), manager.check(cx).unwrap()), (1, vec![]));
        let key = manager.subscription().unwrap()(&cx.this_host.id, Some(&network)).unwrap();
        (fixture, manager, network, key)
    }

    fn report_missing(manager: &HostAccessManager, cx: &Context, key: &str) {
        manager
            .on_changes(cx, &[Change::Record(store::Event { key: key.into(), kind: EventKind::Delete, revision: 1 })]);
        manager.after_sync(cx);
    }

    #[test]
    fn only_changes_by_other_programs_count_as_repairs() {
        let (fixture, manager, network, _) = with_host_access();
        let cx = &fixture.cx;
        for number in 60..65 {
            let endpoint = fixture.endpoint(&network, number);
            let _operation = cx.locks.endpoint(&endpoint.id);
            fixture.register(&endpoint);
            manager.repair_links(cx);
            fixture.unregister(&endpoint);
            manager.repair_links(cx);
        }
        assert_eq!(cx.repairs.findings(Instant::now()), []);

        for _ in 0..5 {
            link::remove_link(cx, &network).unwrap();
            manager.repair_links(cx);
        }
        assert_eq!(cx.repairs.findings(Instant::now()).len(), 1);
    }

    #[test]
    fn deleted_record_is_restored_after_sync() {
        let (fixture, manager, _, key) = with_host_access();
        fixture.cx.store.commit(Txn::new().delete(&key)).unwrap();
        report_missing(&manager, &fixture.cx, &key);
        assert!(fixture.cx.store.get(&key).unwrap().is_some());
    }

    #[test]
    fn outdated_report_of_a_missing_record_changes_nothing() {
        let (fixture, manager, _, key) = with_host_access();
        let before = fixture.cx.store.get(&key).unwrap();
        report_missing(&manager, &fixture.cx, &key);
        assert_eq!(fixture.cx.store.get(&key).unwrap(), before);
    }

    #[test]
    fn interface_is_deleted_if_its_addresses_are_lost_while_host_access_is_disabled() {
        let (fixture, manager, previous, key) = with_host_access();
        let cx = &fixture.cx;
        let mut network = previous.clone();
        network.settings.host_access = false;
        *cx.registry.lock().networks.get_mut(&network.id).unwrap() = network.clone();
        let other = crate::schema::claim_record::Claim::new(&model::HostId::from_entropy([9; 32]));
        let claim = crate::schema::claim_key(&network, manager.addresses(&network)[0]);
        cx.store.commit(Txn::new().delete(&key).put(claim, other.value())).unwrap();
        report_missing(&manager, cx, &key);
        manager.update_network(cx, &previous, &network).unwrap();
        assert!(!cx.kernel.host_links().unwrap().iter().any(|link| link.has_tag(plan::host_access_tag(&network.id))));
    }
}
