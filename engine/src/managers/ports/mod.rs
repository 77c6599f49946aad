//! Publishes and closes the ports of macvlan and ipvlan containers, with a table in each sandbox ([`plan::ports`]).
//!
//! The table is in the sandbox even if the container has a guard, which only filters. A container that changes it gains
//! nothing: it decides anyway what listens on its ports. [`crate::managers::egress`] publishes the ports of overlays.

mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use kernel::{KernelEvent, Netns, flows};
use model::{Endpoint, EndpointId, NamespaceId, Network, PortMap};
use parking_lot::Mutex;
use plan::ports::{self, Exposure, Surroundings};
use plan::{LinkTag, ObservedLink, nft};
pub(crate) use warnings::warnings;

use crate::Error;
use crate::context::Context;
use crate::interfaces::sandbox::SandboxLinks;
use crate::interfaces::{namespaces, sandbox};
use crate::managers::{Manager, Repair, SandboxNeed};
use crate::nftables::Owner;
use crate::registry::Registry;
use crate::registry::change::Change;

#[derive(Default)]
pub(crate) struct PortManager {
    /// The exposure from which each configured endpoint's table was last built.
    applied: Mutex<BTreeMap<EndpointId, Exposure>>,
}

impl Manager for PortManager {
    fn sandbox_need(&self, _cx: &Context, network: &Network, endpoint: &Endpoint) -> SandboxNeed {
        let has_work = may_have_table(network, endpoint) || ports::is_gateway(&network.settings, endpoint);
        if has_work { SandboxNeed::Configure } else { SandboxNeed::None }
    }

    fn configure_sandbox(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<(), Error> {
        if ports::is_gateway(&network.settings, endpoint) {
            self.follow_sandbox(cx, &endpoint.attachment.namespace);
        }
        if !may_have_table(network, endpoint) {
            return Ok(());
        }

        self.applied.lock().entry(endpoint.id.clone()).or_default();
        let failed = Error::kernel("configure the ports of container", endpoint.display_name());
        self.converge(cx, &endpoint.id, &links.netns).map_err(failed)
    }

    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        if let KernelEvent::SandboxChanged(namespace) = event {
            self.follow_sandbox(cx, namespace);
            // The container may have learned an address, from which it connects to the private ports of others.
            self.follow_records(cx, &BTreeSet::new());
        }
        Vec::new()
    }

    /// Follows what runtimes reveal after a container has started, and the members of projects with private ports.
    fn on_changes(&self, cx: &Context, changes: &[Change]) {
        let mut changed = BTreeSet::new();
        for change in changes {
            if let Change::LocalEndpoint(id) = change {
                changed.insert(id);
            }
        }
        if !changed.is_empty() {
            self.follow_records(cx, &changed);
        }
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let was_configured = self.applied.lock().remove(&endpoint.id).is_some();
        let netns = namespaces::netns_of(&endpoint.attachment);
        if ports::is_gateway(&network.settings, endpoint) {
            self.follow_sandbox(cx, &endpoint.attachment.namespace);
        }
        if !was_configured && !may_have_table(network, endpoint) {
            return Ok(());
        }

        // The container could make this fail, which must not keep the endpoint from being removed.
        if netns != Netns::Host
            && let Err(error) = self.converge(cx, &endpoint.id, &netns)
        {
            tracing::warn!(endpoint = %endpoint.display_name(), %error, "failed to remove the rules for the ports");
        }
        cx.nftables.forget(&Owner::Endpoint(endpoint.id.clone()));
        Ok(())
    }
}

impl PortManager {
    /// Updates the outdated tables of the `changed` endpoints, and of those whose project may have changed.
    fn follow_records(&self, cx: &Context, changed: &BTreeSet<&EndpointId>) {
        let mut outdated = Vec::new();
        let registry = cx.registry.lock();
        for (id, applied) in self.applied.lock().iter() {
            let is_affected = changed.contains(id) || !applied.private.is_empty();
            if is_affected && exposure(&registry, id).is_some_and(|current| current != *applied) {
                outdated.push(id.clone());
            }
        }
        drop(registry);

        for id in &outdated {
            self.refresh(cx, id);
        }
    }

    /// Updates the tables in a sandbox, which may have another network or another IPv6 prefix.
    fn follow_sandbox(&self, cx: &Context, namespace: &NamespaceId) {
        let inside: Vec<Endpoint> = cx.registry.lock().endpoints.inside(namespace).into_iter().cloned().collect();
        for endpoint in &inside {
            self.refresh(cx, &endpoint.id);
        }
    }

    /// Updates the table of an endpoint that has been configured. Audits retry after a failure, and `check` reports it.
    fn refresh(&self, cx: &Context, id: &EndpointId) {
        let netns = cx.registry.lock().endpoints.get(id).map(|endpoint| namespaces::netns_of(&endpoint.attachment));
        let Some(netns) = netns else { return };
        if netns == Netns::Host || !self.applied.lock().contains_key(id) {
            return;
        }
        if let Err(error) = self.converge(cx, id, &netns) {
            tracing::debug!(endpoint = id.short(), %error, "failed to update the rules for the ports; will retry");
        }
    }

    /// Makes an endpoint's table match its record and its sandbox, or removes it if the endpoint is not configured.
    fn converge(&self, cx: &Context, id: &EndpointId, netns: &Netns) -> Result<(), kernel::Error> {
        let tag = LinkTag::of(id.as_str());
        let mut exposure = Exposure::default();
        let mut links = Ok(Vec::new());
        // Events do not take the endpoint's lock. Reading under the table's keeps an older view from undoing a newer.
        let owner = Owner::Endpoint(id.clone());
        let was_missing = cx.nftables.set_with(&owner, netns, nft::ports::name(tag).as_str(), || {
            if let Some(current) = self.record_exposure(cx, id) {
                exposure = current;
                links = sandbox::observe_all(cx, netns);
            }
            let surroundings = match &links {
                Ok(links) => Surroundings::of(tag, links),
                Err(_) => Surroundings { has_other_network: true, ..Surroundings::default() },
            };
            nft::ports::table(tag, &exposure, &surroundings)
        })?;

        let links = links?;
        if was_missing && let Some(link) = links.iter().find(|link| link.info.has_tag(tag)) {
            delete_untranslated_flows(cx, netns, link, &PortMap::new(&exposure.published));
        }
        Ok(())
    }

    /// Returns the exposure of a configured endpoint, and remembers it.
    fn record_exposure(&self, cx: &Context, id: &EndpointId) -> Option<Exposure> {
        let registry = cx.registry.lock();
        let current = exposure(&registry, id)?;
        self.applied.lock().get_mut(id)?.clone_from(&current);
        Some(current)
    }
}

/// Returns whether the endpoint can need a table, or may have one from before its runtime described it.
fn may_have_table(network: &Network, endpoint: &Endpoint) -> bool {
    let Exposure { internet, blocks_routing, .. } = Exposure::of(network, endpoint);
    let has_mappings =
        ports::is_supported(network) && (!endpoint.published.is_empty() || endpoint.web_port().is_some());
    let is_router = !network.settings.driver.is_overlay() && endpoint.container.net_admin;
    endpoint.exposed.is_none() && (has_mappings || internet.is_some() || blocks_routing || is_router)
}

/// Plans a local endpoint, together with the other networks of its container and the other containers of its project.
fn exposure(registry: &Registry, id: &EndpointId) -> Option<Exposure> {
    let endpoint = registry.endpoints.get(id)?;
    let network = registry.networks.get(&endpoint.network)?;
    let mut exposure = Exposure::of(network, endpoint);

    for other in registry.endpoints.inside(&endpoint.attachment.namespace) {
        if registry.networks.get(&other.network).is_some_and(|network| ports::is_gateway(&network.settings, other)) {
            exposure.blocks_routing = false;
        }
    }

    let project = endpoint.options.labels.project();
    if project.is_some() && !exposure.private.is_empty() {
        for other in registry.endpoints.on(&network.id) {
            if other.id != *id && other.options.labels.project() == project {
                exposure.project.extend(other.ips(network));
            }
        }
    }
    Some(exposure)
}

/// Deletes the flows that began without the table. NAT sees only a flow's first packet, and UDP flows may never end.
fn delete_untranslated_flows(cx: &Context, netns: &Netns, link: &ObservedLink, map: &PortMap) {
    let own: Vec<IpAddr> = link.addresses.iter().chain(&link.advertised.addresses).map(IpNet::addr).collect();
    if own.is_empty() || map.is_empty() {
        return;
    }
    if let Err(error) = cx.kernel.delete_flows(netns, &|flow| flows::bypasses_map(flow, map, &own)) {
        tracing::warn!(%error, "failed to delete the untranslated flows of a container");
    }
}
