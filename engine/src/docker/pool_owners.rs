//! Decides which network one of Docker's pools stands for.
//!
//! Docker's address requests name only the pool, so the networks of one Docker must have different pools. Those of two
//! hosts need not: each host can have a LAN network of its own on the same subnet, and its Docker then means that one.

use std::net::IpAddr;

use model::{ErrorCode, Network, Runtime};

use crate::Error;
use crate::context::Context;
use crate::docker::definition::Definition;
use crate::registry::Registry;
use crate::registry::addresses::address_space;
use crate::registry::addresses::pools::PoolId;

fn pools_of(network: &Network) -> impl Iterator<Item = PoolId> {
    network.subnets.iter().flat_map(|subnet| PoolId::all_of(network, subnet))
}

/// Returns whether `network` has exactly this pool.
pub(super) fn has_pool(network: &Network, id: &PoolId) -> bool {
    pools_of(network).any(|pool| pool == *id)
}

/// Returns whether Docker would name the same pools for both networks.
pub(super) fn have_same_pools(one: &Network, other: &Network) -> bool {
    pools_of(one).next().is_some() && pools_of(one).eq(pools_of(other))
}

/// Returns the other networks that have one of the pools of `network`.
pub(super) fn sharing_a_pool<'a>(registry: &'a Registry, network: &'a Network) -> impl Iterator<Item = &'a Network> {
    let others = registry.networks.values().filter(|other| other.id != network.id);
    others.filter(|other| pools_of(network).any(|pool| has_pool(other, &pool)))
}

fn is_used_by_docker(cx: &Context, registry: &Registry, network: &Network) -> bool {
    let is_from_docker = network.labels.contains_key(&Runtime::Docker.network_label());
    (is_from_docker && address_space::originates_from(network, cx.records.origin()))
        || registry.runtimes.bindings.values().any(|binding| binding.network == network.id)
}

/// Returns whether `network` is another host's LAN network, which leaves its pools free for this host's Docker.
fn is_elsewhere(cx: &Context, registry: &Registry, network: &Network) -> bool {
    is_lan_of_other_host(cx, network) && !is_used_by_docker(cx, registry, network)
}

fn is_lan_of_other_host(cx: &Context, network: &Network) -> bool {
    !network.settings.driver.is_overlay() && !address_space::originates_from(network, cx.records.origin())
}

/// Returns the ready network that this host's Docker means by the pool, if any.
pub(super) fn network_of_pool(cx: &Context, id: &PoolId) -> Option<Network> {
    let registry = cx.registry.lock();
    let pool = id.unnumbered();
    let mut owners: Vec<&Network> = registry.ready_networks().filter(|network| has_pool(network, &pool)).collect();

    // A network that Docker is creating may have other reserved addresses than another host's.
    if registry.runtimes.pools.contains_key(&id.to_string()) {
        owners.retain(|network| !is_elsewhere(cx, &registry, network));
    }
    owners.into_iter().min_by_key(|network| !is_used_by_docker(cx, &registry, network)).cloned()
}

/// Returns the gateway of a network that has the pool.
pub(super) fn gateway_of_pool(registry: &Registry, id: &PoolId) -> Option<IpAddr> {
    let owner = registry.ready_networks().find(|network| has_pool(network, &id.unnumbered()))?;
    owner.subnet_of(id.subnet.addr())?.gateway
}

/// Returns whether any network has one of the pools that the user specified.
pub(super) fn is_any_owned(cx: &Context, definition: &Definition) -> bool {
    let registry = cx.registry.lock();
    definition.given_pools().any(|pool| registry.networks.values().any(|network| has_pool(network, &pool)))
}

/// Fails if one of the pools that the user specified would also stand for a network other than `joined`.
pub(super) fn check_unused(cx: &Context, definition: &Definition, joined: Option<&Network>) -> Result<(), Error> {
    let registry = cx.registry.lock();
    let mut others: Vec<&Network> = registry.networks.values().collect();
    others.retain(|other| joined.is_none_or(|joined| joined.id != other.id) && !is_elsewhere(cx, &registry, other));

    for pool in definition.given_pools() {
        let Some(other) = others.iter().find(|other| has_pool(other, &pool)) else { continue };
        let name = &other.name;
        let sharing = if definition.spec.driver == "overlay" {
            "choose another subnet"
        } else if definition.dhcp {
            "omit --subnet, or create that network with an --ip-range"
        } else {
            "to share the subnet, give each network its own --ip-range"
        };
        let mut message = format!("subnet {pool} is already used by network {name}; hint: {sharing}");
        let wants_guard = definition.has_guard() || joined.is_some_and(|joined| joined.settings.guard);
        if other.settings.guard || !wants_guard {
            message.push_str(&format!("; to use the existing network, add -o network={name}"));
        }
        return Err(Error::Conflict(ErrorCode::SubnetOverlap, message));
    }
    Ok(())
}

/// Fails if this host's Docker already uses another network that has a pool of `network`.
pub(super) fn check_distinct(cx: &Context, network: &Network) -> Result<(), Error> {
    let registry = cx.registry.lock();
    let used = sharing_a_pool(&registry, network).find(|other| is_used_by_docker(cx, &registry, other));
    let Some(used) = used else { return Ok(()) };

    let (new, name) = (&network.name, &used.name);
    // An update of the range would not help, because a network keeps the pools that it was created with.
    let mut message = format!(
        "Docker cannot use both {new} and {name} on one host, because they have the same subnet and IP range; hint: \
         remove network {new}, and create it again with an --ip-range of its own"
    );
    if used.settings.guard || !network.settings.guard {
        message.push_str(&format!("; to use the network that this host has, add -o network={name}"));
    }
    Err(Error::Conflict(ErrorCode::SubnetOverlap, message))
}

/// Returns whether only Docker's network `id` keeps this host's Docker from having a network of its own with the pools
/// of `network`.
pub(super) fn is_only_borrowed_by(cx: &Context, id: &str, network: &Network) -> bool {
    let registry = cx.registry.lock();
    let mut others = registry.runtimes.bindings.values().filter(|binding| binding.id != id);
    is_lan_of_other_host(cx, network) && others.all(|binding| binding.network != network.id)
}
