//! Stores the address pools that Docker has requested for networks that it has not created yet.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipam::Holder;
use ipnet::IpNet;
use model::view::Finding;
use model::{FindingCode, Name, Network, NetworkSpec, Subject};
use store::Txn;

use crate::context::Context;
use crate::docker::pool_owners;
use crate::registry::Registry;
use crate::registry::addresses::pools::{PendingPool, PoolId};
use crate::schema::{PENDING_POOLS, access};
use crate::{Error, schema, system};

/// The pools of a network that is being created. No other network gets them until this value is dropped.
pub(super) struct TakenPools<'a> {
    cx: &'a Context,
    pub(super) pools: Vec<PendingPool>,
}

impl Drop for TakenPools<'_> {
    fn drop(&mut self) {
        let binding = &mut self.cx.registry.lock().runtimes.binding_pools;
        for pool in &self.pools {
            if let Some(position) = binding.iter().position(|id| *id == pool.id) {
                binding.remove(position);
            }
        }
    }
}

/// Removes the pending pools for `spec`'s subnets from IPAM so that the new network can use them, and adds their ranges
/// to `spec`. Returns the removed pools.
pub(super) fn take_pools<'a>(cx: &'a Context, spec: &mut NetworkSpec) -> Result<TakenPools<'a>, Error> {
    let reserved: BTreeSet<IpAddr> =
        spec.gateways.iter().chain(spec.aux_addresses.values()).filter_map(|address| address.parse().ok()).collect();

    let mut registry = cx.registry.lock();
    let mut taken: Vec<PendingPool> = Vec::new();
    for subnet in &spec.subnets {
        let candidates = registry
            .runtimes
            .pools
            .values()
            .filter(|pool| pool.id.subnet.to_string() == *subnet && !taken.contains(pool));
        // If several pools share the subnet, prefer the one that reserved this network's gateway and auxiliary
        // addresses.
        let best = candidates.max_by_key(|pool| (pool.taken.is_subset(&reserved), !pool.taken.is_empty(), pool.since));
        if let Some(pool) = best {
            taken.push(pool.clone());
        }
    }
    taken.sort_by_key(|pool| pool.since);

    *spec = merge_repeated_subnets(spec);
    for pool in &taken {
        registry.runtimes.pools.remove(&pool.id.to_string());
        let holder = pool.id.holder()?;
        for address in &pool.taken {
            let _ = registry.addresses.allocator.release(&holder, *address);
        }
        registry.addresses.allocator.remove_network(&holder).map_err(Error::ipam(pool.id))?;
        if let Some(range) = pool.id.range {
            spec.ip_ranges.push(range.to_string());
        }
    }
    registry.runtimes.binding_pools.extend(taken.iter().map(|pool| pool.id));
    Ok(TakenPools { cx, pools: taken })
}

/// Merges the entries of a subnet that Docker lists once for each of its ranges.
///
/// Each entry can have its own gateway. As with Docker's macvlan driver, the first one is used.
fn merge_repeated_subnets(spec: &NetworkSpec) -> NetworkSpec {
    let mut spec = spec.clone();
    let mut subnets = BTreeSet::new();
    spec.subnets.retain(|subnet| subnets.insert(subnet.clone()));

    let mut served = BTreeSet::new();
    for gateway in std::mem::take(&mut spec.gateways) {
        let subnet = subnet_of(&subnets, &gateway);
        let stands_for_none = subnet.is_some_and(|subnet| subnet.addr().to_string() == gateway);
        let is_first = match subnet {
            Some(subnet) => served.insert(subnet),
            None => true,
        };
        if is_first {
            spec.gateways.push(gateway);
        } else if !spec.gateways.contains(&gateway) && !stands_for_none {
            spec.aux_addresses.insert(format!("gateway-{gateway}"), gateway);
        }
    }
    spec
}

fn subnet_of(subnets: &BTreeSet<String>, gateway: &str) -> Option<IpNet> {
    let gateway: IpAddr = gateway.parse().ok()?;
    subnets.iter().filter_map(|subnet| subnet.parse::<IpNet>().ok()).find(|subnet| subnet.contains(&gateway))
}

/// Returns the pools that [`take_pools`] removed to IPAM after network creation has failed.
pub(super) fn restore_pools(cx: &Context, pools: &[PendingPool]) {
    let mut registry = cx.registry.lock();
    for pool in pools {
        register_pool(&mut registry, pool.clone());
    }
}

/// Deletes the records of pending pools that now belong to a network.
pub(super) fn delete_pool_records(cx: &Context, pools: impl Iterator<Item = PoolId>) -> Result<(), Error> {
    let keys: Vec<String> = pools.map(|id| id.key()).collect();
    for batch in keys.chunks(store::MAX_OPERATIONS) {
        let txn = batch.iter().fold(Txn::new(), Txn::delete);
        access::commit_to(&*cx.local, "delete", "the network's address pools", txn)?;
    }
    Ok(())
}

/// Deletes any pending pool records for the subnets of `network`.
pub(super) fn delete_network_pool_records(cx: &Context, network: &Network) -> Result<(), Error> {
    delete_pool_records(cx, network.subnets.iter().flat_map(|subnet| PoolId::all_of(network, subnet)))
}

pub(super) fn save_pool(cx: &Context, pool: &PendingPool) -> Result<(), Error> {
    let txn = Txn::new().put(pool.id.key(), schema::json(pool));
    access::commit_to(&*cx.local, "save pool", pool.id, txn)
}

pub(super) fn drop_pool(cx: &Context, pool: &PendingPool) -> Result<(), Error> {
    access::commit_to(&*cx.local, "delete pool", pool.id, Txn::new().delete(pool.id.key()))?;

    let holder = pool.id.holder()?;
    let mut registry = cx.registry.lock();
    let Some(known) = registry.runtimes.pools.remove(&pool.id.to_string()) else { return Ok(()) };
    for address in known.taken {
        let _ = registry.addresses.allocator.release(&holder, address);
    }
    registry.addresses.allocator.remove_network(&holder).map_err(Error::ipam(pool.id))
}

/// Loads pending pools at startup, and deletes those that now belong to a network. Networks must be loaded first.
pub(crate) fn load(cx: &Context) -> Result<(), Error> {
    let all: Vec<PendingPool> = schema::list(cx.local.as_ref(), PENDING_POOLS)?;
    for pool in all {
        match pool_owners::network_of_pool(cx, &pool.id) {
            Some(_) => delete_pool_records(cx, std::iter::once(pool.id))?,
            None => register_pool(&mut cx.registry.lock(), pool),
        }
    }
    Ok(())
}

/// Removes pending pools for which the runtime did not create a network within the grace period.
pub(crate) fn sweep(cx: &Context, dry_run: bool) -> Result<Vec<Finding>, Error> {
    let stale: Vec<PendingPool> = cx
        .registry
        .lock()
        .runtimes
        .pools
        .values()
        .filter(|pool| system::uptime().saturating_sub(pool.since) > cx.config.runtime_grace_period)
        .cloned()
        .collect();

    let mut findings = Vec::new();
    for pool in stale {
        findings.push(Finding::new(FindingCode::UnusedResource, Subject::Pool, pool.id, "unused address pool"));
        if !dry_run {
            drop_pool(cx, &pool)?;
        }
    }
    Ok(findings)
}

/// Claims a gateway or auxiliary address in a pending pool.
///
/// Such an address belongs to a LAN device, so it is not a conflict if a probe found it or another network reserves it.
pub(super) fn claim_static(
    registry: &mut Registry,
    holder: &Name,
    id: &PoolId,
    address: IpAddr,
) -> ipam::Result<ipam::Claim> {
    // Docker requests a gateway for each range of a subnet, and they usually have the same one.
    let is_pending = registry.runtimes.pools.values().any(|pool| pool.taken.contains(&address));
    match registry.addresses.allocator.claim(holder, address) {
        Err(ipam::Error::InUse { .. }) if is_pending => Ok(ipam::Claim { address, subnet: id.subnet }),
        Err(ipam::Error::InUse {
            by: Holder::Gateway(_) | Holder::Auxiliary { .. } | Holder::ExternalDevice(_),
            ..
        }) => Ok(ipam::Claim { address, subnet: id.subnet }),
        claimed => claimed,
    }
}

/// Adds a pool and its reserved addresses to IPAM. Failures are logged.
fn register_pool(registry: &mut Registry, pool: PendingPool) {
    let spec = pool.id.spec();
    let Ok(holder) = pool.id.holder() else { return };
    if let Err(error) = registry.addresses.allocator.add_network(holder.clone(), &[spec]) {
        tracing::warn!(pool = %pool.id, %error, "failed to restore an address pool");
        return;
    }

    for address in &pool.taken {
        if let Err(error) = claim_static(registry, &holder, &pool.id, *address) {
            tracing::warn!(pool = %pool.id, %address, %error, "failed to restore a pool's address reservation");
        }
    }
    registry.runtimes.put_pool(pool);
}
