//! Compares the ranges of a network with Docker's own record of the definition that it was created from.
//!
//! They can differ if the network's pools had to be guessed. Docker's requests for addresses name the real pools, so
//! they would then be served by another network, or by none.

use std::collections::BTreeMap;

use ipnet::IpNet;
use model::{AddressRange, ErrorCode, Network};

use crate::Error;
use crate::context::Context;
use crate::context::locks::Lock;
use crate::docker::binding;
use crate::managers::set::Managers;
use crate::networks::update;
use crate::registry::addresses::pools::PoolId;
use crate::registry::runtime_networks;

/// The ranges that a definition has in each of its subnets. A subnet without any is used as a whole.
pub type DefinedRanges = BTreeMap<IpNet, Vec<AddressRange>>;

/// Gives the network that was created for Docker's network `id` the ranges of its definition.
pub(crate) fn correct(cx: &Context, managers: &Managers, id: &str, defined: &DefinedRanges) -> Result<(), Error> {
    let _guard = cx.locks.take([Lock::DockerNetwork(id.to_owned())]);
    let Some((network, corrections)) = find_corrections(cx, id, defined) else { return Ok(()) };

    // The network that was mixed up with this one would fail if its pools were taken before it exists.
    if is_any_awaited(cx, &corrections) {
        let message = format!("Docker is creating another network on a subnet of {}; hint: try again", network.name);
        return Err(Error::Conflict(ErrorCode::Busy, message));
    }

    update::original_ranges::correct(cx, managers, &network, &corrections)?;
    tracing::info!(network = %network.name, "corrected the IP ranges to those of the network's definition in Docker");
    Ok(())
}

/// Returns whether the network that was created for Docker's network `id` has other ranges than its definition.
pub(crate) fn differ(cx: &Context, id: &str, defined: &DefinedRanges) -> bool {
    find_corrections(cx, id, defined).is_some()
}

fn is_any_awaited(cx: &Context, corrections: &DefinedRanges) -> bool {
    let registry = cx.registry.lock();
    let pending = registry.runtimes.pools.values().map(|pool| &pool.id);
    pending.chain(&registry.runtimes.binding_pools).any(|pool| corrections.contains_key(&pool.subnet))
}

fn find_corrections(cx: &Context, id: &str, defined: &DefinedRanges) -> Option<(Network, DefinedRanges)> {
    // A network that Docker has merely joined has a definition of its own.
    if binding::find_binding(cx, id).is_some() {
        return None;
    }
    let network = runtime_networks::created_for(&cx.registry.lock(), id)?.clone();
    if runtime_networks::uses_docker_ipam(&network) {
        return None;
    }

    let mut corrections = DefinedRanges::new();
    for subnet in &network.subnets {
        let Some(wanted) = defined.get(&subnet.prefix) else { continue };
        let pools: Vec<PoolId> = PoolId::all_of(&network, subnet).collect();
        let actual: Vec<AddressRange> = pools.iter().filter_map(|pool| pool.range).collect();
        let is_same = actual.iter().all(|it| wanted.contains(it)) && wanted.iter().all(|it| actual.contains(it));
        // The subnet of a DHCP server has no pools.
        if !pools.is_empty() && !is_same {
            corrections.insert(subnet.prefix, wanted.clone());
        }
    }
    (!corrections.is_empty()).then_some((network, corrections))
}
