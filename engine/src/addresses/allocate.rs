//! Allocates the addresses and the route priority of a new endpoint.

use std::net::IpAddr;

use ipam::{Claim, Family};
use ipnet::{IpNet, Ipv4Net};
use ledger::{Input, PreviousAssignment, Slot};
use model::{Endpoint, EndpointInterface, ErrorCode, Ipv6Sysctl, MacAddr, MacPolicy, Network, Runtime};

use crate::addresses::{choice, previous, slots};
use crate::error::outage::Outage;
use crate::registry::runtime_networks::DOCKER_IPAM_HINT;
use crate::registry::{Registry, in_use};
use crate::request::EndpointRequest;
use crate::{Error, request, schema};

/// Claims a specific address. If an endpoint uses it, the error names that endpoint.
pub(crate) fn claim_address(registry: &mut Registry, network: &Network, address: IpAddr) -> Result<Claim, Error> {
    registry.addresses.claim(network, address).map_err(|error| name_holder(registry, network, address, error))
}

/// Says how to free `address` if it is the network's gateway, which may be a default that the user never chose.
fn gateway_hint(network: &Network, address: IpAddr) -> Option<String> {
    let subnet = network.subnet_of(address).filter(|subnet| subnet.gateway == Some(address) && !subnet.learned)?;
    // These networks let a container have the gateway's address, so it is in use for another reason.
    if schema::origin::is_defined_by_cni(&network.labels) {
        return None;
    }

    let mut hint = "choose another address, or create the network with another --gateway".to_owned();
    let is_dockers = network.labels.contains_key(&Runtime::Docker.network_label());
    if is_dockers && !network.settings.driver.is_overlay() && !network.settings.dhcp && !subnet.is_tiny() {
        hint.push_str(&format!(", or with --gateway {} for none", subnet.prefix.addr()));
    }
    Some(hint)
}

/// Replaces `error` with one that says more about the gateway or the endpoint that has `address`, if there is one.
fn name_holder(registry: &Registry, network: &Network, address: IpAddr, error: Error) -> Error {
    if let Some(hint) = gateway_hint(network, address) {
        return Error::Conflict(error.code(), format!("{error}; hint: {hint}"));
    }

    let key = schema::claim_key(network, address);
    let holder = registry.endpoints.values().chain(registry.remote.values()).find(|endpoint| {
        endpoint.ep_iface.addresses().any(|own| own.addr() == address)
            && registry.networks.get(&endpoint.network).is_some_and(|own| schema::claim_key(own, address) == key)
    });
    let Some(holder) = holder else { return error };

    let host = in_use::location(registry, holder);
    let hint = in_use::release_hint(registry, holder);
    let other_network = registry.networks.get(&holder.network).filter(|other| other.id != network.id);
    let of = other_network.map(|other| format!(" of network {}", other.name)).unwrap_or_default();

    let network = &network.name;
    let holder = holder.display_name();
    let message =
        format!("network {network}: address {address} is already in use{host} by container {holder}{of}{hint}");
    Error::Conflict(ErrorCode::AddressInUse, message)
}

/// Like [`claim_address`], but also accepts an address that is offered to Docker.
pub(crate) fn claim_for_docker(registry: &mut Registry, network: &Network, address: IpAddr) -> Result<(), Error> {
    let offered = slots::find(registry, network, address).filter(|slot| slot.offer.is_some() && slot.user.is_none());
    if let Some(slot) = offered {
        if slot.place.network == network.id {
            return Ok(());
        }
        // Docker's pools do not tell the networks of one LAN apart.
        registry.update_ledger(Input::Withdraw(slot.place.key.clone()));
    }
    claim_address(registry, network, address).map(drop)
}

/// Fails during an `outage`, unless this host is certain to have the claim of `address`.
pub(crate) fn require_held(
    registry: &Registry,
    network: &Network,
    address: IpAddr,
    outage: Option<&Outage>,
) -> Result<(), Error> {
    if let Some(reason) = outage
        && !slots::find(registry, network, address).is_some_and(|slot| slot.is_held)
    {
        return Err(Error::NoOfflineAddress { network: network.name.to_string(), reason: reason.clone() });
    }
    Ok(())
}

/// Returns addresses to the allocator, unless the ledger has been told of their use.
pub(crate) fn unclaim(registry: &mut Registry, network: &Network, addresses: impl IntoIterator<Item = IpNet>) {
    for address in addresses.into_iter().map(|address| address.addr()) {
        if slots::find(registry, network, address).is_none_or(Slot::is_idle) {
            let history = registry.ledger().history(&schema::claim_key(network, address));
            let is_expected = history.is_some_and(Slot::is_expected);
            registry.addresses.release(network, address);
            registry.addresses.requeue(network, address, is_expected);
        }
    }
}

/// Claims the addresses that a runtime chose. Claims nothing on error.
pub(crate) fn claim_runtime_addresses(
    registry: &mut Registry,
    network: &Network,
    given: &[IpNet],
) -> Result<(), Error> {
    for (index, address) in given.iter().enumerate() {
        if let Err(error) = claim_runtime_address(registry, network, *address) {
            unclaim(registry, network, given[..index].iter().copied());
            return Err(error);
        }
    }
    Ok(())
}

fn claim_runtime_address(registry: &mut Registry, network: &Network, address: IpNet) -> Result<(), Error> {
    let is_leased = previous::is_leased(network, address.addr());
    let subnet = network.subnet_of(address.addr());
    if !subnet.is_some_and(|subnet| subnet.prefix.prefix_len() == address.prefix_len() || is_leased) {
        let subnets: Vec<_> = network.subnets.iter().map(|s| s.prefix.to_string()).collect();
        return Err(Error::Invalid(
            ErrorCode::AddressOutOfRange,
            format!("network {}: address {address} is outside its subnets ({})", network.name, subnets.join(", ")),
        ));
    }

    let claimed = claim_for_docker(registry, network, address.addr());
    if is_leased { claimed } else { claimed.map_err(blame_docker_ipam) }
}

/// Explains an address conflict that arose because Docker's own IPAM driver, rather than Trunkline's, assigned the
/// address.
fn blame_docker_ipam(error: Error) -> Error {
    let message = error.to_string();
    if error.code() != ErrorCode::AddressInUse || model::split_hint(&message).1.is_some() {
        return error;
    }

    let hint =
        format!("Docker's default IPAM driver does not know about other users of the subnet, so {DOCKER_IPAM_HINT}");
    Error::Conflict(ErrorCode::AddressInUse, format!("{message}; hint: {hint}"))
}

/// Returns the lowest route priority, starting at `min`, that is unused in the endpoint's namespace.
pub(crate) fn free_route_priority(registry: &Registry, endpoint: &Endpoint, min: u32) -> u32 {
    let mut taken = Vec::new();
    for other in registry.endpoints.inside(&endpoint.attachment.namespace) {
        if registry.networks.get(&other.network).is_some_and(|network| plan::needs_route_priority(network, other)) {
            taken.push(other.route_priority);
        }
    }
    (min..).find(|priority| !taken.contains(priority)).unwrap_or(u32::MAX)
}

/// Claims the static addresses, one address for each remaining range set and IP family, and selects a MAC address.
/// Claims nothing on error.
pub(crate) fn claim(
    registry: &mut Registry,
    network: &Network,
    request: &EndpointRequest,
    previous: Option<&PreviousAssignment>,
    random: [u8; 6],
) -> Result<EndpointInterface, Error> {
    let mut claims = Vec::new();
    if let Err(error) = claim_each(registry, network, request, previous, &mut claims) {
        unclaim(registry, network, claims.iter().map(Claim::cidr));
        return Err(error);
    }

    // The first range set provides the primary address, and with it the default gateway.
    claims.sort_by_key(|claim| request.range_set_of(network, claim.address).unwrap_or(usize::MAX));
    let mut interface = EndpointInterface::default();
    for claim in &claims {
        interface.add(claim.cidr());
    }

    if let Some(address) = interface.addr
        && let Some(prefix) = request.prefix
        && let Ok(leased) = Ipv4Net::new(address.addr(), prefix)
    {
        interface.addr = Some(leased);
    }
    if network.settings.driver.traits().has_own_mac {
        let mac = request
            .mac
            .or_else(|| derived_mac(registry, network, &interface))
            .or_else(|| restored_mac(registry, network, &interface, previous?));
        interface.mac = Some(mac.unwrap_or_else(|| MacAddr::from_entropy(random)));
    }
    Ok(interface)
}

/// Derives a MAC address from the interface's IPv4 address, if the network calls for that.
fn derived_mac(registry: &Registry, network: &Network, interface: &EndpointInterface) -> Option<MacAddr> {
    if network.settings.mac != MacPolicy::Ipv4 {
        return None;
    }

    let mac = MacAddr::from_ipv4(interface.addr?.addr());
    // Another endpoint may have requested the derived MAC address explicitly.
    request::mac_holder(registry, network, mac).is_none().then_some(mac)
}

/// Returns the container's `previous` MAC address, if it has the same IP addresses again.
fn restored_mac(
    registry: &Registry,
    network: &Network,
    interface: &EndpointInterface,
    previous: &PreviousAssignment,
) -> Option<MacAddr> {
    if !previous.addresses.iter().all(|old| interface.addresses().any(|new| new.addr() == *old)) {
        return None;
    }

    // An earlier network of the same name may have had another `mac` option.
    let derived = interface.addr.map(|address| MacAddr::from_ipv4(address.addr()));
    previous::previous_mac(registry, network, previous).filter(|mac| Some(*mac) != derived)
}

fn claim_each(
    registry: &mut Registry,
    network: &Network,
    request: &EndpointRequest,
    previous: Option<&PreviousAssignment>,
    claims: &mut Vec<Claim>,
) -> Result<(), Error> {
    for address in request.addresses() {
        claims.push(claim_address(registry, network, address)?);
    }

    // A full pool would otherwise offer a rootless user the same forbidden address at every attempt.
    let forbidden = if request.reach.may_displace {
        choice::foreign_addresses(registry, network, &request.holder().container)
    } else {
        Vec::new()
    };

    for (index, set) in request.range_sets.iter().enumerate() {
        let is_leased = network.settings.dhcp && set.iter().any(|range| range.first().is_ipv4());
        if !is_leased && !claims.iter().any(|claim| request.range_set_of(network, claim.address) == Some(index)) {
            let address = choice::choose_except(registry, network, set, &forbidden, previous, request.reach)?;
            claims.push(claim_address(registry, network, address)?);
        }
    }

    let has_ipv6 = network.ipv6() && request.exposed.is_none() && !Ipv6Sysctl::DisableIpv6.is_on(&request.sysctls);
    for (family, enabled) in [(Family::Ipv4, network.ipv4()), (Family::Ipv6, has_ipv6)] {
        if enabled && !claims.iter().any(|claim| Family::of_net(&claim.subnet) == family) {
            let ranges = choice::family_ranges(registry, network, family);
            let address = choice::choose_except(registry, network, &ranges, &forbidden, previous, request.reach)?;
            claims.push(claim_address(registry, network, address)?);
        }
    }
    request::check_address_count(claims.len())
}
