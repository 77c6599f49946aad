//! Implements [`Manager`] for network policy.

use crate::context::Context;
use crate::host::sandbox::SandboxLinks;
use crate::managers::policy::PolicyManager;
use crate::managers::policy::enforce;
use crate::managers::policy::requires::{repair_marks, require_final_name};
use crate::managers::policy::sandbox_hooks;
use crate::managers::policy::status::{check_egress, check_identities, check_network_name, check_overlay};
use crate::managers::{Manager, Repair, SandboxNeed};
use crate::registry::change::Change;
use crate::registry::watch_scope::Subscription;
use crate::{Error, schema};
use kernel::KernelEvent;
use model::view::{EndpointView, Finding};
use model::{Endpoint, Network};

impl Manager for PolicyManager {
    fn subscription(&self) -> Option<Subscription> {
        Some(|_, network| network.is_none().then(|| schema::POLICY.to_owned()))
    }

    fn load(&self, cx: &Context) -> Result<(), Error> {
        self.source.load(cx)
    }

    fn recover(&self, _cx: &Context) -> Result<(), Error> {
        self.source.review_networks();
        Ok(())
    }

    fn needs_identity(&self, cx: &Context, network: &Network) -> bool {
        self.source.compiled(cx).needs_identity(network.name.as_str())
    }

    fn setup(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        require_final_name(self, network)?;
        sandbox_hooks::admit(self, cx, network, endpoint)?;
        enforce::enforce_endpoint(self, cx, network, endpoint)
    }

    fn activate(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        // A policy that arrived after `setup` found no namespace if this is the overlay's first endpoint.
        enforce::enforce_endpoint(self, cx, network, endpoint)
    }

    fn on_attached(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        sandbox_hooks::on_attached(self, cx, network, endpoint);
    }

    fn on_join(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        sandbox_hooks::on_join(self, cx, network, endpoint)
    }

    fn sandbox_need(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> SandboxNeed {
        sandbox_hooks::need(self, cx, network, endpoint)
    }

    fn configure_sandbox(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<(), Error> {
        sandbox_hooks::configure(self, cx, network, endpoint, links)
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        enforce::release_endpoint(self, cx, network);
        sandbox_hooks::release(self, cx, network, endpoint);
        Ok(())
    }

    fn update_network(&self, cx: &Context, _previous: &Network, _network: &Network) -> Result<(), Error> {
        self.source.review_networks();
        enforce::reload(self, cx)
    }

    fn remove_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        self.source.review_networks();
        enforce::release_network(self, cx, network);
        Ok(())
    }

    fn on_changes(&self, cx: &Context, changes: &[Change]) {
        changes.iter().for_each(|change| self.source.track(change));
        enforce::sync_or_log(self, cx);
    }

    fn after_sync(&self, cx: &Context) {
        // A new network is not in the feed of changes, but rules may name it as a peer.
        self.source.review_networks();
        enforce::sync_or_log(self, cx);
        repair_records(self, cx);
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        if *event == KernelEvent::RulesChanged {
            enforce::repair_egress(self, cx);
        }
        sandbox_hooks::on_link_event(self, cx, event);
        Vec::new()
    }

    fn reconcile(&self, cx: &Context) {
        self.source.review_networks();
        enforce::reconcile(self, cx);
        repair_records(self, cx);
    }

    fn reconcile_network(&self, cx: &Context, network: &Network, _parent_ready: bool) -> Result<(), Error> {
        enforce::repair_overlay(self, cx, network)
    }

    fn reconcile_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        enforce::enforce_endpoint(self, cx, network, endpoint)
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        Ok(check_egress(self, cx).into_iter().chain(sandbox_hooks::check_docker(self, cx)).collect())
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        let mut findings = check_identities(self, cx, network, endpoints);
        findings.extend(check_network_name(self, network));
        findings.extend(check_overlay(self, cx, network));
        findings.extend(sandbox_hooks::check_endpoints(self, cx, network, endpoints));
        Ok(findings)
    }

    fn describe_endpoint(&self, view: &mut EndpointView) {
        view.policy = self.views.lock().get(&view.id).cloned();
        if let Some(policy) = &mut view.policy {
            policy.unprotected = self.unprotected.lock().get(&view.id).cloned().unwrap_or_default();
        }
    }
}

/// Restores lost policies, and the marks of their networks.
fn repair_records(manager: &PolicyManager, cx: &Context) {
    if manager.source.record().generation > 0
        && cx.records.outage().is_none()
        && let Err(error) = manager.source.restore(cx).and_then(|()| repair_marks(manager, cx))
    {
        tracing::warn!(%error, "failed to repair the policy records; will retry");
    }
}
