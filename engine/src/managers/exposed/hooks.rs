//! Implements [`Manager`] for the exposed addresses.

use kernel::{KernelEvent, Netns, SandboxPath};
use model::view::Finding;
use model::{Endpoint, FindingCode, Network, Subject};
use plan::exposed::{HOST_LINK, TAG};
use plan::{LinkTag, Op};

use super::layout::Layout;
use super::{ExposedManager, failed};
use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::interfaces::namespaces;
use crate::interfaces::sandbox::SandboxLinks;
use crate::managers::{Manager, Repair, SandboxNeed, host_access};
use crate::nftables::Owner;
use crate::registry::change::Change;
use crate::{Error, findings};

impl Manager for ExposedManager {
    fn recover(&self, cx: &Context) -> Result<(), Error> {
        let path = namespaces::exposed_path(cx);
        let recorded = cx.registry.lock().endpoints.values().find(|it| it.exposed.is_some()).cloned();
        // If the namespace was deleted while the daemon was down, the host's rules for it remain. Fall back on the
        // recorded ID, so that `converge` finds the namespace missing and removes them.
        let id = cx.kernel.namespace(&path).ok().or(recorded.map(|endpoint| endpoint.attachment.namespace));
        let Some(id) = id else { return Ok(()) };

        let namespace = SandboxPath { path, id };
        if let Err(error) = delete_unrecorded_links(cx, &namespace) {
            tracing::debug!(%error, "failed to look for exposed addresses without a record");
        }
        self.state.lock().namespace = Some(namespace);
        Ok(())
    }

    fn activate(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if endpoint.exposed.is_none() {
            self.follow_siblings(cx);
            return Ok(());
        }
        self.converge(cx)
    }

    fn on_attached(&self, cx: &Context, _network: &Network, _endpoint: &Endpoint) {
        self.follow_siblings(cx);
    }

    fn sandbox_need(&self, _cx: &Context, network: &Network, _endpoint: &Endpoint) -> SandboxNeed {
        if host_access::uses_macvlan(network) { SandboxNeed::Configure } else { SandboxNeed::None }
    }

    /// Updates the siblings, because a runtime can change a container's MAC address after the attach. The host-access
    /// manager has just read the current one from the interface.
    fn configure_sandbox(
        &self,
        cx: &Context,
        _network: &Network,
        _endpoint: &Endpoint,
        _links: &SandboxLinks,
    ) -> Result<(), Error> {
        self.follow_siblings(cx);
        Ok(())
    }

    fn teardown(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if endpoint.exposed.is_some() {
            self.refresh(cx);
        }
        Ok(())
    }

    fn update_network(&self, cx: &Context, _previous: &Network, _network: &Network) -> Result<(), Error> {
        self.follow_siblings(cx);
        Ok(())
    }

    fn on_changes(&self, cx: &Context, changes: &[Change]) {
        if changes.iter().any(|change| matches!(change, Change::LocalEndpoint(_))) {
            self.follow_siblings(cx);
        }
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        let is_affected = match event {
            KernelEvent::AddressesChanged | KernelEvent::RoutingRulesChanged => true,
            KernelEvent::LinkChanged(link) => link.has_tag(TAG),
            KernelEvent::LinkGone { name, .. } => name == HOST_LINK,
            KernelEvent::SandboxChanged(id) => {
                cx.registry.lock().endpoints.inside(id).iter().any(|endpoint| endpoint.exposed.is_some())
            }
            _ => false,
        };
        if is_affected {
            self.refresh(cx);
        } else if matches!(event, KernelEvent::SandboxChanged(_)) {
            self.follow_siblings(cx);
        }
        Vec::new()
    }

    fn reconcile(&self, cx: &Context) {
        cx.nftables.repair(&Owner::Exposed);
        self.refresh(cx);
    }

    fn check(&self, cx: &Context) -> Result<Vec<Finding>, Error> {
        let state = self.state.lock();
        if state.attaches > 0 {
            return Ok(Vec::new());
        }
        let Some(namespace) = &state.namespace else { return Ok(Vec::new()) };
        let Some(layout) = Layout::read(cx, namespace).map_err(failed)? else { return Ok(Vec::new()) };

        let problems = cx.nftables.check(&Owner::Exposed);
        let mut found = Vec::from_iter(problems.into_iter().map(|it| it.into_finding(Subject::Link, HOST_LINK)));
        let change = match layout.drift(cx) {
            Ok((ops, _)) if !ops.is_empty() => findings::changes(&ops),
            Ok((_, filters)) if !filters.is_empty() => "its redirect to the parent interface is missing".to_owned(),
            Err(error) if !error.is_namespace_gone() => return Err(failed(error)),
            _ => return Ok(found),
        };
        let message = format!("exposed services are cut off from the host: {change}; hint: {AUTO_REPAIR_HINT}");
        found.push(Finding::new(FindingCode::ConfigurationDrift, Subject::Link, HOST_LINK, message));
        Ok(found)
    }
}

/// Deletes the interfaces that a lost or restored store has left behind. They have the MAC addresses that their
/// services are about to get again.
fn delete_unrecorded_links(cx: &Context, namespace: &SandboxPath) -> Result<(), kernel::Error> {
    let netns = Netns::Sandbox(namespace.clone());
    for link in cx.kernel.observe(&netns, None)? {
        let tag = LinkTag(link.info.group);
        let registry = cx.registry.lock();
        let is_known = registry.endpoints.inside(&namespace.id).iter().any(|it| LinkTag::of(it.id.as_str()) == tag);
        let is_unrecorded = !is_known && !registry.sync.first_pending();
        drop(registry);

        if is_unrecorded && link.info.lower_elsewhere && tag != TAG {
            cx.kernel.apply(&netns, tag, &[Op::DelLink])?;
        }
    }
    Ok(())
}
