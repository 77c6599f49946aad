//! The attach stage that reserves a name, a MAC address and IP addresses in one step, under the registry lock.

use std::net::IpAddr;

use ipnet::IpNet;
use ledger::{Input, Offer};
use model::{Endpoint, EndpointId, EndpointInterface, MacAddr, MacPolicy, Network, NetworkId};

use crate::Error;
use crate::addresses::shortage::Shortage;
use crate::addresses::{allocate, docker_assignments, previous, slots};
use crate::context::Context;
use crate::machine::system;
use crate::managers::dhcp::static_address;
use crate::managers::set::Managers;
use crate::ops::attach::Workload;
use crate::registry::phase::Phase;
use crate::registry::request::EndpointRequest;
use crate::registry::{Registry, request};

/// The number of attempts to create a link whose address is in use, possibly by a namespace that is being deleted.
const LINK_ATTEMPTS: u32 = 100;
/// The number of link creation attempts for a dynamic address. It is low because another address can be used instead.
const DYNAMIC_LINK_ATTEMPTS: u32 = 10;

/// An endpoint that exists in the registry, but not yet in the store or the kernel.
pub(super) struct Reservation {
    pub(super) network: Network,
    pub(super) endpoint: Endpoint,
    /// The revision that the network's record must still have when the endpoint is committed.
    pub(super) revision: Option<u64>,
    pub(super) allocation: Allocation,
}

/// Where a new endpoint's addresses came from.
#[derive(Default)]
pub(super) struct Allocation {
    /// The addresses that the engine chose, and can replace after a conflict.
    pub(super) chosen: Vec<IpAddr>,
    /// Whether the addresses were offered to Docker for this endpoint.
    pub(super) was_offered: bool,
    /// Whether the store is unreachable, so that the endpoint's record is written later.
    pub(super) is_offline: bool,
    /// How many times to try creating the interface while the kernel reports that its address is in use.
    pub(super) link_attempts: u32,
    /// Whether the user requested a specific IP address.
    is_static: bool,
}

/// What earlier attempts of the same attach have found out.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    /// The lowest route priority to try.
    pub(super) priority: u32,
    pub(super) shortage: &'a Shortage,
}

/// Validates `request`, allocates its addresses and adds the endpoint to the registry.
pub(super) fn reserve(
    cx: &Context,
    managers: &Managers,
    network: &NetworkId,
    id: &EndpointId,
    workload: &Workload,
    mut request: EndpointRequest,
    Attempt { priority, shortage }: Attempt<'_>,
) -> Result<Reservation, Error> {
    let random = system::entropy()?;
    let mut registry = cx.registry.lock();
    let network = registry.network(network.as_str())?.clone();
    let name = match &workload.handoff {
        Some(handoff) => handoff.name.clone(),
        None => request::endpoint_name(&registry, &request, &workload.namespace, id)?,
    };
    request::check_request(&registry, &network, &name, &request, &workload.namespace)?;

    let outage = cx.records.outage();
    request.reach = shortage.reach(outage.is_some());
    for address in workload.addresses().into_iter().chain(request.addresses()) {
        allocate::require_held(&registry, &network, address, outage.as_ref())?;
    }
    let (mut ep_iface, allocation) = match &workload.handoff {
        Some(handoff) if handoff.assigned.addresses().next().is_some() => {
            take_assigned(&mut registry, &network, &handoff.assigned, &request, random)?
        }
        _ => allocate(&mut registry, &network, &request, random).map_err(|error| error.during(outage, &network))?,
    };
    // Clients keep the gateway's MAC address in their neighbor caches, so its successor must have the same one.
    if workload.request.mac.is_none()
        && let Some(mac) = network.settings.via_held_by(&ep_iface).map(MacAddr::from_ip)
        && request::mac_holder(&registry, &network, mac).is_none()
    {
        ep_iface.mac = Some(mac);
    }

    let mut endpoint =
        request.into_endpoint(id.clone(), name, &network, &cx.this_host, ep_iface, workload.namespace.clone());
    // With ipvlan, nothing else keeps an unidentified container from inheriting a requested address.
    let is_pinned = workload.handoff.is_some() && endpoint.options.ip.is_some() && endpoint.ep_iface.mac.is_none();
    let is_static = allocation.is_static || static_address::requested(&network, &workload.request).is_some();
    endpoint.fixed = is_static || is_pinned;
    endpoint.static_mac = workload.request.mac.is_some() || endpoint.options.ip.is_some();
    if let Err(error) = admit(managers, &registry, &network, &mut endpoint) {
        allocate::unclaim(&mut registry, &network, endpoint.ep_iface.addresses());
        return Err(error);
    }
    if workload.handoff.is_none() && plan::needs_route_priority(&network, &endpoint) {
        assign_route_priority(&registry, &mut endpoint, priority);
    }

    for address in endpoint.ep_iface.addresses() {
        registry.update_ledger(Input::Attach(slots::place(&network, address.addr()), id.clone()));
    }
    registry.add_endpoint(&endpoint, Phase::Creating);
    Ok(Reservation { revision: registry.networks.revision(&network.id), network, endpoint, allocation })
}

/// Checks that `endpoint` may have its addresses, and lets each manager reserve its resources.
fn admit(managers: &Managers, registry: &Registry, network: &Network, endpoint: &mut Endpoint) -> Result<(), Error> {
    previous::reject_foreign_addresses(registry, endpoint)?;

    for manager in managers.iter() {
        manager.reserve(registry, network, endpoint)?;
    }
    Ok(())
}

fn assign_route_priority(registry: &Registry, endpoint: &mut Endpoint, priority: u32) {
    if let Some(metric) = &mut endpoint.options.metric {
        // Each retry lowers a metric that is in use, because the kernel prefers the later of two equal routes.
        *metric = metric.saturating_sub(priority);
        endpoint.route_priority = priority;
    } else {
        endpoint.route_priority = allocate::free_route_priority(registry, endpoint, priority);
    }
}

/// Allocates the requested addresses, and lets the ledger choose the others.
fn allocate(
    registry: &mut Registry,
    network: &Network,
    request: &EndpointRequest,
    random: [u8; 6],
) -> Result<(EndpointInterface, Allocation), Error> {
    let requested = request.addresses();
    let previous = previous::restorable_assignment(registry, network, request).cloned();
    let interface = allocate::claim(registry, network, request, previous.as_ref(), random)?;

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
    let previous =
        docker_assignments::docker_assignment(registry, network, &request.candidates, 0, request.reach, |old| {
            old.addresses.first().copied() == first
        })?;
    // An earlier network of the same name may have had another `mac` option.
    previous::previous_mac(registry, network, previous).filter(|mac| Some(*mac) != derived)
}
