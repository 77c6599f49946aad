//! Implements [`Manager`] for network policy.

use kernel::KernelEvent;
use model::view::{EndpointView, Finding};
use model::{Endpoint, Network, Subject};

use crate::context::Context;
use crate::interfaces::sandbox::SandboxLinks;
use crate::managers::policy::{PolicyManager, docker_egress};
use crate::managers::{Manager, Repair, SandboxNeed, Subscription};
use crate::registry::change::Change;
use crate::{Error, persist, schema};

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

    fn setup(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.require_final_name(network)?;
        self.admit(cx, network, endpoint)?;
        self.enforce_endpoint(cx, network, endpoint)
    }

    fn activate(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        // A policy may have arrived since `setup`.
        self.enforce_endpoint(cx, network, endpoint)
    }

    fn on_attached(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        self.protect_if_unguarded(cx, network, endpoint);
    }

    fn sandbox_need(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> SandboxNeed {
        if docker_egress::may_have_port(network) && persist::handoff_stage(cx, &endpoint.id).is_some() {
            return SandboxNeed::Configure;
        }
        self.need(cx, network, endpoint)
    }

    fn configure_sandbox(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<(), Error> {
        self.enforce_sandbox(cx, network, endpoint)?;
        if self.need(cx, network, endpoint) != SandboxNeed::None {
            self.record_unprotected(cx, endpoint, links);
        }
        Ok(())
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.release_endpoint(cx, network, endpoint);
        self.release_sandbox(cx, network, endpoint);
        Ok(())
    }

    fn update_network(&self, cx: &Context, _previous: &Network, _network: &Network) -> Result<(), Error> {
        self.source.review_networks();
        self.reload(cx)
    }

    fn remove_network(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        self.source.review_networks();
        self.release_network(cx, network);
        Ok(())
    }

    fn on_changes(&self, cx: &Context, changes: &[Change]) {
        for change in changes {
            self.source.track(change);
        }
        self.sync_or_log(cx);
    }

    fn after_sync(&self, cx: &Context) {
        // A new network is not in the feed of changes, but rules may name it as a peer.
        self.source.review_networks();
        self.sync_or_log(cx);
        self.repair_records(cx);
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        self.on_link_event(cx, event);
        // The host's subnets are not part of the internet, and a container may have learned an address or a prefix.
        if matches!(event, KernelEvent::AddressesChanged | KernelEvent::SandboxChanged(_)) {
            self.sync_or_log(cx);
        }
        Vec::new()
    }

    fn reconcile(&self, cx: &Context) {
        self.source.review_networks();
        self.start_enforcement(cx);
        self.repair_records(cx);
    }

    fn reconcile_network(&self, cx: &Context, network: &Network, _parent_ready: bool) -> Result<(), Error> {
        self.enforce_overlay(cx, network)
    }

    fn reconcile_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.enforce_endpoint(cx, network, endpoint)
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let Some(problem) = self.enforcement.lock().firewalls.docker.check(cx) else { return Ok(Vec::new()) };
        Ok(vec![problem.into_finding(Subject::Link, plan::overlay::DOCKER_BRIDGE)])
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        let mut findings = self.check_identities(cx, network, endpoints);
        findings.extend(self.check_network_name(network));
        findings.extend(self.check_endpoints(cx, network, endpoints));
        Ok(findings)
    }

    fn describe_endpoint(&self, view: &mut EndpointView) {
        view.policy = self.views.lock().get(&view.id).cloned();
        if let Some(policy) = &mut view.policy {
            policy.unprotected = self.unprotected.lock().get(&view.id).cloned().unwrap_or_default();
        }
    }
}

impl PolicyManager {
    /// Takes a network that was just added to the registry into account, because policies may name it.
    pub(crate) fn on_network_created(&self) {
        self.source.review_networks();
    }

    /// Restores lost policies, and saves the last valid ones while the store's record is invalid.
    fn repair_records(&self, cx: &Context) {
        let restored = self.source.restore(cx);
        let saved = self.source.save_fallback(cx);
        if let Err(error) = restored.and(saved) {
            tracing::warn!(%error, "failed to repair the policy records; will retry");
        }
    }
}
