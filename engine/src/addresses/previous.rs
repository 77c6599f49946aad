//! Finds the addresses that a container had before in the ledger.

use std::net::IpAddr;

use ledger::{Holder, PreviousAssignment};
use model::{Endpoint, MacAddr, Network, Runtime};

use crate::addresses::{choice, docker_assignments};
use crate::registry::Registry;
use crate::request::{EndpointRequest, Previous};
use crate::{Error, request};

/// Looks up the container of `request` on `network`, and on earlier networks of the same name.
pub(crate) fn look_up(registry: &Registry, network: &Network, request: &EndpointRequest) -> Previous {
    let holder = request.holder();
    let mut found = if holder.runtime == Some(Runtime::Docker) && !holder.is_exposed {
        docker_assignments::ranked(registry, network, request)
    } else {
        ranked(registry, network, &holder)
    };

    // The ledger has an assignment once for each of its addresses.
    found.dedup();
    Previous(found.into_iter().cloned().collect())
}

/// Returns the best assignment in `previous` of which `request` can get addresses back at this moment.
pub(crate) fn restorable<'a>(
    previous: &'a Previous,
    registry: &Registry,
    network: &Network,
    request: &EndpointRequest,
) -> Option<&'a PreviousAssignment> {
    let requested = request.addresses();
    let returning = |old: &PreviousAssignment| -> Vec<IpAddr> {
        let may_return = |address: IpAddr| {
            !is_leased(network, address) && choice::may_return(registry, network, old, address, request.reach)
        };
        old.addresses.iter().copied().filter(|address| requested.contains(address) || may_return(*address)).collect()
    };
    let best = previous.dynamic().find(|old| old.addresses.is_empty() || !returning(old).is_empty())?;
    let rest = returning(best);
    if rest == best.addresses {
        return Some(best);
    }

    // If another container has only some of those addresses, this one may already have run with the rest and a
    // stopgap. It keeps that stopgap, or else it would get a new address at every restart.
    let completed = previous.dynamic().find(|old| {
        let addresses = returning(old);
        addresses.len() > rest.len() && rest.iter().all(|address| addresses.contains(address))
    });
    Some(completed.unwrap_or(best))
}

/// Returns the assignments of a container whose runtime has named it, best first.
fn ranked<'a>(registry: &'a Registry, network: &Network, holder: &Holder) -> Vec<&'a PreviousAssignment> {
    if holder.container.name.is_none() {
        return Vec::new();
    }

    let local_host = registry.this_host.as_ref().map(|(id, _)| id);
    let mut own: Vec<_> =
        choice::assignments(registry, network).filter(|(old, _)| old.holder.is_same(holder)).collect();
    // Each host exposes its services by itself, so a namesake on another one is another service.
    own.retain(|(old, _)| !(holder.is_exposed || old.holder.is_exposed) || old.holder.host.as_ref() == local_host);
    own.sort_by_key(|(old, recency)| {
        let is_same_container = old.holder.container.id.is_some() && old.holder.container.id == holder.container.id;
        let is_local = old.holder.host.as_ref() == local_host;
        (is_same_container, is_local, old.holder.ifname == holder.ifname, *recency, old.released)
    });
    own.into_iter().rev().map(|(old, _)| old).collect()
}

/// Fails if a rootless endpoint has the static address of a stopped container that is not its user's.
pub(crate) fn reject_foreign_addresses(
    registry: &Registry,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<(), Error> {
    let foreign = choice::foreign_addresses(registry, network, &endpoint.container);
    for address in endpoint.ep_iface.addresses().map(|address| address.addr()) {
        if foreign.contains(&address) {
            let message = format!("permission denied: {address} is the static address of another user's container");
            return Err(Error::Forbidden(message));
        }
    }
    Ok(())
}

/// Returns whether a DHCP server assigns `address`.
pub(crate) fn is_leased(network: &Network, address: IpAddr) -> bool {
    network.settings.dhcp && address.is_ipv4()
}

/// Returns the assignment's MAC address if an endpoint may use it.
///
/// Any writer of the shared store can forge these records. Only a locally administered address (IEEE 802) is therefore
/// restored, so a record cannot impersonate a physical NIC.
pub(crate) fn previous_mac(registry: &Registry, network: &Network, assignment: &PreviousAssignment) -> Option<MacAddr> {
    assignment.mac.filter(|mac| mac.is_local() && request::mac_holder(registry, network, *mac).is_none())
}
