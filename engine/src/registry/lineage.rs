//! Finds the earlier networks whose address history a network inherits.

use std::collections::BTreeSet;

use model::{Network, NetworkId};

use crate::registry::Registry;
use crate::schema;

/// Returns `network` and those that had one of its names, as before `docker compose down`.
pub(crate) fn networks(registry: &Registry, network: &Network) -> BTreeSet<NetworkId> {
    let mut networks = BTreeSet::from([network.id.clone()]);
    for name in registry.runtimes.docker_names(network).chain([network.name.as_str()]) {
        networks.extend(registry.ledger().predecessors(&ledger_name(network, name)).cloned());
    }
    networks
}

/// Returns the ledger's name for a network called `name`. Leases and allocated addresses cannot replace each other.
pub(crate) fn ledger_name(network: &Network, name: &str) -> String {
    if network.settings.dhcp { format!("{name}/dhcp") } else { name.to_owned() }
}

/// Tells the allocator which addresses of a new `network` have been used before, so that it suggests others first.
pub(crate) fn requeue_remembered(registry: &mut Registry, network: &Network) {
    let lineage = networks(registry, network);
    let mut used = Vec::new();
    for slot in registry.ledger().remembered().filter(|slot| network.subnet_of(slot.place.address).is_some()) {
        let Some(last) = slot.tenancies().last() else { continue };
        let is_relevant = slot.is_expected() || lineage.contains(&last.network);
        if is_relevant && schema::claim_key(network, slot.place.address) == slot.place.key {
            used.push((last.assignment.released, slot.place.address, slot.is_expected()));
        }
    }

    used.sort();
    for (_, address, is_expected) in used {
        registry.addresses.requeue(network, address, is_expected);
    }
}
