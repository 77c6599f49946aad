//! Checks that the switch behind each macvlan parent accepts the containers' MAC addresses.

use std::collections::BTreeSet;

use kernel::LanInterface;
use model::{LinkName, Network, Subject};

use crate::context::Context;
use crate::host::{lan, mac_filter, sandbox};
use crate::managers::alarms::Verdict;
use crate::registry::{Registry, excluded_addresses};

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
/// reject first. Returns `None` if the check does not apply.
pub(super) fn check_parent(cx: &Context, parent: &str) -> Option<Verdict> {
    let (network, endpoint) = {
        let registry = cx.registry.lock();
        let networks = networks_in_use(&registry).filter(|(name, _)| name.as_str() == parent);
        let endpoints = networks.flat_map(|(_, network)| registry.endpoints.on(&network.id));
        let newest = endpoints.filter(|e| !registry.endpoints.is_changing(&e.id)).max_by_key(|e| e.created)?;
        registry.endpoint_with_network(&newest.id)?
    };
    let lan = lan::lan_interface(cx, &network).filter(|lan| lan.use_macvlan && lan::is_connected(cx, &lan.parent))?;
    let gateway = mac_filter::find_gateway(cx, &lan.parent, &network.subnets)?;

    // The container may have changed its MAC address, and the NIC accepts replies only for the current one.
    let links = sandbox::observe_endpoint(cx, &endpoint);
    let link = links.ok().and_then(|mut links| links.pop()).filter(|link| link.info.up);
    let Some(mac) = link.and_then(|link| link.info.mac) else {
        return Some(Verdict::Inconclusive);
    };

    let interface = LanInterface { use_macvlan: false, mac, ..lan.clone() };
    let verdict = match mac_filter::test_mac_address(cx, &interface, gateway) {
        Some(Ok(())) => Verdict::Passed,
        // A second MAC address shows whether the port accepts only the host's.
        Some(Err(_)) if matches!(mac_filter::test_mac_address(cx, &lan, gateway), Some(Ok(()))) => Verdict::Failed(
            mac_filter::singled_out(&endpoint.display_name(), mac).into_finding(Subject::Parent, parent),
        ),
        Some(Err(problem)) => Verdict::Failed(problem.into_finding(Subject::Parent, parent)),
        None => Verdict::Inconclusive,
    };
    Some(verdict)
}
