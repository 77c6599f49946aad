//! Handles Docker's IPAM requests for pools and addresses.
//!
//! A pool's ID consists of its subnet and range, so requests are idempotent and a pool can be recreated from its ID.
//! Until a network takes it over, a pool is saved in the local store (`runtime-pool/<id>/`) with its gateway and
//! auxiliary addresses.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use model::{Container, ErrorCode, Network};
use parking_lot::MutexGuard;
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::docker::grants::{CreationId, Grant, Grants};
use crate::docker::offer::AddressRequest;
use crate::docker::{definition, grants, offer, pending_addresses, pending_pools, pool_owners, runtime_names};
use crate::interfaces::host_ip;
use crate::managers::set::Managers;
use crate::networks::arrival;
use crate::registry::addresses::pools;
use crate::registry::addresses::pools::{PendingPool, PoolId};
use crate::registry::{Registry, runtime_networks};
use crate::{Error, system};

/// The time after its request for a pool within which Docker asks to create the network.
const HANDOVER_TIME: Duration = Duration::from_secs(2);
/// How long a request waits for the creation of another network with the same pool. Docker gives up after 30 seconds.
const CREATION_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A container runtime's request for an address pool.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PoolRequest {
    /// The existing network whose pool is requested, if any.
    pub network: Option<String>,
    /// Subnet in CIDR notation. If `None`, a free subnet is chosen, or the first one of `network` in the address
    /// family.
    pub subnet: Option<String>,
    /// The part of the subnet to allocate from. Requires `subnet`.
    pub range: Option<String>,
    /// Whether to choose an IPv6 subnet when `subnet` is `None`.
    pub ipv6: bool,
    /// The creation that the pool is for, which [`crate::RuntimeNetwork::creation`] names again.
    pub creation: Option<CreationId>,
}

/// An address pool granted to a container runtime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    /// Pool ID, which consists of the subnet and range.
    pub id: PoolId,
    /// The gateway, if the pool belongs to an existing network that has one.
    pub gateway: Option<IpNet>,
    /// Where the subnet came from.
    pub source: PoolSource,
}

/// The origin of a pool's subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PoolSource {
    /// The user specified the subnet.
    Given,
    /// The subnet is a free one from the default pools.
    Default,
    /// The pool belongs to the network that the request names.
    Network,
}

/// Reserves a pool for a future network, or returns the pool of an existing network.
///
/// A pool that a network already has is granted too, because the future network may be joining that one.
pub(crate) fn request_pool(cx: &Context, request: &PoolRequest) -> Result<Pool, Error> {
    let pool = choose_pool(cx, request)?;
    if let Some(creation) = request.creation {
        grants::record(cx, creation, Grant { id: pool.id, source: pool.source })?;
    }
    Ok(pool)
}

fn choose_pool(cx: &Context, request: &PoolRequest) -> Result<Pool, Error> {
    let requested = match &request.subnet {
        Some(subnet) => {
            let text = request.range.as_ref().map_or_else(|| subnet.clone(), |range| format!("{subnet},{range}"));
            Some(text.parse::<PoolId>()?)
        }
        None if request.range.is_some() => {
            return Err(Error::Invalid(ErrorCode::InvalidSubnet, "--ip-range requires --subnet".into()));
        }
        None => None,
    };

    if let Some(name) = &request.network {
        arrival::await_network(cx, name);
        let network = cx.registry.lock().network(name)?.clone();
        if !network.settings.dhcp || request.ipv6 {
            return pool_of(&network, requested, request.ipv6);
        }
    }
    add_pending_pool(cx, requested, request)
}

/// Reserves the `requested` pool, or else a free default one, until a network takes it over.
fn add_pending_pool(cx: &Context, requested: Option<PoolId>, request: &PoolRequest) -> Result<Pool, Error> {
    let grants = Grants::of(cx, request.creation);
    let source = if requested.is_some() { PoolSource::Given } else { PoolSource::Default };
    let mut avoid = if requested.is_none() { host_ip::host_prefixes(cx)? } else { Vec::new() };
    let ula = pools::ula_prefix(system::entropy()?);

    // Another request can hand its pool to a network at any time, so the choice needs one view of both.
    let mut registry = lock_when_settled(cx, requested);
    let id = match requested {
        Some(id) if request.creation.is_some() && id.range.is_none() => distinct_from_all(cx, &registry, &grants, id),
        Some(id) => distinct_from_placeholders(cx, &registry, id),
        None => {
            avoid.extend(held_subnets(cx, &registry));
            let next = if request.ipv6 {
                registry.addresses.allocator.next_default_v6(ula, &avoid)
            } else {
                // Avoid Docker's local default pools, because Docker allocates from them without consulting plugins.
                registry.addresses.allocator.next_default_global_v4(&avoid)
            };
            PoolId::new(next.map_err(Error::ipam_in("failed to choose a default subnet"))?, None)
        }
    };
    if registry.runtimes.pools.contains_key(&id.to_string()) {
        return Ok(Pool { id, gateway: None, source });
    }

    registry
        .addresses
        .allocator
        .add_network(id.holder()?, &[id.spec()])
        .map_err(Error::ipam_in(format!("pool {id}")))?;
    let pool = PendingPool::new(id, requested.is_none());
    registry.runtimes.put_pool(pool.clone());
    drop(registry);

    if let Err(error) = pending_pools::save_pool(cx, &pool) {
        pending_pools::unregister_pool(&mut cx.registry.lock(), &id)?;
        return Err(error);
    }
    Ok(Pool { id, gateway: None, source })
}

/// Locks the registry once no other network is being created with the `requested` pool.
///
/// Docker's requests for a gateway and for auxiliary addresses name only the pool. If two networks ask for the same
/// pool at once, the second therefore waits, and is then treated as if it had come afterward.
fn lock_when_settled(cx: &Context, requested: Option<PoolId>) -> MutexGuard<'_, Registry> {
    let Some(requested) = requested else { return cx.registry.lock() };
    let is_same = |id: &PoolId| id.subnet == requested.subnet && id.range == requested.range;
    let deadline = Instant::now() + CREATION_TIMEOUT;
    loop {
        let registry = cx.registry.lock();
        // An older pool is left over from a request whose response was lost, or whose network was never created.
        let is_new = |pool: &PendingPool| system::uptime().saturating_sub(pool.since) < HANDOVER_TIME;
        let is_contended = registry.runtimes.binding_pools.iter().any(is_same)
            || registry.runtimes.pools.values().any(|pool| is_same(&pool.id) && is_new(pool));
        if !is_contended || Instant::now() >= deadline {
            return registry;
        }
        drop(registry);
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Numbers `id` if it already stands for another network, as the subnet of a DHCP network does.
fn distinct_from_placeholders(cx: &Context, registry: &Registry, id: PoolId) -> PoolId {
    let networks = runtime_names::bound_networks_in(cx, registry);
    (id.serial..=u16::MAX)
        .map(|serial| PoolId { serial, ..id })
        .find(|id| networks.iter().all(|network| !network.placeholders.contains(id) || network.pools.contains(id)))
        .unwrap_or(id)
}

/// Numbers `id`, which has no range, if Docker has it for any other network, even one that it is still creating.
///
/// The new network may join one that has ranges. Its pool then stands for those, and must not lead the containers of
/// another network there.
fn distinct_from_all(cx: &Context, registry: &Registry, grants: &Grants, id: PoolId) -> PoolId {
    let networks = runtime_names::bound_networks_in(cx, registry);
    let runtimes = &registry.runtimes;
    let is_held = |id: &PoolId| {
        let is_in_creation = runtimes.pools.contains_key(&id.to_string()) || runtimes.binding_pools.contains(id);
        (is_in_creation && !grants.contains(id))
            || networks.iter().any(|network| network.placeholders.contains(id) || network.pools.contains(id))
    };
    (id.serial..=u16::MAX).map(|serial| PoolId { serial, ..id }).find(|id| !is_held(id)).unwrap_or(id)
}

/// Returns the subnets of the pools that Docker holds, but that the allocator does not know: the placeholders of
/// networks, and the pools of the networks that are being created.
fn held_subnets(cx: &Context, registry: &Registry) -> Vec<IpNet> {
    let networks = runtime_names::bound_networks_in(cx, registry);
    let placeholders = networks.iter().flat_map(|network| &network.placeholders);
    placeholders.chain(&registry.runtimes.binding_pools).map(|pool| pool.subnet).collect()
}

/// Returns the next free default IPv4 subnet, without reserving it.
pub(super) fn default_ipv4_subnet(cx: &Context) -> Result<IpNet, Error> {
    let mut avoid = host_ip::host_prefixes(cx)?;
    let registry = cx.registry.lock();
    avoid.extend(held_subnets(cx, &registry));
    let next = registry.addresses.allocator.next_default_global_v4(&avoid);
    next.map_err(Error::ipam_in("failed to choose a default subnet"))
}

/// Reserves `address`, or any free address in the pool, for a gateway or an endpoint. Returns it with the subnet's
/// prefix length.
pub(crate) fn request_address(
    cx: &Context,
    managers: &Managers,
    id: &PoolId,
    address: Option<IpAddr>,
    gateway: bool,
) -> Result<IpNet, Error> {
    // The subnet's own address stands for no gateway, except on a point-to-point link (RFC 3021). A migration asks for
    // it, because Docker's own drivers may have given every other address to a container.
    if gateway && address == Some(id.subnet.addr()) && id.subnet.prefix_len() + 1 < id.subnet.max_prefix_len() {
        return Ok(id.subnet);
    }

    let Some(network) = pool_owners::network_of_pool(cx, id) else {
        return reserve_in_pending_pool(cx, id, address, gateway);
    };
    if !gateway {
        return request_container_address(cx, managers, id, address, &[]);
    }

    let length = id.subnet.prefix_len();
    let configured = network.subnets.iter().find(|s| s.prefix == id.subnet).and_then(|s| s.gateway);
    let Some(address) = address else {
        // Docker requires a gateway. If the network has none, return the subnet address, which is never assigned.
        return match configured {
            Some(gateway) => cidr(gateway, length),
            None => pending_addresses::choose_placeholder(cx, id),
        };
    };
    if runtime_networks::is_reserved(&network, address) {
        return cidr(address, length);
    }

    // A numbered pool may be meant for another network on the subnet, which only the request to create it reveals.
    if id.serial != 0 {
        return reserve_in_pending_pool(cx, id, Some(address), gateway);
    }
    Err(definition::other_gateway(&network, address))
}

/// Reserves `address`, or any free address in the pool, for one of the `candidates`. A container gets its previous
/// address if that is free.
pub(crate) fn request_container_address(
    cx: &Context,
    managers: &Managers,
    id: &PoolId,
    address: Option<IpAddr>,
    candidates: &[Container],
) -> Result<IpNet, Error> {
    let Some(network) = pool_owners::network_of_pool(cx, id) else {
        // Only an auxiliary address precedes its network. A pending pool expires, and would then repeat its addresses.
        if address.is_none() {
            let message = format!(
                "no Trunkline network has the pool {id}, and Trunkline's IPAM driver serves no other network driver; \
                 hint: recreate the network with the driver trunkline-macvlan, trunkline-ipvlan or trunkline-overlay"
            );
            return Err(Error::Invalid(ErrorCode::NetworkMismatch, message));
        }
        return reserve_in_pending_pool(cx, id, address, false);
    };

    // While it creates a network that may join this one, Docker requests the auxiliary addresses in the same way.
    let is_pending = cx.registry.lock().runtimes.pools.contains_key(&id.to_string());
    if is_pending && let Some(address) = address {
        if runtime_networks::is_reserved(&network, address) {
            return cidr(address, id.subnet.prefix_len());
        }
        if id.serial != 0 {
            return reserve_in_pending_pool(cx, id, Some(address), false);
        }
    }

    let request = address.map_or(AddressRequest::In(id.subnet), AddressRequest::Address);
    offer::offer(cx, managers, &network.id, request, candidates)
}

/// Releases an address that [`request_address`] reserved.
pub(crate) fn release_address(cx: &Context, managers: &Managers, id: &PoolId, address: IpAddr) -> Result<(), Error> {
    if let Some(network) = pool_owners::network_of_pool(cx, id) {
        return if runtime_networks::is_reserved(&network, address) {
            Ok(())
        } else {
            offer::withdraw(cx, managers, &network, address)
        };
    }

    pending_addresses::release(cx, id, address)
}

/// Reserves an address in a pool that does not belong to a network yet.
fn reserve_in_pending_pool(cx: &Context, id: &PoolId, address: Option<IpAddr>, gateway: bool) -> Result<IpNet, Error> {
    if !cx.registry.lock().runtimes.pools.contains_key(&id.to_string()) {
        // Recreate the pool, which was garbage collected or lost with this host's state.
        request_pool(cx, &PoolRequest { subnet: Some(id.to_string()), ..PoolRequest::default() })?;
    }
    cidr(pending_addresses::reserve(cx, id, address, gateway)?, id.subnet.prefix_len())
}

/// Returns the requested pool of an existing network, or its first pool in the address family.
fn pool_of(network: &Network, requested: Option<PoolId>, ipv6: bool) -> Result<Pool, Error> {
    let found = network.subnets.iter().find(|subnet| match requested {
        Some(id) => subnet.prefix == id.subnet && id.range.is_none_or(|range| subnet.ranges.contains(&range)),
        None => subnet.is_ipv6() == ipv6,
    });
    let Some(subnet) = found else {
        let configured: Vec<_> = network.subnets.iter().map(|s| s.prefix.to_string()).collect();
        let missing = match requested {
            Some(id) => format!("no pool {id}"),
            None => format!("no {} subnet", if ipv6 { "IPv6" } else { "IPv4" }),
        };
        return Err(Error::Invalid(
            ErrorCode::NetworkMismatch,
            format!("network {} has {missing} (available: {})", network.name, configured.join(", ")),
        ));
    };

    let gateway = subnet.gateway.map(|g| cidr(g, subnet.prefix.prefix_len())).transpose()?;
    // Any of a subnet's pools gives access to all of its ranges.
    let pools = || PoolId::all_of(network, subnet);
    let id = pools().find(|id| Some(*id) == requested).or_else(|| pools().next());
    Ok(Pool { id: id.unwrap_or(PoolId::new(subnet.prefix, None)), gateway, source: PoolSource::Network })
}

fn cidr(address: IpAddr, length: u8) -> Result<IpNet, Error> {
    IpNet::new(address, length).map_err(|error| Error::Invalid(ErrorCode::InvalidSubnet, error.to_string()))
}

#[cfg(test)]
mod tests {
    use crate::registry::addresses::pools::PoolId;

    #[test]
    fn pool_id_round_trips_and_rejects_invalid_input() {
        for text in ["10.1.0.0/24", "10.1.0.0/24,10.1.0.128/25", "fd00:1::/64#2", "fd00:1::/64,fd00:1::80/121"] {
            assert_eq!(text.parse::<PoolId>().unwrap().to_string(), text);
        }
        for text in ["", "10.1.0.1/24", "10.1.0.0", "10.1.0.0/24,", "10.1.0.0/24,x"] {
            assert!(text.parse::<PoolId>().is_err(), "{text:?}");
        }
    }
}
