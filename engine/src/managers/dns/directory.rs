//! Passes Docker's own names on to the DNS server, and notices the addresses that Docker has wrong.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use model::dns::{DnsUpdate, DockerAttachment, DockerContainer};
use model::view::Finding;
use model::{Endpoint, EndpointId, FindingCode};

use crate::context::Context;
use crate::findings;
use crate::managers::dns::DnsManager;
use crate::registry::Registry;
use crate::registry::change::Change;
use crate::registry::index::Key;

impl DnsManager {
    /// Adds, replaces or removes Docker's containers, by ID.
    pub(crate) fn update_directory(&self, cx: &Context, changes: BTreeMap<String, Option<DockerContainer>>) {
        let mut directory = self.directory.lock();
        let mut changed = Vec::new();
        let mut names = Vec::new();
        for (id, container) in changes {
            let previous = match container.clone() {
                Some(container) => directory.insert(id.clone(), container),
                None => directory.remove(&id),
            };
            if previous != container {
                changed.push(id);
                for network in container.iter().flat_map(|container| &container.networks) {
                    names.extend(network.names.iter().map(|name| name.to_ascii_lowercase()));
                }
            }
        }
        drop(directory);

        if !changed.is_empty() {
            let registry = cx.registry.lock();
            self.review_router_names(cx, &registry, &names);
            cx.changes.publish(Change::DockerContainers(changed));
        }
    }

    pub(crate) fn docker_container(&self, sandbox: &str) -> Option<DockerContainer> {
        self.directory.lock().values().find(|container| container.sandbox.as_deref() == Some(sandbox)).cloned()
    }

    /// Returns the ID of the container that has the local endpoint `id`, if a DHCP server can move it.
    pub(super) fn leased_container(&self, registry: &Registry, id: &EndpointId) -> Option<String> {
        let endpoint = registry.endpoints.get(id)?;
        let container = endpoint.container.id.as_ref()?.to_string();
        let is_leased = registry.networks.get(&endpoint.network)?.settings.dhcp;
        (is_leased && self.directory.lock().contains_key(&container)).then_some(container)
    }

    pub(super) fn directory_update(&self, registry: &Registry, id: String) -> DnsUpdate {
        let mut container = self.directory.lock().get(&id).cloned();
        for attachment in container.iter_mut().flat_map(|container| &mut container.networks) {
            attachment.moved_to = moved_endpoint(registry, attachment).map(|(_, _, current)| current);
        }
        DnsUpdate::DockerContainer(id, container)
    }

    pub(super) fn directory_snapshot(&self, registry: &Registry) -> Vec<DnsUpdate> {
        let ids: Vec<String> = self.directory.lock().keys().cloned().collect();
        ids.into_iter().map(|id| self.directory_update(registry, id)).collect()
    }

    /// Reports the containers for which Docker still has the address from before a DHCP server moved them.
    pub(crate) fn stale_docker_addresses(&self, cx: &Context) -> Vec<Finding> {
        let containers: Vec<DockerContainer> = self.directory.lock().values().cloned().collect();
        let consequence = if self.is_stopped() {
            "its neighbors cannot reach it by name"
        } else {
            "programs such as Traefik cannot reach it, and its own /etc/hosts is wrong"
        };

        let registry = cx.registry.lock();
        let mut found = Vec::new();
        for attachment in containers.iter().flat_map(|container| &container.networks) {
            let Some((endpoint, old, current)) = moved_endpoint(&registry, attachment) else { continue };
            // If the container requests an address with the `ip` option, the server has refused that address, and the
            // restart suggested below would fail. `DhcpAddressRefused` reports that case.
            if endpoint.options.ip.is_some() {
                continue;
            }
            let Some(name) = &endpoint.container.name else { continue };

            let problem = format!(
                "the DHCP server moved the container to {current}, but Docker still reports {old}, so {consequence}; \
                 hint: run `docker restart {name}`"
            );
            found.push(findings::endpoint_finding(FindingCode::DockerAddressStale, endpoint, problem));
        }
        found
    }
}

/// Returns the endpoint of `attachment` with Docker's IPv4 address for it and its actual one, if the two differ.
fn moved_endpoint<'a>(
    registry: &'a Registry,
    attachment: &DockerAttachment,
) -> Option<(&'a Endpoint, IpAddr, Ipv4Addr)> {
    let endpoint = registry.endpoints.with(Key::Owner(attachment.endpoint.clone())).next()?;
    let current = endpoint.ep_iface.addr?.addr();
    let old = attachment.addresses.iter().copied().find(IpAddr::is_ipv4)?;
    (old != current).then_some((endpoint, old, current))
}
