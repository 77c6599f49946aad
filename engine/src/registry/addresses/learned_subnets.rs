//! Adds and removes the subnets that a DHCP network learns after its creation.

use ipam::AddressSpace;
use model::{Name, Network, Subnet};

use crate::registry::Registry;
use crate::registry::addresses::pools;

/// Gives the registry's copy of a network the DHCP-learned subnets of `recorded`. Keeps a subnet that is still in use.
pub(crate) fn sync(registry: &mut Registry, recorded: &Network) {
    if !recorded.settings.dhcp {
        return;
    }
    let Some(known) = registry.networks.get_mut(&recorded.id) else { return };
    let allocator = &mut registry.addresses.allocator;

    for subnet in learned_only_by(known, recorded) {
        if allocator.remove_pool(&known.name, &subnet.prefix).is_ok() {
            known.subnets.retain(|other| other.prefix != subnet.prefix);
        }
    }

    for subnet in learned_only_by(recorded, known) {
        match add_pools(allocator, known, &subnet) {
            Ok(()) => known.subnets.insert(0, subnet),
            Err(error) => tracing::error!(network = %known.name, %error, "failed to add the new subnet"),
        }
    }
    registry.refresh_exclusions();
}

/// Returns the learned subnets of `network` that `other` lacks.
fn learned_only_by(network: &Network, other: &Network) -> Vec<Subnet> {
    network
        .subnets
        .iter()
        .filter(|subnet| subnet.learned && !other.subnets.iter().any(|known| known.prefix == subnet.prefix))
        .cloned()
        .collect()
}

fn add_pools(allocator: &mut AddressSpace<Name>, network: &Network, subnet: &Subnet) -> Result<(), ipam::Error> {
    for pool in pools::pools(&Network { subnets: vec![subnet.clone()], ..network.clone() }) {
        allocator.add_pool(network.name.clone(), pool)?;
    }
    Ok(())
}
