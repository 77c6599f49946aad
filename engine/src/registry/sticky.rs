//! Gives a recreated endpoint the addresses that it previously had under the same name.

use crate::registry::Registry;
use crate::registry::request::{EndpointRequest, mac_holder};
use crate::schema;
use crate::schema::sticky;
use crate::schema::sticky::{Departure, PreviousAssignment};
use model::{Endpoint, Name, Network, NetworkId, Timestamp};
use std::net::IpAddr;

/// Builds the assignment record to store when `endpoint` is removed. Returns `None` if its addresses are not sticky.
pub(crate) fn departure(
    registry: &Registry,
    network: &Network,
    endpoint: &Endpoint,
    now: Timestamp,
) -> Option<Departure> {
    let (name, assignment) = sticky::assignment_of(network, endpoint, now)?;
    let evicted = registry.previous_assignments.surplus(&network.id, &name);
    Some(Departure { name, assignment, evicted })
}

/// Adds a committed assignment record to the registry, unless its network was removed.
pub(crate) fn remember(registry: &mut Registry, network: &NetworkId, departure: Departure) {
    if registry.networks.contains_key(network) {
        registry.previous_assignments.remember(network, departure);
    }
}

/// Loads previous assignments from store keys and values.
///
/// Also replays their release order, so that recently freed addresses are still allocated last after a restart.
pub(crate) fn load_previous_assignments<'a>(
    registry: &mut Registry,
    records: impl Iterator<Item = (&'a str, &'a [u8])>,
) {
    let mut read: Vec<(NetworkId, &str, PreviousAssignment)> = Vec::new();
    for (key, value) in records {
        match (sticky::parse_key(key), schema::read(key, value)) {
            (Some((network, name)), Ok(assignment)) => read.push((network, name, assignment)),
            (_, Err(error)) => tracing::error!(%error, "skipping invalid record of a previous address assignment"),
            (None, _) => {}
        }
    }
    read.sort_by_key(|(_, _, assignment)| assignment.left);
    for (network, name, assignment) in read {
        let Some(network) = registry.networks.get(&network) else { continue };
        let (addresses, fixed) = (assignment.addresses.clone(), assignment.fixed);
        if !registry.previous_assignments.put(&network.id, name, assignment) {
            continue;
        }
        for address in addresses {
            match fixed {
                true => registry.addresses.allocator_mut().deprioritize(&network.name, address),
                false => registry.addresses.allocator_mut().mark_released(&network.name, address),
            }
        }
    }
}

/// Returns the previous assignment of the requested endpoint, if one is recorded.
pub(crate) fn previous_assignment<'a>(
    registry: &'a Registry,
    network: &Network,
    name: &Name,
    request: &EndpointRequest,
) -> Option<&'a PreviousAssignment> {
    registry
        .previous_assignments
        .get(&network.id, sticky::stable_name(Some(name), request.owner.as_ref(), &request.aliases)?)
}

/// Fills unset addresses in `request` from the previous assignment, if they are free. Returns whether it changed.
///
/// Any writer of the shared store can forge these records. Only dynamically allocatable IP addresses and locally
/// administered MAC addresses (IEEE 802) are therefore restored, so a record cannot impersonate a physical NIC.
pub(crate) fn request_previous_addresses(
    registry: &Registry,
    network: &Network,
    name: &Name,
    request: &mut EndpointRequest,
) -> bool {
    let Some(assignment) = previous_assignment(registry, network, name, request).cloned() else { return false };
    let original = (request.ip, request.ip6, request.mac);
    let mut all_match = true;
    for address in assignment.addresses {
        let requested = if address.is_ipv4() { request.ip.map(IpAddr::V4) } else { request.ip6.map(IpAddr::V6) };
        match (requested, address) {
            (Some(requested), _) => all_match &= requested == address,
            (None, _) if !registry.addresses.allocator().is_allocatable(&network.name, address) => all_match = false,
            (None, IpAddr::V4(address)) => request.ip = Some(address),
            (None, IpAddr::V6(address)) => request.ip6 = Some(address),
        }
    }
    // The MAC address may be derived from an IP address, so restore it only if all IP addresses match.
    let mac = assignment.mac.filter(|mac| all_match && request.mac.is_none() && mac.is_local());
    let mac = mac.filter(|mac| mac_holder(registry, network, *mac).is_none());
    request.mac = request.mac.or(mac);
    original != (request.ip, request.ip6, request.mac)
}
