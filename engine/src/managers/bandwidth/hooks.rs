//! Implements [`Manager`] for bandwidth limits.

use std::sync::atomic::Ordering::Relaxed;

use kernel::{KernelEvent, Netns};
use model::view::Finding;
use model::{Endpoint, EndpointId, FindingCode, Network};
use plan::shaping::{DEVICE_KIND, device_owner, owner};

use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::interfaces::sandbox;
use crate::interfaces::sandbox::SandboxLinks;
use crate::managers::bandwidth::{BandwidthManager, has_limits};
use crate::managers::{Manager, Repair, SandboxNeed};
use crate::registry::Registry;
use crate::{Error, findings};

impl Manager for BandwidthManager {
    fn reserve(&self, _registry: &Registry, network: &Network, endpoint: &mut Endpoint) -> Result<(), Error> {
        Ok(endpoint.options.bandwidth.check(network.settings.driver)?)
    }

    fn setup(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        // A Docker container's limits are applied too late to keep it from starting.
        if has_limits(network, endpoint) && !self.is_supported.load(Relaxed) {
            let failed = Error::kernel("set up traffic control for container", endpoint.display_name());
            cx.kernel.supports(DEVICE_KIND).map_err(failed)?;
            self.is_supported.store(true, Relaxed);
        }
        Ok(())
    }

    fn sandbox_need(&self, _cx: &Context, network: &Network, endpoint: &Endpoint) -> SandboxNeed {
        if self.is_shaped(network, endpoint) { SandboxNeed::Configure } else { SandboxNeed::None }
    }

    fn configure_sandbox(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<(), Error> {
        self.converge_shapers(cx, network, endpoint, links)
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if !self.is_shaped(network, endpoint) {
            return Ok(());
        }

        if let Err(error) = self.remove_shapers(cx, network, endpoint) {
            self.may_have_strays.store(true, Relaxed);
            return Err(Error::kernel("remove the bandwidth limits of container", endpoint.display_name())(error));
        }
        self.shaped.lock().remove(&endpoint.id);
        Ok(())
    }

    fn update_network(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        let before = &previous.settings;
        let after = &network.settings;
        if before.bandwidth == after.bandwidth && before.mtu == after.mtu {
            return Ok(());
        }

        let mut result = Ok(());
        let endpoints = cx.registry.lock().ready_endpoints(&network.id);
        for endpoint in &endpoints {
            if self.is_shaped(previous, endpoint) || self.is_shaped(network, endpoint) {
                // Keep the first error, but update the remaining endpoints.
                let updated = self.update_endpoint(cx, network, &endpoint.id);
                result = result.and(updated);
            }
        }
        result
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        // A link drops all packets while its device is missing or down. Changes in a sandbox are handled elsewhere.
        let name = match event {
            KernelEvent::LinkGone { name, .. }
            | KernelEvent::OverlayLinkGone { name, .. }
            | KernelEvent::OverlayLinkChanged { name, .. } => name,
            KernelEvent::LinkChanged(link) if !link.up => &link.name,
            _ => return Vec::new(),
        };

        let Some(prefix) = device_owner(name) else { return Vec::new() };
        let Some(id) = self.shaped.lock().iter().find(|id| owner(id) == prefix).cloned() else { return Vec::new() };
        if cx.registry.lock().endpoints.is_changing(&id) {
            return Vec::new();
        }
        vec![Repair::Endpoint(id)]
    }

    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        let mut findings = Vec::new();
        for endpoint in endpoints {
            if self.is_shaped(network, endpoint)
                && let Some(finding) = self.check_endpoint(cx, network, endpoint)
            {
                findings.push(finding);
            }
        }
        Ok(findings)
    }

    fn collect(&self, cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
        self.collect_strays(cx, dry_run).map_err(Error::kernel("remove", "unused ifb interfaces"))
    }
}

impl BandwidthManager {
    fn update_endpoint(&self, cx: &Context, network: &Network, id: &EndpointId) -> Result<(), Error> {
        let _guard = cx.locks.endpoint(id);
        // The endpoint may have been detached, or moved into its sandbox, before the lock was free.
        let Some(endpoint) = cx.registry.lock().endpoints.get(id).cloned() else { return Ok(()) };
        let Some(links) = sandbox::observe_sandbox(cx, &endpoint)? else { return Ok(()) };
        self.converge_shapers(cx, network, &endpoint, &links)
    }

    fn check_endpoint(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Option<Finding> {
        // The endpoint's own check reports an interface that is missing or cannot be inspected.
        let Ok(Some(links)) = sandbox::observe_sandbox(cx, endpoint) else { return None };
        let finding = |code, problem: String| findings::endpoint_finding(code, endpoint, problem);
        let namespaces = match self.drifted_shapers(cx, network, endpoint, &links) {
            Ok(namespaces) => namespaces,
            Err(error) if error.is_namespace_gone() => return None,
            Err(error) => return Some(finding(FindingCode::InspectionFailed, error.to_string())),
        };
        if namespaces.is_empty() {
            return None;
        }

        let locations = namespaces.iter().map(describe_location).collect::<Vec<_>>().join(" and ");
        let problem = format!("traffic control {locations} is missing or was modified; hint: {AUTO_REPAIR_HINT}");
        Some(finding(FindingCode::ConfigurationDrift, problem))
    }
}

fn describe_location(netns: &Netns) -> &'static str {
    match netns {
        Netns::Sandbox(_) => "in the container",
        Netns::Overlay(_) => "at the container's bridge port",
        Netns::Host => "at the egress bridge port",
    }
}
