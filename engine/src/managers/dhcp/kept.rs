//! Finds the leases that the ledger keeps on a network's LAN, and tells it what the server has decided since.

use std::net::Ipv4Addr;

use ledger::{Input, Leases, Slot};
use model::{Lease, MacAddr, Network};

use crate::addresses::claims;
use crate::context::Context;
use crate::registry::{Registry, lineage};
use crate::schema;

/// Returns a test for the addresses on the LAN of `network`.
///
/// Comparing claim keys is not enough, because a network that was recreated while the server is down has yet to learn
/// its subnet. The addresses that were used on earlier networks of the same name therefore count too.
pub(super) fn is_on_lan<'a>(registry: &Registry, network: &'a Network) -> impl Fn(&Slot) -> bool + use<'a> {
    let lineage = lineage::networks(registry, network);
    move |slot| {
        schema::claim_key(network, slot.place.address) == slot.place.key
            || slot.tenancies().iter().any(|tenancy| lineage.contains(&tenancy.network))
    }
}

/// Returns the address on the LAN of `network` that has leases of `client`.
pub(super) fn slot_of<'a>(registry: &'a Registry, network: &Network, client: MacAddr) -> Option<&'a Slot> {
    let is_on_lan = is_on_lan(registry, network);
    registry.ledger().leased_to(client).find(|slot| slot.kept_leases().is_some() && is_on_lan(slot))
}

/// Returns the leases that `client` had on the LAN of `network` when it stopped.
pub(super) fn of_client(cx: &Context, network: &Network, client: MacAddr) -> Option<Leases> {
    let registry = cx.registry.lock();
    let (leases, _) = slot_of(&registry, network, client)?.kept_leases()?;
    Some(leases.clone())
}

/// Returns what the ledger knows about `address`.
pub(super) fn slot_at<'a>(registry: &'a Registry, network: &Network, address: Ipv4Addr) -> Option<&'a Slot> {
    registry.ledger().history(&schema::claim_key(network, address.into()))
}

/// Returns the IPv4 leases of all containers that have stopped on the LAN of `network`, the latest one first.
pub(super) fn all(registry: &Registry, network: &Network) -> Vec<Lease> {
    let is_on_lan = is_on_lan(registry, network);
    let kept = registry.ledger().leased().filter(|slot| is_on_lan(slot)).filter_map(Slot::kept_leases);
    let mut leases: Vec<Lease> = kept.map(|(leases, _)| leases.v4.clone()).collect();
    leases.sort_by_key(|lease| std::cmp::Reverse(lease.since));
    leases
}

/// Forgets the leases that `granted` has replaced: its client's on another address, and another client's on its own.
pub(super) fn forget_replaced(cx: &Context, network: &Network, granted: &Lease) {
    let mut registry = cx.registry.lock();
    let lost = in_the_way(&registry, network, granted.client.id, granted.address.addr());
    if lost.is_empty() {
        return;
    }

    for key in lost {
        registry.update_ledger(Input::LeasesLost(key));
    }
    drop(registry);
    claims::flush_or_defer(cx);
}

/// Returns the keys of the addresses whose leases cannot coexist with a lease of `client` on `address`.
pub(super) fn in_the_way(registry: &Registry, network: &Network, client: MacAddr, address: Ipv4Addr) -> Vec<String> {
    let mut keys = Vec::new();
    for slot in [slot_of(registry, network, client), slot_at(registry, network, address)].into_iter().flatten() {
        if let Some((leases, _)) = slot.kept_leases()
            && (leases.v4.client.id != client || leases.v4.address.addr() != address)
        {
            keys.push(slot.place.key.clone());
        }
    }
    keys
}
