//! Publishes ports on the own addresses of macvlan and ipvlan containers, with a NAT table in each sandbox.
//!
//! The table is in the sandbox even if the container has a guard, which only filters. A container that changes it gains
//! nothing: it decides anyway what listens on its ports. [`crate::managers::egress`] publishes the ports of overlays.

use std::net::IpAddr;

use ipnet::IpNet;
use kernel::{Netns, flows};
use model::view::Finding;
use model::{Endpoint, FindingCode, Network, PortMap, PublishedPorts};
use plan::{LinkTag, ObservedKind, ports};

use crate::Error;
use crate::context::Context;
use crate::diagnosis::findings;
use crate::endpoints::sandbox;
use crate::endpoints::sandbox::SandboxLinks;
use crate::interfaces::namespaces;
use crate::managers::{Manager, SandboxNeed};
use crate::nftables::Owner;

pub(crate) struct PortManager;

impl Manager for PortManager {
    fn sandbox_need(&self, _cx: &Context, network: &Network, endpoint: &Endpoint) -> SandboxNeed {
        if may_translate(network, endpoint) { SandboxNeed::Configure } else { SandboxNeed::None }
    }

    fn configure_sandbox(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<(), Error> {
        let failed = Error::kernel("publish the ports of container", endpoint.display_name());
        let map = PortMap::new(&ports::on_own_addresses(network, endpoint));
        let was_missing = declare(cx, endpoint, &links.netns, &map).map_err(&failed)?;

        // NAT sees only the first packet of a flow, and a UDP client may never stop sending.
        if was_missing && !links.addresses.is_empty() {
            let own: Vec<IpAddr> = links.addresses.iter().map(IpNet::addr).collect();
            if let Err(error) = cx.kernel.delete_flows(&links.netns, &|flow| flows::bypasses_map(flow, &map, &own)) {
                tracing::warn!(endpoint = %endpoint.display_name(), %error, "failed to delete untranslated flows");
            }
        }
        Ok(())
    }

    fn teardown(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let netns = namespaces::netns_of(&endpoint.attachment);
        if !may_translate(network, endpoint) || netns == Netns::Host {
            return Ok(());
        }

        // The container could make this fail, which must not keep the endpoint from being removed.
        if let Err(error) = declare(cx, endpoint, &netns, &PortMap::default()) {
            tracing::warn!(endpoint = %endpoint.display_name(), %error, "failed to remove the published ports");
        }
        cx.nftables.forget(&Owner::Endpoint(endpoint.id.clone()));
        Ok(())
    }
}

/// Returns whether the endpoint needs a table, or did with another address. A mapping such as `53:53` needs none.
fn may_translate(network: &Network, endpoint: &Endpoint) -> bool {
    ports::is_supported(network) && endpoint.published.iter().any(|ports| ports.host != ports.endpoint)
}

fn declare(cx: &Context, endpoint: &Endpoint, netns: &Netns, map: &PortMap) -> Result<bool, kernel::Error> {
    let table = plan::nft::ports::table(LinkTag::of(endpoint.id.as_str()), map);
    cx.nftables.set(&Owner::Endpoint(endpoint.id.clone()), netns, table)
}

/// Reports the published ports that are not where their users may expect them. Runtimes show no warnings of plugins.
pub(crate) fn warnings(cx: &Context) -> Vec<Finding> {
    let registry = cx.registry.lock();
    let publishing = registry.endpoints.values().filter(|endpoint| !endpoint.published.is_empty());
    let endpoints: Vec<(Network, Endpoint)> =
        publishing.filter_map(|endpoint| registry.endpoint_with_network(&endpoint.id)).collect();
    drop(registry);

    let mut found = Vec::new();
    for (network, endpoint) in endpoints.iter().filter(|(network, _)| !network.settings.driver.is_overlay()) {
        // Other checks report a sandbox that cannot be inspected.
        let Ok(Some(links)) = sandbox::observe_sandbox(cx, endpoint) else { continue };
        let is_lan_only = cx.registry.lock().runtimes.is_lan_only(&endpoint.id);
        if let Some(problem) = missing_ports(network, endpoint, &links, is_lan_only) {
            found.push(findings::endpoint_finding(FindingCode::PublishedPortsIgnored, endpoint, problem));
        }
    }
    found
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
    let hint = "replace its bridge with an internal network, or Docker will sometimes fail to start it when one of \
                these ports is in use on the host; if you do need them on the host, give the bridge the default route";
    has_bridge.then(|| {
        format!(
            "its ports are published at {address} but not on the host, because network {} has its default route; \
             hint: {hint}",
            network.name
        )
    })
}
