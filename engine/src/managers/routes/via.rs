//! Checks the networks whose gateway is a container (`-o via`).

use std::net::IpAddr;

use kernel::Netns;
use model::view::Finding;
use model::{Endpoint, FindingCode, Network, Subject};
use plan::{LinkTag, ObservedLink};

use crate::context::Context;
use crate::findings;
use crate::interfaces::namespaces;

/// Reports a missing gateway, and those of the local `endpoints` that can bypass it.
pub(super) fn check(cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Vec<Finding> {
    let clients: Vec<&Endpoint> =
        endpoints.iter().filter(|endpoint| !network.settings.via_used_by(&endpoint.ep_iface).is_empty()).collect();
    if clients.is_empty() {
        return Vec::new();
    }

    let mut found = Vec::new();
    for via in missing_gateways(cx, network) {
        let flag = if via.is_ipv6() { "--ip6" } else { "--ip" };
        let message = format!(
            "no container has the gateway address {via}, so traffic cannot leave the network; hint: start the gateway \
             with {flag} {via}"
        );
        found.push(Finding::new(FindingCode::GatewayContainerMissing, Subject::Network, &network.name, message));
    }

    for client in clients {
        let Some(exit) = other_exit(cx, network, client) else { continue };
        let message = format!(
            "traffic can bypass the gateway of network {} through {exit}; hint: connect the container only to internal \
             networks",
            network.name
        );
        found.push(findings::endpoint_finding(FindingCode::GatewayContainerBypassed, client, message));
    }
    found
}

/// Returns the `via` addresses that no endpoint has, as far as this host can know.
fn missing_gateways(cx: &Context, network: &Network) -> Vec<IpAddr> {
    let driver = network.settings.driver;
    if cx.records.outage().is_some() || (driver.is_overlay() && !driver.has_stored_peers()) {
        return Vec::new();
    }

    let registry = cx.registry.lock();
    if registry.sync.first_pending() {
        return Vec::new();
    }

    let all = [registry.endpoints.on(&network.id), registry.remote.on(&network.id)].concat();
    let held: Vec<IpAddr> =
        all.iter().flat_map(|endpoint| endpoint.ep_iface.addresses()).map(|own| own.addr()).collect();
    network.settings.via.iter().copied().filter(|via| !held.contains(via)).collect()
}

/// Describes a client's other uplink. Any network that is not internal is one, because the host forwards DNS queries.
fn other_exit(cx: &Context, network: &Network, client: &Endpoint) -> Option<String> {
    let netns = namespaces::netns_of(&client.attachment);
    if netns == Netns::Host {
        return None;
    }

    let registry = cx.registry.lock();
    for sibling in registry.endpoints.inside(&client.attachment.namespace) {
        if let Some(other) = registry.networks.get(&sibling.network)
            && !other.settings.internal
            && !other.has_own_dummy()
        {
            return Some(format!("network {}", other.name));
        }
    }
    drop(registry);

    // A tunnel that the container created itself runs through the gateway. Other checks report unreadable sandboxes.
    let links = cx.kernel.observe(&netns, None).ok()?;
    let link = links.into_iter().find(|link| link.info.lower_elsewhere && has_other_default(link, network, client))?;
    Some(format!("another default route on {}", link.info.name.replace(char::is_control, "?")))
}

/// Returns whether `link` has a default route that does not lead to the network's gateway container.
fn has_other_default(link: &ObservedLink, network: &Network, client: &Endpoint) -> bool {
    if link.advertised.has_router {
        return true;
    }

    let is_own = link.info.has_tag(LinkTag::of(client.id.as_str()));
    for route in link.routes.iter().filter(|route| route.destination.prefix_len() == 0) {
        let leads_to_gateway = is_own && route.via.is_some_and(|via| network.settings.via.contains(&via));
        if !leads_to_gateway {
            return true;
        }
    }
    false
}
