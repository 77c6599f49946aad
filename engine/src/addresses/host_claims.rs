//! Keeps the host's own addresses on networks with `host_access` in the ledger.
//!
//! The host is the user of such an address, under the ID of the network. Unlike a container's claim, the host's is
//! written and deleted with its record, so the ledger neither keeps it afterward nor answers a recall for it.

use std::net::IpAddr;

use ledger::{Input, Slot};
use model::{EndpointId, Network};

use crate::addresses::slots;
use crate::registry::Registry;
use crate::schema;

fn user(network: &Network) -> Option<EndpointId> {
    network.id.as_str().parse().ok()
}

/// Returns whether the host itself uses the address.
pub(crate) fn is_user_of(slot: &Slot) -> bool {
    slot.user.as_ref().is_some_and(|user| user.as_str() == slot.place.network.as_str())
}

/// Gives the host a free or auxiliary `address`, whose claim has yet to be written.
pub(crate) fn acquire(registry: &mut Registry, network: &Network, address: IpAddr) {
    let Some(user) = user(network) else { return };
    allocate(registry, network, address);
    registry.update_ledger(Input::Attach(slots::place(network, address), user));
}

/// Adds an address from the host's record at startup.
pub(crate) fn load(registry: &mut Registry, network: &Network, address: IpAddr) {
    let Some(user) = user(network) else { return };
    // The cached snapshot has the claim, but does not say who uses it.
    registry.addresses.remove_remote_claim(&schema::claim_key(network, address));
    allocate(registry, network, address);
    registry.update_ledger(Input::LoadEndpoint(slots::place(network, address), user));
}

/// Frees the host's addresses on `network`, after it has given up its record or failed to write one.
pub(crate) fn release(registry: &mut Registry, network: &Network) {
    let Some(user) = user(network) else { return };
    let used: Vec<_> = registry.ledger().used_by(&user).map(|slot| (slot.place.clone(), slot.as_of)).collect();
    for (place, as_of) in used {
        // An update may have ended the reservation of an auxiliary address.
        allocate(registry, network, place.address);
        registry.update_ledger(Input::Observed { place: place.clone(), claim: None, as_of });
        registry.update_ledger(Input::Detached(place.key));
    }
}

fn allocate(registry: &mut Registry, network: &Network, address: IpAddr) {
    // This fails for an auxiliary address, which the allocator never hands out anyway.
    let _ = registry.addresses.allocator.replay(&network.name, address);
}
