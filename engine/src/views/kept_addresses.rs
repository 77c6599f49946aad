//! Lists the addresses that a host has although no endpoint uses them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ledger::{Rank, State, Tenancy};
use model::Network;
use model::view::{KeptAddress, KeptFor};

use crate::registry::{Registry, lineage};
use crate::schema;

/// Returns this host's unused addresses on `network`, and those of the hosts that are down and cannot report them.
pub(super) fn kept_addresses(registry: &Registry, network: &Network) -> Vec<KeptAddress> {
    let mut all = Vec::new();
    for slot in registry.ledger().unattached(&network.id) {
        let (reason, owner) = match slot.state() {
            State::Acquiring | State::Offered => (KeptFor::Starting, None),
            State::Kept if slot.is_expendable() => (KeptFor::Finished, slot.owner()),
            State::Kept => (KeptFor::Stopped, slot.owner()),
            State::Releasing => (KeptFor::Releasing, None),
            State::Attached | State::Remembered => continue,
        };
        all.push(kept_for(slot.place.address, reason, owner));
    }
    if registry.hosts.values().all(|host| host.missing_since.is_none()) {
        return all;
    }

    let endpoints = registry.remote.on(&network.id);
    let used: BTreeSet<IpAddr> =
        endpoints.iter().flat_map(|endpoint| endpoint.ep_iface.addresses()).map(|address| address.addr()).collect();
    for prefix in schema::claim_prefixes(network) {
        for (address, host) in registry.addresses.remote_owners(&prefix) {
            if used.contains(&address) || registry.hosts.get(host).is_none_or(|host| host.missing_since.is_none()) {
                continue;
            }
            let history = registry.ledger().history(&schema::claim_key(network, address));
            let Some(last) = history.and_then(|slot| slot.tenancies().last()) else { continue };
            all.push(KeptAddress { host: Some(host.clone()), ..kept_for(address, KeptFor::Stopped, Some(last)) });
        }
    }
    all
}

/// Returns the unused addresses on `network` whose containers were removed from this host, and may return.
pub(super) fn remembered_addresses(registry: &Registry, network: &Network) -> Vec<KeptAddress> {
    let mut all = Vec::new();
    for id in lineage::networks(registry, network) {
        for (slot, tenancy) in registry.ledger().tenancies(&id) {
            let address = slot.place.address;
            let is_awaited = tenancy.rank() == Rank::Removed && !tenancy.is_hint() && slot.owner() == Some(tenancy);
            let is_unused = network.subnet_of(address).is_some() && !registry.addresses.has_claim(network, address);
            if slot.state() == State::Remembered && is_awaited && is_unused {
                all.push(kept_for(address, KeptFor::Removed, Some(tenancy)));
            }
        }
    }
    all
}

fn kept_for(address: IpAddr, reason: KeptFor, tenancy: Option<&Tenancy>) -> KeptAddress {
    let holder = tenancy.map(|tenancy| &tenancy.assignment.holder);
    let name = holder.and_then(|holder| holder.container.name.as_ref()).map(ToString::to_string);
    KeptAddress { address, reason, name, runtime: holder.and_then(|holder| holder.runtime), host: None }
}
