//! Warns about port mappings that do not do what they would on a bridge.

use model::view::Finding;
use model::web::UrlSettings;
use model::{Endpoint, FindingCode, Network, PublishedPorts};
use plan::{ObservedKind, ports};

use crate::context::Context;
use crate::findings;
use crate::interfaces::sandbox;
use crate::interfaces::sandbox::SandboxLinks;

/// Reports the published ports that are not where their users may expect them. Runtimes show no warnings of plugins.
pub(crate) fn warnings(cx: &Context) -> Vec<Finding> {
    let registry = cx.registry.lock();
    // An exposed container keeps its ports on the host, and has its labels checked before it gets an endpoint.
    let attached = || registry.endpoints.values().filter(|endpoint| endpoint.exposed.is_none());
    let mut found: Vec<Finding> = attached().filter_map(invalid_label).collect();
    let publishing = attached().filter(|endpoint| !endpoint.published.is_empty());
    let endpoints: Vec<(Network, Endpoint)> =
        publishing.filter_map(|endpoint| registry.endpoint_with_network(&endpoint.id)).collect();
    drop(registry);

    for (network, endpoint) in endpoints.iter().filter(|(network, _)| !network.settings.driver.is_overlay()) {
        // Other checks report a sandbox that cannot be inspected.
        let Ok(Some(links)) = sandbox::observe_sandbox(cx, endpoint) else { continue };
        let is_lan_only = cx.registry.lock().runtimes.is_lan_only(&endpoint.id);
        let unprotected = unprotected_port(network, endpoint);
        if let Some(problem) = unprotected.or_else(|| missing_ports(network, endpoint, &links, is_lan_only)) {
            found.push(findings::endpoint_finding(FindingCode::PublishedPortsIgnored, endpoint, problem));
        }
    }
    found
}

fn invalid_label(endpoint: &Endpoint) -> Option<Finding> {
    let error = UrlSettings::of_labels(&endpoint.options.labels).err()?;
    let problem = format!("its URL labels have no effect: {error}; hint: correct the label and recreate the container");
    Some(findings::endpoint_finding(FindingCode::InvalidLabel, endpoint, problem))
}

/// Describes the ports of a macvlan or ipvlan endpoint that no network publishes on the host, if that is surprising.
fn missing_ports(network: &Network, endpoint: &Endpoint, links: &SandboxLinks, is_lan_only: bool) -> Option<String> {
    let address = endpoint.ep_iface.addresses().next()?.addr();
    let has_bridge =
        !is_lan_only && links.others.iter().any(|link| link.kind == ObservedKind::Veth && link.lower_elsewhere);
    // Docker publishes ports only on the network with the default route, which it moves when it connects another.
    let has_default_route =
        links.routes.iter().any(|it| it.destination.prefix_len() == 0 && it.destination.addr().is_ipv4());
    let is_on_host =
        if endpoint.is_docker() { has_bridge && !has_default_route } else { has_bridge || endpoint.container.rootless };
    if is_on_host {
        return None;
    }

    let advice = if endpoint.is_docker() {
        "give a bridge network its default route, with a higher gw_priority or a name that sorts first"
    } else {
        "connect it to a bridge network too"
    };
    let has_no_effect = |ports: &&PublishedPorts| {
        ports::is_for_host(endpoint, ports) || (!ports::is_supported(network) && ports.host != ports.endpoint)
    };
    if let Some(ports) = endpoint.published.iter().find(has_no_effect) {
        let closed = ports::private(network, endpoint);
        if closed.iter().any(|(protocol, range)| *protocol == ports.protocol && range.contains(&ports.endpoint)) {
            return Some(format!(
                "its published port {ports} is closed on network {}, except to its own Compose project, and no \
                 network publishes it on the host; hint: {advice}, or remove the address to let the LAN connect",
                network.name
            ));
        }

        let reason = if ports::is_supported(network) {
            "it names an address that is not the container's"
        } else {
            "the network is internal or uses ipvlan's L3S mode"
        };
        return Some(format!(
            "its published port {ports} has no effect on network {}, because {reason}; hint: connect to the \
             container's own port at {address}, or {advice}",
            network.name
        ));
    }

    // Docker connects a container's networks in a random order, and binds the ports if the bridge comes first.
    let hint = if endpoint.web_port().is_some() {
        advice
    } else {
        "name its web port with the label trunkline.port, and keep in `ports` only what the host should publish; until \
         then, Docker sometimes fails to start it when one of these ports is in use on the host"
    };
    has_bridge.then(|| {
        format!(
            "its ports are published at {address} but not on the host, because network {} has its default route; \
             hint: {hint}",
            network.name
        )
    })
}

/// Describes a port that should be private, but that the network cannot close.
fn unprotected_port(network: &Network, endpoint: &Endpoint) -> Option<String> {
    if ports::is_supported(network) || network.settings.internal {
        return None;
    }
    let ports = endpoint.published.iter().find(|ports| ports.address.is_some_and(|address| address.is_loopback()))?;
    Some(format!(
        "its published port {ports} is open to the LAN, because ipvlan's L3S mode cannot close ports; hint: use a \
         network with another ipvlan_mode"
    ))
}
