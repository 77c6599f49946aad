//! The attach stages that run before anything is reserved.

use crate::Error;
use crate::context::Context;
use crate::host::links::refuse_mac_of_host;
use crate::managers::dhcp::acquire::{not_by_plan, obtain_lease};
use crate::managers::dhcp::lease::HeldLease;
use crate::managers::probe::addresses::{look_at_vacant, probe_next, probe_next_anew, refuse_taken};
use crate::managers::set::Managers;
use crate::ops::attach::{HandoffRequest, Workload};
use crate::ops::endpoint::detach::{detach, detach_ended};
use crate::ops::endpoint::links::has_its_link;
use crate::ops::endpoint::offline_ipam::mac_of_departed;
use crate::ops::endpoint::outbox::drain_outbox;
use crate::ops::endpoint::sticky::look_for_new_owners;
use crate::ops::network::first_use::begin_use;
use crate::registry::request::{EndpointRequest, beside};
use crate::schema::sticky;
use ipnet::{Ipv4Net, Ipv6Net};
use model::{Attachment, Endpoint, EndpointId, Network};
use std::net::IpAddr;

/// Probes the addresses of an endpoint that were not claimed beforehand: Docker's own address plan chose them, or
/// with `--ipam-driver null` ours is about to.
fn probe_for_handoff(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    v4: Option<Ipv4Net>,
    v6: Option<Ipv6Net>,
) -> Result<(), Error> {
    let given: Vec<IpAddr> = v4.map(|a| a.addr().into()).into_iter().chain(v6.map(|a| a.addr().into())).collect();
    if given.is_empty() {
        probe_next_anew(&managers.probe, cx, network);
    }
    refuse_taken(&managers.probe, cx, network, &given).map_err(|error| {
        Error::Conflict(
            error.code(),
            format!("{error}; hint: choose another --ip, or create the network with --ipam-driver trunkline"),
        )
    })
}

/// Whether this host or somebody on the LAN has what is asked for. What is given out unasked was looked at ahead
/// of time.
fn look_for_owners(cx: &Context, managers: &Managers, network: &Network, wish: &EndpointRequest) -> Result<(), Error> {
    if network.ipv4() && wish.ip.is_none() || network.ipv6() && wish.ip6.is_none() {
        probe_next(&managers.probe, cx, network);
    }
    let wanted = wish.addresses();
    if cx.records.outage().is_some() {
        look_at_vacant(&managers.probe, cx, network, &wanted)?;
    }
    refuse_taken(&managers.probe, cx, network, &wanted)
}

/// Detaches those that have what is asked for and whose namespace has ended: a container that is made anew at once
/// is attached before the kernel tells of the earlier one's end.
fn release_ended(
    cx: &Context,
    managers: &Managers,
    network: &str,
    wish: &EndpointRequest,
    at: &Attachment,
) -> Result<(), Error> {
    let (in_the_way, inside) = {
        let registry = cx.registry.lock();
        let network = registry.network(network)?;
        let inside = registry.endpoints.inside(&at.namespace).into_iter().filter(|e| e.network == network.id);
        let inside: Vec<Endpoint> = inside.cloned().collect();
        let lasting = sticky::lasting_name(wish.name.as_ref(), wish.owner.as_ref(), &wish.aliases);
        let same = |e: &&Endpoint| {
            wish.name.as_ref() == Some(&e.name)
                || lasting.is_some() && lasting == sticky::name_of(e)
                || wish.owner.is_some() && wish.owner == e.owner
                || wish.mac.is_some() && wish.mac == e.ep_iface.mac
        };
        let mut found: Vec<Endpoint> = registry.endpoints.on(&network.id).into_iter().filter(same).cloned().collect();
        found.extend(wish.addresses().into_iter().flat_map(|address| registry.holders(network, address)));
        (found, inside)
    };
    // The kernel gives the inode of a namespace that ended to the next one: then these look as if they were here.
    for endpoint in inside {
        let _lock = cx.locks.endpoint(&endpoint.id);
        if !has_its_link(cx, &endpoint) {
            detach(cx, managers, &endpoint.id)?;
        }
    }
    detach_ended(cx, managers, in_the_way)
}

/// Resolves the network and makes it usable on this host. Later stages refer to it by ID, because names can be reused.
pub(super) fn prepare(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    workload: &Workload,
) -> Result<Network, Error> {
    let network = cx.registry.lock().network(reference)?.clone();
    cx.records.watch_network(&network)?;
    if workload.request.mac.is_some() {
        // A MAC address must be unique among all networks on the same parent.
        let siblings = beside(&cx.registry.lock(), &network);
        siblings.iter().try_for_each(|network| cx.records.watch_network(network))?;
    }
    managers.deliver_changes(cx);
    managers.iter().try_for_each(|manager| manager.prepare(cx, &network, &workload.namespace))?;
    begin_use(cx, managers, &network)?;
    // For a handoff, stale names and addresses were freed when the runtime requested its addresses.
    if workload.handoff.is_none() {
        if cx.records.outage().is_none() && !cx.registry.lock().outbox.is_empty() {
            drain_outbox(cx, managers);
        }
        release_ended(cx, managers, network.id.as_str(), &workload.request, &workload.namespace)?;
    }
    Ok(network)
}

/// Probes the LAN for conflicts and obtains a DHCP lease. Returns the request, completed with the lease's settings.
pub(super) fn acquire_addresses(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    id: &EndpointId,
    workload: &Workload,
) -> Result<(EndpointRequest, Option<HeldLease>), Error> {
    let mut request = workload.request.clone();
    request.mac.map_or(Ok(()), |mac| refuse_mac_of_host(cx, network, mac))?;
    if let Some(HandoffRequest { assigned, .. }) = &workload.handoff {
        probe_for_handoff(cx, managers, network, assigned.addr, assigned.addrv6)?;
        if network.settings.dhcp && assigned.addr.is_some() {
            return Err(not_by_plan(&network.name));
        }
        if network.settings.dhcp && request.mac.is_none() && cx.records.outage().is_some() {
            request.mac = mac_of_departed(&cx.registry.lock(), &network.id, id);
        }
    } else {
        look_for_owners(cx, managers, network, &request)?;
        look_for_new_owners(cx, managers, network.id.as_str(), id, &request, &workload.namespace)?;
    }
    let lease = obtain_lease(&managers.dhcp, cx, network.id.as_str(), id, &mut request, &workload.namespace)?;
    Ok((request, lease))
}
