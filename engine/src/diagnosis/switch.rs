//! Checks that the switch behind each macvlan parent accepts the containers' MAC addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kernel::LanInterface;
use model::{Endpoint, EndpointId, LinkName, Network, Subject};

use crate::context::Context;
use crate::interfaces::{lan, mac_filter, sandbox};
use crate::managers::board::outcome::Outcome;
use crate::managers::board::test_names;
use crate::managers::set::Managers;
use crate::registry::Registry;
use crate::registry::addresses::excluded_addresses;

/// Returns the networks that have local endpoints and allow probes, each with its parent.
fn networks_in_use(registry: &Registry) -> impl Iterator<Item = (&LinkName, &Network)> {
    let used = registry.ready_networks().filter(|network| registry.endpoints.count_on(&network.id) > 0);
    used.filter_map(|network| Some((excluded_addresses::probed_lan(network)?, network)))
}

/// Returns the names of the parents to check.
pub(super) fn parents(cx: &Context) -> BTreeSet<String> {
    networks_in_use(&cx.registry.lock()).map(|(parent, _)| parent.to_string()).collect()
}

/// Tests `parent` with the MAC address of its newest endpoint, which a port that limits the number of addresses would
/// reject first. If the gateway ignores the host too, has it tested from inside that container.
pub(super) fn probe(cx: &Context, managers: &Managers, parent: &str) -> Outcome {
    let Some((network, endpoint)) = newest_endpoint(cx, parent) else { return Outcome::NotApplicable };
    let Some(lan) =
        lan::lan_interface(cx, &network).filter(|lan| lan.use_macvlan && lan::is_connected(cx, &lan.parent))
    else {
        return Outcome::NotApplicable;
    };
    let Some(gateway) = mac_filter::find_gateway(cx, &lan.parent, &network.subnets) else {
        return Outcome::NotApplicable;
    };

    // A lease from a second DHCP server can name another gateway than the network's.
    if let Some(own) = own_gateway(&endpoint)
        && own != gateway
        && mac_filter::responds_to_host(cx, &lan, own) == Some(false)
    {
        managers.board.suspect(test_names::GATEWAY, endpoint.id.as_str());
    }

    if let Some(outcome) = compare_addresses(cx, &lan, &endpoint, gateway) {
        return outcome;
    }

    // Some gateways ignore address probes, so their silence is only a reason to send a real ARP request.
    managers.board.suspect(test_names::GATEWAY, endpoint.id.as_str());
    Outcome::Unknown(format!("{gateway} does not respond to address probes"))
}

/// Returns the IPv4 default gateway of an endpoint that has its own routes instead of the network's.
fn own_gateway(endpoint: &Endpoint) -> Option<IpAddr> {
    let routes = endpoint.routes.as_ref()?;
    let defaults = routes.iter().filter(|route| route.destination.prefix_len() == 0);
    defaults.filter_map(|route| route.gateway).find(|gateway| gateway.is_ipv4() && !gateway.is_unspecified())
}

/// Returns the newest endpoint on `parent` and its gateway, if containers there use the host's MAC address.
pub(super) fn gateway_of_shared_mac(cx: &Context, parent: &str) -> Option<(EndpointId, IpAddr)> {
    let (network, endpoint) = newest_endpoint(cx, parent)?;
    let lan = lan::lan_interface(cx, &network).filter(|lan| !lan.use_macvlan && lan::is_connected(cx, &lan.parent))?;
    let gateway = mac_filter::find_gateway(cx, &lan.parent, &network.subnets)?;
    Some((endpoint.id, gateway))
}

fn newest_endpoint(cx: &Context, parent: &str) -> Option<(Network, Endpoint)> {
    let registry = cx.registry.lock();
    let networks = networks_in_use(&registry).filter(|(name, _)| name.as_str() == parent);
    let endpoints = networks.flat_map(|(_, network)| registry.endpoints.on(&network.id));
    let newest = endpoints.filter(|e| !registry.endpoints.is_changing(&e.id)).max_by_key(|e| e.created)?;
    registry.endpoint_with_network(&newest.id)
}

/// Returns `None` if the gateway responds to neither the endpoint's MAC address nor the host's.
fn compare_addresses(cx: &Context, lan: &LanInterface, endpoint: &Endpoint, gateway: IpAddr) -> Option<Outcome> {
    // The container may have changed its MAC address, and the NIC accepts replies only for the current one.
    let links = sandbox::observe_endpoint(cx, endpoint);
    let link = links.ok().and_then(|mut links| links.pop()).filter(|link| link.info.up);
    let Some(mac) = link.and_then(|link| link.info.mac) else {
        return Some(Outcome::Unknown("the container's interface is down".into()));
    };

    let interface = LanInterface { use_macvlan: false, mac, ..lan.clone() };
    let problem = match mac_filter::test_mac_address(cx, &interface, gateway)? {
        Ok(()) => return Some(Outcome::Passed),
        // A second MAC address shows whether the port accepts only the host's.
        Err(_) if matches!(mac_filter::test_mac_address(cx, lan, gateway), Some(Ok(()))) => {
            mac_filter::singled_out(&endpoint.display_name(), mac)
        }
        Err(problem) => problem,
    };
    Some(Outcome::Failed(problem.into_finding(Subject::Parent, &lan.parent).into()))
}
