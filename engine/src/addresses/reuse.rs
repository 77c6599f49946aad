//! Performs the I/O that lets a container have its previous addresses back.

use std::net::IpAddr;

use ledger::{Holder, Input, PreviousAssignment, Recall};
use model::{Endpoint, Network, Runtime};

use crate::addresses::{choice, claims, hints, previous, recall};
use crate::context::Context;
use crate::interfaces::links::ADDRESS_IN_USE;
use crate::registry::Registry;
use crate::request::EndpointRequest;
use crate::{Error, schema};

/// Recalls a container's previous addresses from the hosts that keep them, unless it has others that are free.
pub(crate) fn recall_previous_addresses(cx: &Context, network: &Network, request: &EndpointRequest) {
    let registry = cx.registry.lock();
    let previous = request.previous.dynamic().find(|old| !kept_elsewhere(&registry, network, request, old).is_empty());
    let Some(previous) = previous else { return };
    if previous::restorable(&request.previous, &registry, network, request).is_some_and(|free| free != previous) {
        return;
    }

    let mut recalls = Vec::new();
    for address in kept_elsewhere(&registry, network, request, previous) {
        // The other host may keep the address for a later container, which gives way only if it is a job.
        let last =
            registry.ledger().history(&schema::claim_key(network, address)).and_then(|slot| slot.tenancies().last());
        let has_moved =
            previous.holder.runtime != Some(Runtime::Docker) && last.is_some_and(|last| last.assignment == *previous);
        recalls.push((address, if has_moved { Recall::IfUnused } else { Recall::IfExpendable }));
    }
    drop(registry);

    for (address, recall) in recalls {
        if let Err(error) = recall::recall_address(cx, network, address, recall) {
            tracing::info!(%error, "failed to restore the container's previous addresses");
            return;
        }
    }
}

fn kept_elsewhere(
    registry: &Registry,
    network: &Network,
    request: &EndpointRequest,
    old: &PreviousAssignment,
) -> Vec<IpAddr> {
    let mut addresses = dynamic_addresses(network, request, old);
    addresses.retain(|address| registry.addresses.is_remote_claim(&schema::claim_key(network, *address)));
    addresses
}

/// Returns the addresses of `old` that neither a static address nor a lease replaces.
pub(crate) fn dynamic_addresses(network: &Network, request: &EndpointRequest, old: &PreviousAssignment) -> Vec<IpAddr> {
    let unleased = old.addresses.iter().copied().filter(|address| !previous::is_leased(network, *address));
    unleased.filter(|address| request.has_room_for(network, *address)).collect()
}

/// Discards an endpoint's previous assignment if `error` shows that another link on the parent has its MAC address (or,
/// with ipvlan, its IP address). Returns whether the assignment was discarded.
pub(crate) fn discard_conflicting(cx: &Context, network: &Network, endpoint: &Endpoint, error: &Error) -> bool {
    let Error::Kernel { source, .. } = error else { return false };
    if source.errno() != Some(ADDRESS_IN_USE) {
        return false;
    }
    let mut registry = cx.registry.lock();
    let reused = choice::assignments(&registry, network).map(|(old, _)| old).find(|old| is_reused_by(old, endpoint));
    let Some(reused) = reused.cloned() else { return false };
    for place in hints::places(network, &reused) {
        registry.update_ledger(Input::Erase(place.key, Box::new(reused.holder.clone())));
    }
    drop(registry);

    claims::flush_or_defer(cx);
    true
}

fn is_reused_by(old: &PreviousAssignment, endpoint: &Endpoint) -> bool {
    let has_same_address = endpoint.ep_iface.addresses().any(|address| old.addresses.contains(&address.addr()));
    old.mac == endpoint.ep_iface.mac
        && (old.mac.is_some() || has_same_address)
        && old.holder.is_same(&Holder::of(endpoint))
}
