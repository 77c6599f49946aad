//! Finds the bridges on which a Podman container may use aardvark-dns, Podman's own DNS server, and decides
//! whether the DNS server needs a socket in the container.
//!
//! Podman tells a plugin nothing about a container's other networks, and may connect them after Trunkline's. The
//! redirect must be in place before the container's first query, so it covers every bridge that Podman has defined.

use std::fs::File;
use std::net::IpAddr;

use ipnet::IpNet;
use kernel::{Netns, aardvark};
use model::dns::PodmanBridge;
use model::{Endpoint, EndpointId, NamespaceId, Runtime};
use serde::Deserialize;

use crate::context::Context;
use crate::interfaces::{namespaces, podman_files, sandbox};
use crate::managers::dns::DnsManager;

/// The number of bridge subnets that fit into an update for the DNS server. `check` reports the containers on others.
const MAX_BRIDGES: usize = 256;

/// What the DNS server must know about the other networks of a Podman container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct OtherNetworks {
    /// The bridges that a container of root may be on, in the order in which to try them.
    pub(super) bridges: Vec<PodmanBridge>,
    /// The container's `--dns` servers.
    pub(super) chosen: Vec<IpAddr>,
    /// The container's full ID, if the DNS server needs a socket there: for the bridges, or for upstream servers.
    pub(super) podman_id: String,
    pub(super) has_rootless_bridge: bool,
}

/// The fields of a Podman network file that say where aardvark-dns listens.
#[derive(Deserialize)]
struct Definition {
    #[serde(default)]
    dns_enabled: bool,
    #[serde(default)]
    internal: bool,
    subnets: Option<Vec<Subnet>>,
}

#[derive(Deserialize)]
struct Subnet {
    subnet: IpNet,
    gateway: Option<IpAddr>,
}

impl DnsManager {
    /// Looks for the other networks of an endpoint's container. Finds none unless it is a Podman container that uses
    /// the DNS server.
    pub(super) fn find_other_networks(&self, cx: &Context, id: &EndpointId) -> OtherNetworks {
        let Some((network, endpoint)) = cx.registry.lock().endpoint_with_network(id) else {
            return OtherNetworks::default();
        };
        let netns = namespaces::netns_of(&endpoint.attachment);
        if !is_podmans(&endpoint) || netns == Netns::Host || !self.is_expected_on(&network) {
            return OtherNetworks::default();
        }

        // A user controls the files that define their networks, and the directory that holds their namespaces. Reading
        // those could block the daemon or the DNS server, so a rootless container gets no redirect.
        if endpoint.container.rootless {
            let has_rootless_bridge = has_foreign_link(cx, &netns, &endpoint);
            return OtherNetworks { has_rootless_bridge, ..OtherNetworks::default() };
        }

        let definitions = podman_files::read_all(podman_files::NETWORK_CONFIG_DIR.as_ref()).unwrap_or_default();
        let mut bridges = parse_bridges(&definitions);
        // A bridge can be attached to the LAN itself. Its gateway is then the router, whose queries we must not take.
        bridges.retain(|bridge| !endpoint.addresses().any(|own| bridge.subnet.contains(&own.addr())));
        let chosen = endpoint.container.dns_servers.unwrap_or_default();
        match endpoint.owner {
            Some(owner) if !bridges.is_empty() || !chosen.is_empty() || network.settings.dhcp => {
                OtherNetworks { bridges, chosen, podman_id: owner.container, has_rootless_bridge: false }
            }
            _ => OtherNetworks::default(),
        }
    }

    /// Returns the upstream servers that the user has chosen for the Podman container in the namespace with this
    /// `inode`, or for its bridges.
    pub(crate) fn chosen_podman_servers(&self, inode: u64) -> Option<Vec<IpAddr>> {
        let known = self.redirects.lock().other_networks_in(inode)?;
        if !known.chosen.is_empty() {
            return Some(known.chosen);
        }
        let directory = File::open(aardvark::RUN_DIRECTORY).ok()?;
        aardvark::chosen_servers(directory, &known.podman_id)
    }

    /// Updates the redirects in a sandbox whose interfaces have changed, because it may have joined a new bridge.
    pub(super) fn follow_sandbox(&self, cx: &Context, namespace: &NamespaceId) {
        let registry = cx.registry.lock();
        let inside = registry.endpoints.inside(namespace).into_iter();
        let ids: Vec<EndpointId> = inside.filter(|found| is_podmans(found)).map(|found| found.id.clone()).collect();
        drop(registry);

        if !ids.is_empty() {
            self.schedule_redirects(ids);
        }
    }
}

/// Returns whether Podman has created the endpoint through the plugin.
pub(crate) fn is_podmans(endpoint: &Endpoint) -> bool {
    endpoint.exposed.is_none() && endpoint.owner.as_ref().is_some_and(|owner| owner.runtime == Runtime::Podman)
}

/// Returns whether the endpoint is that of a container of root's Podman, whose API can describe it.
pub(super) fn is_roots(endpoint: &Endpoint) -> bool {
    is_podmans(endpoint) && !endpoint.container.rootless
}

/// Returns whether the container of `endpoint` has more interfaces to the outside than Trunkline has given it.
fn has_foreign_link(cx: &Context, netns: &Netns, endpoint: &Endpoint) -> bool {
    let links = sandbox::observe_all(cx, netns).unwrap_or_default();
    let outer = links.iter().filter(|link| link.info.lower_elsewhere).count();

    let registry = cx.registry.lock();
    let inside = registry.endpoints.inside(&endpoint.attachment.namespace);
    let own: usize = inside.iter().map(|endpoint| if endpoint.egress.is_empty() { 1 } else { 2 }).sum();
    outer > own
}

/// Returns the subnets with aardvark-dns in Podman's network `definitions`.
///
/// aardvark-dns forwards a container's queries if any of its bridges is not internal, so those bridges come first.
fn parse_bridges(definitions: &[Vec<u8>]) -> Vec<PodmanBridge> {
    let mut bridges = Vec::new();
    for text in definitions {
        let Ok(Definition { dns_enabled: true, internal, subnets }) = serde_json::from_slice(text) else { continue };
        for Subnet { subnet, gateway } in subnets.unwrap_or_default() {
            if let Some(gateway) = gateway.filter(|gateway| subnet.contains(gateway)) {
                bridges.push(PodmanBridge { gateway, subnet, internal });
            }
        }
    }

    bridges.sort_by_key(|bridge| (bridge.internal, bridge.gateway));
    bridges.truncate(MAX_BRIDGES);
    bridges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_subnets_with_aardvark_dns_are_bridges() {
        let definitions = [
            r#"{"dns_enabled": true, "internal": true,
                "subnets": [{"subnet": "10.89.0.0/24", "gateway": "10.89.0.1"}]}"#,
            r#"{"dns_enabled": false, "subnets": [{"subnet": "10.89.1.0/24", "gateway": "10.89.1.1"}]}"#,
            r#"{"dns_enabled": true, "subnets": [{"subnet": "fd00::/64", "gateway": "fd00::1"},
                {"subnet": "10.89.2.0/24", "gateway": "10.89.2.254"}, {"subnet": "10.89.3.0/24"}]}"#,
            r#"{"dns_enabled": true, "subnets": null}"#,
            "damaged",
        ];
        let bridges = parse_bridges(&definitions.map(|text| text.as_bytes().to_vec()));
        let gateways = Vec::from_iter(bridges.iter().map(|bridge| bridge.gateway.to_string()));
        assert_eq!(gateways, ["10.89.2.254", "fd00::1", "10.89.0.1"]);
    }
}
