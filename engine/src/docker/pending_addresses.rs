//! Reserves the gateways and auxiliary addresses of the networks that Docker has not created yet.

use std::net::IpAddr;

use ipam::Holder;
use ipnet::IpNet;
use model::{ErrorCode, Name};

use crate::Error;
use crate::context::Context;
use crate::docker::grants::{CreationId, Grants};
use crate::docker::{pending_pools, pool_owners};
use crate::registry::Registry;
use crate::registry::addresses::pools::{PendingPool, PoolId};

/// Reserves `address`, or any free address, in the pending pool `id`.
pub(super) fn reserve(cx: &Context, id: &PoolId, address: Option<IpAddr>, gateway: bool) -> Result<IpAddr, Error> {
    let is_automatic_gateway = gateway && address.is_none();
    let has_placeholder = id.subnet.addr().is_ipv6() && id.subnet.prefix_len() < 127;
    if is_automatic_gateway && has_placeholder && has_link_local_router(cx)? {
        // Docker rejects a gateway outside the pool. Return the subnet address, which is never assigned, as a
        // placeholder so that the network can choose the gateway.
        return Ok(choose_placeholder(cx, id)?.addr());
    }

    let holder = id.holder()?;
    let mut registry = cx.registry.lock();
    let Some(mut pool) = registry.runtimes.pools.get(&id.to_string()).cloned() else {
        let message = format!("pool {id} was released by a concurrent request; hint: try again");
        return Err(Error::Conflict(ErrorCode::Busy, message));
    };

    // If no gateway address was specified, use the LAN's router.
    let router = registry.addresses.excluded.routers().iter().find(|router| id.subnet.contains(*router)).copied();
    let address = if gateway { address.or(router) } else { address };
    let found = match address {
        Some(address) if pool.taken.contains(&address) => return Ok(address),
        Some(address) => check_static(&mut registry, &holder, address),
        None => choose_any(&mut registry, &holder, id, gateway),
    };
    let found = found.map_err(Error::ipam_in(format!("pool {id}")))?;

    pool.taken.insert(found);
    if gateway {
        pool.chosen_gateway = is_automatic_gateway.then_some(found);
    }
    replace(&mut registry, &pool)?;
    drop(registry);

    pending_pools::save_pool(cx, &pool)?;
    Ok(found)
}

/// Releases an address that [`reserve`] returned.
pub(super) fn release(cx: &Context, id: &PoolId, address: IpAddr) -> Result<(), Error> {
    let mut registry = cx.registry.lock();
    let Some(mut pool) = registry.runtimes.pools.get(&id.to_string()).cloned() else { return Ok(()) };
    if !pool.taken.remove(&address) {
        return Ok(());
    }
    replace(&mut registry, &pool)?;
    drop(registry);

    pending_pools::save_pool(cx, &pool)
}

/// Puts a changed pool in the registry, and its reservations in the allocator.
fn replace(registry: &mut Registry, pool: &PendingPool) -> Result<(), Error> {
    registry.addresses.allocator.update_network(&pool.id.holder()?, &[pool.spec()]).map_err(Error::ipam(pool.id))?;
    registry.runtimes.put_pool(pool.clone());
    Ok(())
}

/// Returns the subnet's own address in place of a gateway, and records that the user did not ask for it.
pub(super) fn choose_placeholder(cx: &Context, id: &PoolId) -> Result<IpNet, Error> {
    let mut registry = cx.registry.lock();
    let Some(pool) = registry.runtimes.pools.get_mut(&id.to_string()) else { return Ok(id.subnet) };
    pool.chosen_gateway = Some(id.subnet.addr());
    let pool = pool.clone();
    drop(registry);

    pending_pools::save_pool(cx, &pool)?;
    Ok(id.subnet)
}

/// Returns whether a pool of `creation` has `gateway` only because the user named none. If the creation's pools are
/// unknown, any pending pool counts.
pub(crate) fn has_chosen_gateway(cx: &Context, creation: Option<CreationId>, gateway: IpNet) -> bool {
    let grants = Grants::of(cx, creation);
    let is_known = !grants.in_subnet(gateway.trunc()).is_empty();

    let registry = cx.registry.lock();
    let mut pools = registry.runtimes.pools.values().filter(|pool| !is_known || grants.contains(&pool.id));
    pools.any(|pool| pool.id.subnet == gateway.trunc() && pool.chosen_gateway == Some(gateway.addr()))
}

/// Returns `address` if it can be a gateway or an auxiliary address.
///
/// Such an address belongs to a LAN device, so it is not a conflict if a probe found it or another network reserves it.
fn check_static(registry: &mut Registry, holder: &Name, address: IpAddr) -> ipam::Result<IpAddr> {
    let allocator = &mut registry.addresses.allocator;
    match allocator.claim(holder, address) {
        Ok(_) => allocator.release(holder, address)?,
        Err(ipam::Error::InUse {
            by: Holder::Gateway(_) | Holder::Auxiliary { .. } | Holder::ExternalDevice(_),
            ..
        }) => {}
        Err(error) => return Err(error),
    }
    Ok(address)
}

/// Returns a free address in a pending pool. A `gateway` gets the subnet's first address if possible.
fn choose_any(registry: &mut Registry, holder: &Name, id: &PoolId, gateway: bool) -> ipam::Result<IpAddr> {
    // Dynamic allocation would skip the subnet's first address once a probe has found the router there.
    if gateway
        && id.range.is_none()
        && let Some(first) = model::Subnet::bare(id.subnet).presumed_router()
        && check_static(registry, holder, first).is_ok()
    {
        return Ok(first);
    }

    // Another host's network with this pool has already taken its gateway from the range, and may have used it up.
    let shared = if gateway { pool_owners::gateway_of_pool(registry, id) } else { None };
    if let Some(shared) = shared
        && id.range.is_some_and(|range| range.contains(&shared))
    {
        return check_static(registry, holder, shared);
    }
    match (registry.addresses.allocator.claim_dynamic_in(holder, &id.subnet), shared) {
        (Ok(claim), _) => registry.addresses.allocator.release(holder, claim.address).map(|()| claim.address),
        (Err(_), Some(shared)) => check_static(registry, holder, shared),
        (Err(error), None) => Err(error),
    }
}

/// Returns whether the host has an IPv6 default route through a link-local address.
fn has_link_local_router(cx: &Context) -> Result<bool, Error> {
    let routes = cx.kernel.host_routes(None).map_err(Error::kernel("inspect", "the host's routes"))?;
    let default = routes.iter().filter(|route| route.route.destination.prefix_len() == 0);
    Ok(default.filter_map(|route| route.route.via).any(|via| via.is_ipv6() && plan::is_link_local(&via.into())))
}
