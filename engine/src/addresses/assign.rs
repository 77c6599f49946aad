//! Answers the question "which addresses?" for a new endpoint, whatever its runtime, with or without the store.

use std::net::IpAddr;

use ipnet::IpNet;
use ledger::Offer;
use model::{EndpointInterface, MacAddr, MacPolicy, Network};

use crate::addresses::{allocate, previous, slots};
use crate::error::outage::Outage;
use crate::registry::Registry;
use crate::request::EndpointRequest;
use crate::{Error, request};

/// The number of attempts to create a link whose address is in use, possibly by a namespace that is being deleted.
const LINK_ATTEMPTS: u32 = 100;
/// The number of link creation attempts for a dynamic address. It is low because another address can be used instead.
const DYNAMIC_LINK_ATTEMPTS: u32 = 10;

/// What decides the addresses of a new endpoint, besides the registry.
pub(crate) struct Question<'a> {
    /// The request, completed with its DHCP lease.
    pub(crate) request: &'a EndpointRequest,
    /// The addresses that the runtime has already assigned.
    pub(crate) assigned: Option<&'a EndpointInterface>,
    /// Whether the user chose the MAC address in `request`.
    pub(crate) has_static_mac: bool,
    pub(crate) outage: Option<Outage>,
    /// Entropy for a new MAC address.
    pub(crate) random: [u8; 6],
}

/// Where a new endpoint's addresses came from.
#[derive(Default)]
pub(crate) struct Allocation {
    /// The addresses that the engine chose, and can replace after a conflict.
    pub(crate) chosen: Vec<IpAddr>,
    /// Whether the addresses were offered to Docker for this endpoint.
    pub(crate) was_offered: bool,
    /// Whether the store is unreachable, so that the endpoint's record is written later.
    pub(crate) is_offline: bool,
    /// How many times to try creating the interface while the kernel reports that its address is in use.
    pub(crate) link_attempts: u32,
    /// Whether the user requested a specific IP address.
    pub(crate) is_static: bool,
}

/// Chooses the IP and MAC addresses of a new endpoint, and takes them from the allocator. Takes nothing on error.
pub(crate) fn assign(
    registry: &mut Registry,
    network: &Network,
    Question { request, assigned, has_static_mac, outage, random }: Question<'_>,
) -> Result<(EndpointInterface, Allocation), Error> {
    let given = assigned.into_iter().flat_map(EndpointInterface::addresses).map(|address| address.addr());
    for address in given.chain(request.addresses()) {
        // A server leases an address to one client at a time, so its claim can wait for the store.
        if !request.has_lease_for(address) {
            allocate::require_held(registry, network, address, outage.as_ref())?;
        }
    }

    let (mut interface, allocation) = match assigned {
        Some(assigned) => take_assigned(registry, network, assigned, request, random)?,
        None => allocate(registry, network, request, random).map_err(|error| error.during(outage, network))?,
    };

    // Clients keep the gateway's MAC address in their neighbor caches, so its successor must have the same one.
    if !has_static_mac
        && let Some(mac) = network.settings.via_held_by(&interface).map(MacAddr::from_ip)
        && request::mac_holder(registry, network, mac).is_none()
    {
        interface.mac = Some(mac);
    }
    Ok((interface, allocation))
}

/// Allocates the requested addresses, and lets the ledger choose the others.
fn allocate(
    registry: &mut Registry,
    network: &Network,
    request: &EndpointRequest,
    random: [u8; 6],
) -> Result<(EndpointInterface, Allocation), Error> {
    let requested = request.addresses();
    let previous = previous::restorable(&request.previous, registry, network, request);
    let interface = allocate::claim(registry, network, request, previous, random)?;

    // The container's previous namespace may still hold the addresses.
    let is_replaceable = requested.is_empty() && request.mac.is_none() && previous.is_none();
    let allocation = Allocation {
        chosen: interface.addresses().map(|a| a.addr()).filter(|a| !requested.contains(a)).collect(),
        was_offered: false,
        is_offline: request.reach.is_offline,
        link_attempts: if is_replaceable { DYNAMIC_LINK_ATTEMPTS } else { LINK_ATTEMPTS },
        is_static: !requested.is_empty() && !network.settings.dhcp,
    };
    Ok((interface, allocation))
}

/// Takes over the addresses that the runtime has `assigned`.
fn take_assigned(
    registry: &mut Registry,
    network: &Network,
    assigned: &EndpointInterface,
    request: &EndpointRequest,
    random: [u8; 6],
) -> Result<(EndpointInterface, Allocation), Error> {
    let addresses: Vec<IpNet> = assigned.addresses().collect();
    let offers: Vec<Offer> =
        addresses.iter().filter_map(|address| slots::find(registry, network, address.addr())?.offer).collect();
    allocate::claim_runtime_addresses(registry, network, &addresses)?;

    let mac = request
        .mac
        .or_else(|| mac_for_assigned(registry, network, assigned, request))
        .unwrap_or_else(|| MacAddr::from_entropy(random));
    let interface =
        EndpointInterface { mac: network.settings.driver.traits().has_own_mac.then_some(mac), ..assigned.clone() };
    let allocation = Allocation {
        was_offered: !offers.is_empty(),
        is_offline: request.reach.is_offline,
        is_static: offers.contains(&Offer::Static),
        ..Allocation::default()
    };
    Ok((interface, allocation))
}

/// Returns the MAC address that derives from the `assigned` addresses, or the one that was last used with them.
fn mac_for_assigned(
    registry: &Registry,
    network: &Network,
    assigned: &EndpointInterface,
    request: &EndpointRequest,
) -> Option<MacAddr> {
    let derived = assigned.addr.map(|address| MacAddr::from_ipv4(address.addr()));
    if derived.is_some() && network.settings.mac == MacPolicy::Ipv4 {
        return derived;
    }

    let first = assigned.addresses().next().map(|address| address.addr());
    let previous = request.previous.iter().find(|old| old.addresses.first().copied() == first)?;
    // An earlier network of the same name may have had another `mac` option.
    previous::previous_mac(registry, network, previous).filter(|mac| Some(*mac) != derived)
}
