//! Detects an overlay whose subnet collides with that of `docker_gwbridge`.
//!
//! Docker gives each container on an overlay a second interface on that bridge, and refuses to start one that would
//! have overlapping subnets. It creates the bridge for the first such container, without knowing Trunkline's subnets.

use std::collections::BTreeMap;

use ipnet::IpNet;
use model::view::Finding;
use model::{ErrorCode, FindingCode, Network, Settings, Subject, Subnet};
use plan::overlay::DOCKER_BRIDGE;

use crate::Error;
use crate::context::Context;
use crate::docker::{binding, runtime_names};
use crate::interfaces::host_ip;
use crate::registry::addresses::address_space::overlap;
use crate::registry::runtime_networks;

const HINT: &str = "create the network with another --subnet, or without one";

/// Fails if the bridge exists, and Docker could therefore not start a container on a network with these `subnets`.
pub(super) fn reject_overlap(cx: &Context, settings: &Settings, subnets: &[Subnet]) -> Result<(), Error> {
    if !plan::overlay::needs_egress(settings, subnets) {
        return Ok(());
    }
    match bridge_subnets(cx)?.and_then(|bridge| describe_overlap(subnets, &bridge)) {
        Some(message) => Err(Error::Conflict(ErrorCode::SubnetOverlap, message)),
        None => Ok(()),
    }
}

/// Reports the overlays of this host's Docker that overlap the bridge, or the subnet that Docker is about to give it.
pub(crate) fn warnings(cx: &Context) -> Vec<Finding> {
    let mut overlays = BTreeMap::new();
    for docker in runtime_names::bound_networks(cx) {
        if let Ok(network) = binding::bound_network(cx, &docker.id)
            && plan::overlay::has_egress(&network)
        {
            overlays.insert(network.name.clone(), network);
        }
    }

    let mut found = Vec::new();
    for (name, network) in overlays {
        // The host's audit reports a kernel that cannot be read.
        if let Ok(Some(message)) = describe_risk(cx, &network) {
            found.push(Finding::new(FindingCode::OverlayCoversDockerBridge, Subject::Network, name, message));
        }
    }
    found
}

/// Returns the subnets of the bridge, or `None` if Docker has yet to create it.
fn bridge_subnets(cx: &Context) -> Result<Option<Vec<IpNet>>, Error> {
    let failed = Error::kernel("inspect", DOCKER_BRIDGE);
    let Ok(name) = DOCKER_BRIDGE.parse() else { return Ok(None) };
    let Some(bridge) = cx.kernel.host_link(&name).map_err(&failed)? else { return Ok(None) };
    let addresses = cx.kernel.host_addresses(Some(bridge.index)).map_err(&failed)?;
    Ok(Some(addresses.iter().map(|own| own.address.trunc()).collect()))
}

fn describe_risk(cx: &Context, network: &Network) -> Result<Option<String>, Error> {
    if let Some(bridge) = bridge_subnets(cx)? {
        return Ok(describe_overlap(&network.subnets, &bridge));
    }
    // Docker avoids the subnets that its own IPAM driver manages.
    if runtime_networks::uses_docker_ipam(network) {
        return Ok(None);
    }

    let Some(next) = dockers_next_subnet(cx)? else { return Ok(None) };
    let Some(subnet) = network.subnets.iter().find(|subnet| overlap(&subnet.prefix, &next)) else { return Ok(None) };
    Ok(Some(format!(
        "Docker will probably give {DOCKER_BRIDGE} the subnet {next}, which overlaps {}, and then cannot start \
         containers on this network; hint: {HINT}",
        subnet.prefix
    )))
}

fn describe_overlap(subnets: &[Subnet], bridge: &[IpNet]) -> Option<String> {
    for subnet in subnets {
        if let Some(other) = bridge.iter().find(|other| overlap(&subnet.prefix, other)) {
            return Some(format!(
                "subnet {} overlaps {other} on {DOCKER_BRIDGE}, so Docker cannot start containers on this network; \
                 hint: {HINT}",
                subnet.prefix
            ));
        }
    }
    None
}

/// Returns the first subnet of Docker's default pools that this host does not use. The user may have changed the pools.
fn dockers_next_subnet(cx: &Context) -> Result<Option<IpNet>, Error> {
    let used = host_ip::host_prefixes(cx)?;
    let pools = ipam::local_default_pools();
    let mut subnets = pools.iter().filter_map(|pool| pool.base().subnets(pool.size()).ok()).flatten();
    Ok(subnets.find(|subnet| !used.iter().any(|prefix| overlap(subnet, prefix))))
}
