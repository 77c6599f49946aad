//! Finds the addresses that a container had before in the ledger.

use std::net::IpAddr;

use ledger::PreviousAssignment;
use model::{Endpoint, MacAddr, Network, Runtime};

use crate::Error;
use crate::addresses::{choice, docker_assignments};
use crate::endpoints::request;
use crate::endpoints::request::EndpointRequest;
use crate::registry::Registry;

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

/// Returns the best previous assignment of the requested endpoint among those that `is_usable` accepts.
pub(crate) fn previous_assignment<'a>(
    registry: &'a Registry,
    network: &Network,
    request: &EndpointRequest,
    is_usable: impl Fn(&PreviousAssignment) -> bool,
) -> Option<&'a PreviousAssignment> {
    let holder = request.holder();
    if holder.runtime == Some(Runtime::Docker) {
        let is_usable = |assignment: &PreviousAssignment| !assignment.fixed && is_usable(assignment);
        return docker_assignments::docker_assignment(
            registry,
            network,
            &request.candidates,
            request.fingerprint,
            request.reach,
            is_usable,
        );
    }
    holder.container.name.as_ref()?;
    let local_host = registry.this_host.as_ref().map(|(id, _)| id);
    let usable =
        choice::assignments(registry, network).filter(|(old, _)| old.holder.is_same(&holder) && is_usable(old));
    let (best, _) = usable.max_by_key(|(old, recency)| {
        let is_same_container = old.holder.container.id.is_some() && old.holder.container.id == holder.container.id;
        let is_local = old.holder.host.as_ref() == local_host;
        (is_same_container, is_local, old.holder.ifname == holder.ifname, *recency, old.released)
    })?;
    Some(best)
}

/// Returns the previous assignment of which the requested endpoint can get addresses back.
pub(crate) fn restorable_assignment<'a>(
    registry: &'a Registry,
    network: &Network,
    request: &EndpointRequest,
) -> Option<&'a PreviousAssignment> {
    let requested = request.addresses();
    previous_assignment(registry, network, request, |old| {
        let mut unleased = old.addresses.iter().filter(|address| !is_leased(network, **address));
        old.addresses.is_empty()
            || old.addresses.iter().any(|address| requested.contains(address))
            || unleased.any(|address| choice::may_return(registry, network, old, *address, request.reach))
    })
}

/// Returns the assignment's MAC address if an endpoint may use it.
///
/// Any writer of the shared store can forge these records. Only a locally administered address (IEEE 802) is therefore
/// restored, so a record cannot impersonate a physical NIC.
pub(crate) fn previous_mac(registry: &Registry, network: &Network, assignment: &PreviousAssignment) -> Option<MacAddr> {
    assignment.mac.filter(|mac| mac.is_local() && request::mac_holder(registry, network, *mac).is_none())
}
