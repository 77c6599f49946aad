//! The attach stages that run before anything is reserved.

use std::net::IpAddr;

use ipnet::{Ipv4Net, Ipv6Net};
use ledger::Holder;
use model::{Attachment, Endpoint, EndpointId, Network};

use crate::addresses::{failover, previous, recall, reuse};
use crate::context::{Context, this_host};
use crate::endpoints::attach::shortage::Shortage;
use crate::endpoints::attach::{HandoffRequest, Workload, other_hosts};
use crate::endpoints::{detach, sysctls, teardown};
use crate::interfaces::{links, namespaces};
use crate::managers::dhcp::lease::HeldLease;
use crate::managers::dhcp::static_address;
use crate::managers::set::Managers;
use crate::networks::{first_use, late_parent};
use crate::registry::Registry;
use crate::registry::index::Key;
use crate::request::EndpointRequest;
use crate::{Error, endpoints, request};

/// Probes the LAN for the addresses that Docker assigned to an endpoint. If there are none (`--ipam-driver null`),
/// probes the addresses that will be allocated next.
fn probe_for_handoff(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    v4: Option<Ipv4Net>,
    v6: Option<Ipv6Net>,
) -> Result<(), Error> {
    let mut assigned = Vec::new();
    if let Some(v4) = v4 {
        assigned.push(IpAddr::V4(v4.addr()));
    }
    if let Some(v6) = v6 {
        assigned.push(IpAddr::V6(v6.addr()));
    }
    if assigned.is_empty() {
        managers.probe.reprobe_next(cx, network)?;
    }

    managers.probe.ensure_addresses_unused(cx, network, &assigned).map_err(|error| {
        Error::Conflict(
            error.code(),
            format!("{error}; hint: choose another --ip, or create the network with --ipam-driver trunkline"),
        )
    })
}

/// Fails if this host or a device on the LAN uses a requested address. Also probes the next dynamic addresses if the
/// endpoint needs one.
fn check_address_conflicts(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    request: &EndpointRequest,
) -> Result<(), Error> {
    if network.ipv4() && request.ip.is_none()
        || network.ipv6() && request.ip6.is_none()
        || !request.range_sets.is_empty()
    {
        managers.probe.probe_next(cx, network)?;
    }

    let requested = request.addresses();
    if cx.records.outage().is_some() {
        managers.probe.probe_vacant_addresses(cx, network, &requested)?;
    }
    managers.probe.ensure_addresses_unused(cx, network, &requested)
}

/// Returns the endpoints on `network` that have the name, identity, owner or one of the addresses of `request`.
fn conflicting_endpoints(registry: &Registry, network: &Network, request: &EndpointRequest) -> Vec<Endpoint> {
    let holder = request.holder();
    let keys = [
        request.name.clone().map(Key::Name),
        holder.container.name.clone().map(Key::Identity),
        request.owner.as_ref().map(|owner| Key::Owner(owner.container.clone())),
        request.mac.map(Key::Mac),
    ];

    let mut found = Vec::new();
    for candidate in keys.into_iter().flatten().flat_map(|key| registry.endpoints.with(key)) {
        let conflicts = request.name.as_ref() == Some(&candidate.name)
            || (holder.container.name.is_some() && holder.is_same(&Holder::of(candidate)))
            || (request.owner.is_some() && request.owner == candidate.owner)
            || (request.mac.is_some() && request.mac == candidate.ep_iface.mac);
        if conflicts && candidate.network == network.id {
            found.push(candidate.clone());
        }
    }
    found.extend(request.addresses().into_iter().flat_map(|address| registry.holders(network, address)));
    found
}

/// Detaches endpoints that conflict with `request` and whose namespace no longer exists.
///
/// A container that is recreated quickly can attach before the kernel reports that its old namespace was deleted.
fn detach_stale_conflicts(
    cx: &Context,
    managers: &Managers,
    network: &str,
    request: &EndpointRequest,
    attachment: &Attachment,
) -> Result<(), Error> {
    let registry = cx.registry.lock();
    let network = registry.network(network)?;
    let inside = registry.endpoints.inside(&attachment.namespace).into_iter().filter(|e| e.network == network.id);
    let inside: Vec<Endpoint> = inside.filter(|endpoint| endpoint.exposed.is_none()).cloned().collect();
    let conflicting = conflicting_endpoints(&registry, network, request);
    drop(registry);

    // The kernel reuses namespace inodes, so endpoints of a deleted namespace can appear to be in the new one.
    for endpoint in inside {
        let _lock = cx.locks.endpoint(&endpoint.id);
        if !endpoints::driver_links::endpoint_has_link(cx, &endpoint) {
            detach::detach(cx, managers, &endpoint.id)?;
        }
    }
    detach::detach_stale(cx, managers, conflicting)
}

/// Fails if the network's parent is missing. A handoff would only notice in `Join`, but if that fails, Docker 29
/// disconnects the container permanently, and starts it without the network from then on.
fn require_parent(cx: &Context, network: &Network) -> Result<(), Error> {
    let Some(name) = &network.parent else { return Ok(()) };
    let link = cx.kernel.host_link(name).map_err(Error::kernel("inspect parent interface", name))?;
    if link.is_none() {
        return Err(plan::Error::ParentMissing { name: name.clone() }.into());
    }
    Ok(())
}

/// Resolves the network and makes it usable on this host. Later stages refer to it by ID, because names can be reused.
pub(super) fn prepare(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    workload: &Workload,
) -> Result<Network, Error> {
    this_host::require_membership(&cx.config)?;
    let network = cx.registry.lock().network(reference)?.clone();
    let mut network = late_parent::await_parent(cx, network)?;
    if let Some(address) = static_address::requested(&network, &workload.request) {
        network = managers.dhcp.prepare_static(cx, &network, address)?;
    }

    cx.records.watch_network(&network)?;
    if workload.request.mac.is_some() {
        // A MAC address must be unique among all networks on the same parent.
        let siblings = request::networks_on_segment(&cx.registry.lock(), &network);
        for network in &siblings {
            cx.records.watch_network(network)?;
        }
    }

    detach::hand_over_exposed(cx, managers, &network, &workload.request.holder())?;
    teardown::finish_failed(cx, managers, &network, workload.request.holder().container.name.as_ref())?;
    failover::release_failed_holders(cx, &network, &workload.addresses(), workload.request.mac)?;
    recall::recall_addresses(cx, &network, &workload.addresses())?;
    other_hosts::reject_unrecorded_addresses(cx, &network, &workload.addresses())?;

    managers.deliver_changes(cx);
    managers.egress.prepare(cx, &network, &workload.namespace)?;
    first_use::prepare_network(cx, managers, &network)?;

    // For a handoff, stale names and addresses were freed when the runtime requested its addresses.
    if workload.handoff.is_some() {
        require_parent(cx, &network)?;
    } else {
        detach_stale_conflicts(cx, managers, network.id.as_str(), &workload.request, &workload.namespace)?;
    }
    Ok(network)
}

/// Probes the LAN for conflicts and obtains a DHCP lease. Returns the request, completed with the lease's settings
/// and the container's sysctls.
pub(super) fn acquire_addresses(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    id: &EndpointId,
    workload: &Workload,
    shortage: &Shortage,
) -> Result<(EndpointRequest, Option<HeldLease>), Error> {
    let mut request = workload.request.clone();
    request.reach = shortage.reach(cx.records.outage().is_some());
    if request.exposed.is_none() {
        let chosen = sysctls::chosen_defaults(cx, network, &namespaces::netns_of(&workload.namespace));
        request.sysctls.extend(chosen.map_err(Error::kernel("attach to network", &network.name))?);
        request.sysctls.extend(sysctls::configured_in_podman(&workload.request).unwrap_or_default());
    }
    managers.host_access.make_way(cx, network, &workload.addresses())?;
    if let Some(mac) = request.mac {
        links::reject_host_mac(cx, network, mac)?;
    }

    let advance = workload.handoff.as_ref().and_then(|handoff| handoff.lease.as_ref());
    let static_ip = static_address::requested(network, &request);
    let is_leased = network.settings.dhcp && static_ip.is_none();
    if let Some(HandoffRequest { assigned, .. }) = &workload.handoff {
        // The DHCP manager probes leased addresses.
        let unleased = if is_leased { None } else { assigned.addr };
        probe_for_handoff(cx, managers, network, unleased, assigned.addrv6)?;
    } else {
        check_address_conflicts(cx, managers, network, &request)?;
    }

    request.previous = previous::look_up(&cx.registry.lock(), network, &request);
    if workload.assigned().is_none() {
        reuse::recall_previous_addresses(cx, network, &request);
        probe_previous_addresses(cx, managers, network, &request);
    }
    if let Some(address) = static_ip {
        managers.dhcp.release_own_leases(cx, network, &request);
        managers.dhcp.route_static(cx, network, address, &mut request)?;
        return Ok((request, None));
    }
    let lease = managers.dhcp.obtain_lease(cx, network.id.as_str(), id, &mut request, &workload.namespace, advance)?;
    Ok((request, lease))
}

/// Probes the LAN for an endpoint's previous addresses, and excludes those that another device now uses. A container
/// that restarts immediately skips the probe.
fn probe_previous_addresses(cx: &Context, managers: &Managers, network: &Network, request: &EndpointRequest) {
    let registry = cx.registry.lock();
    let Some(previous) = previous::restorable(&request.previous, &registry, network, request) else { return };
    let mut addresses = reuse::dynamic_addresses(network, request, previous);
    addresses.retain(|address| registry.addresses.allocator.is_allocatable(&network.name, *address));
    drop(registry);

    managers.probe.exclude_used_addresses(cx, network, &managers.probe.filter_unprobed(network, addresses));
}
