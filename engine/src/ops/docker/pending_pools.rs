//! Stores the address pools that Docker has requested for networks that it has not created yet.

use crate::context::Context;
use crate::ops::endpoint::offline_ipam::is_stale;
use crate::registry::Registry;
use crate::registry::pools::{PendingPool, PoolId};
use crate::schema::PENDING_POOLS;
use crate::schema::access::commit_to;
use crate::{Error, schema};
use ipam::{Holder, PoolSpec};
use ipnet::IpNet;
use model::view::Finding;
use model::{FindingCode, Name, Network, NetworkSpec};
use std::collections::BTreeSet;
use std::net::IpAddr;
use store::Txn;

/// The network that has this subnet with this range.
pub(super) fn network_of_pool(cx: &Context, subnet: &IpNet, range: Option<model::AddressRange>) -> Option<Network> {
    let registry = cx.registry.lock();
    let has = |n: &&Network| n.subnets.iter().any(|s| s.prefix == *subnet && s.range == range);
    registry.ready_networks().filter(|n| !n.settings.dhcp).find(has).cloned()
}

/// Makes room for a network: takes the pools of its subnets out of the plan. Ranges are theirs, not the request's.
pub(super) fn take_pools(cx: &Context, spec: &mut NetworkSpec) -> Result<Vec<PendingPool>, Error> {
    let mut registry = cx.registry.lock();
    let mut taken: Vec<PendingPool> = Vec::new();
    for text in &spec.subnets {
        let here = |p: &&PendingPool| p.id.subnet.to_string() == *text;
        // Of several with ranges of their own, the one whose addresses are those that come with the network.
        let named: BTreeSet<IpAddr> =
            spec.gateways.iter().chain(spec.aux_addresses.values()).filter_map(|a| a.parse().ok()).collect();
        let fits = |p: &&PendingPool| p.taken.iter().all(|a| named.contains(a));
        let latest = |p: &&PendingPool| (fits(p), !p.taken.is_empty(), p.since);
        taken.extend(registry.runtimes.pools().values().filter(here).max_by_key(latest).cloned());
    }
    for pool in &taken {
        registry.runtimes.remove_pool(&pool.id.to_string());
        let holder = pool.id.holder()?;
        for address in &pool.taken {
            let _ = registry.addresses.plan_mut().release(&holder, *address);
        }
        registry.addresses.plan_mut().remove_network(&holder).map_err(Error::ipam(pool.id))?;
        spec.ip_ranges.extend(pool.id.range.map(|r| r.to_string()));
    }
    Ok(taken)
}

/// After the network could not be made.
pub(super) fn restore_pools(cx: &Context, pools: Vec<PendingPool>) {
    let mut registry = cx.registry.lock();
    for pool in pools {
        add(&mut registry, pool);
    }
}

/// After the network was made.
pub(super) fn forget_pools(cx: &Context, pools: impl Iterator<Item = PoolId>) -> Result<(), Error> {
    let mut pools = pools.peekable();
    if pools.peek().is_none() {
        return Ok(());
    }
    let txn = pools.fold(Txn::new(), |txn, id| txn.delete(id.key()));
    commit_to(&*cx.local, "delete", "the network's address pools", txn)
}

/// The same, whatever is known of them.
pub(super) fn forget_pools_of(cx: &Context, network: &Network) -> Result<(), Error> {
    forget_pools(cx, network.subnets.iter().map(|s| PoolId { subnet: s.prefix, range: s.range }))
}

pub(super) fn note_pool(cx: &Context, pool: &PendingPool) -> Result<(), Error> {
    let txn = Txn::new().put(pool.id.key(), schema::json(pool));
    commit_to(&*cx.local, "save pool", pool.id, txn)
}

pub(super) fn drop_pool(cx: &Context, pool: &PendingPool) -> Result<(), Error> {
    commit_to(&*cx.local, "delete pool", pool.id, Txn::new().delete(pool.id.key()))?;
    let holder = pool.id.holder()?;
    let mut registry = cx.registry.lock();
    let Some(known) = registry.runtimes.remove_pool(&pool.id.to_string()) else { return Ok(()) };
    for address in known.taken {
        let _ = registry.addresses.plan_mut().release(&holder, address);
    }
    registry.addresses.plan_mut().remove_network(&holder).map_err(Error::ipam(pool.id))
}

/// At the start, after the networks: those that a network has by now are its own.
pub(crate) fn load_pools(cx: &Context) -> Result<(), Error> {
    let all: Vec<PendingPool> = schema::list(cx.local.as_ref(), PENDING_POOLS)?;
    for pool in all {
        match network_of_pool(cx, &pool.id.subnet, pool.id.range) {
            Some(_) => forget_pools(cx, std::iter::once(pool.id))?,
            None => add(&mut cx.registry.lock(), pool),
        }
    }
    Ok(())
}

/// Pools whose engine was killed before it made a network of them.
pub(crate) fn sweep_pools(cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
    let stale: Vec<PendingPool> =
        cx.registry.lock().runtimes.pools().values().filter(|p| is_stale(cx, p.since)).cloned().collect();
    let mut done = Vec::new();
    for pool in stale {
        done.push(Finding::new(FindingCode::UnusedPool, "pool", pool.id, "unused address pool"));
        if !dry_run {
            drop_pool(cx, &pool)?;
        }
    }
    Ok(done)
}

/// Takes an address that is asked for by name before there is a network: a gateway, or an auxiliary one. It is a
/// machine's on the LAN, so that it may have been heard there, and other networks of the LAN may know it, too.
pub(super) fn claim_named(
    registry: &mut Registry,
    holder: &Name,
    id: &PoolId,
    address: IpAddr,
) -> ipam::Result<ipam::Claim> {
    match registry.addresses.plan_mut().claim(holder, address) {
        Err(ipam::Error::InUse {
            by: Holder::Gateway(_) | Holder::Auxiliary { .. } | Holder::ExternalDevice(_),
            ..
        }) => Ok(ipam::Claim { address, subnet: id.subnet }),
        claimed => claimed,
    }
}

/// Takes a pool into the plan, with the addresses that were asked for.
fn add(registry: &mut Registry, pool: PendingPool) {
    let spec = PoolSpec { range: pool.id.range, ..PoolSpec::new(pool.id.subnet) };
    let Ok(holder) = pool.id.holder() else { return };
    if let Err(error) = registry.addresses.plan_mut().add_network(holder.clone(), &[spec]) {
        return tracing::warn!(pool = %pool.id, %error, "failed to restore an address pool");
    }
    for address in &pool.taken {
        if let Err(error) = claim_named(registry, &holder, &pool.id, *address) {
            tracing::warn!(pool = %pool.id, %address, %error, "failed to restore a pool's address reservation");
        }
    }
    registry.runtimes.put_pool(pool);
}
