//! Adds the subnets that a DHCP network learns after its creation.

use crate::registry::{Registry, pools};
use model::{Network, Subnet};

/// Adds the DHCP-learned subnets in `recorded` that the registry's copy of the network lacks.
pub(crate) fn add_learned_subnets(registry: &mut Registry, recorded: &Network) {
    let Some(known) = registry.networks.get_mut(&recorded.id).filter(|_| recorded.settings.dhcp) else { return };
    let is_new = |subnet: &&Subnet| subnet.learnt && !known.subnets.iter().any(|has| has.prefix == subnet.prefix);
    for subnet in recorded.subnets.iter().filter(is_new).cloned().collect::<Vec<_>>() {
        let pools = pools::pools(&Network { subnets: vec![subnet.clone()], ..known.clone() });
        let added = pools
            .into_iter()
            .try_for_each(|pool| registry.addresses.allocator_mut().add_pool(known.name.clone(), pool));
        match added {
            Ok(()) => known.subnets.insert(0, subnet),
            Err(error) => tracing::error!(network = %known.name, %error, "failed to add the new subnet"),
        }
    }
    registry.refresh_exclusions();
}
