//! Stores the address pools that Docker has requested for networks that it has not created yet.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use model::view::Finding;
use model::{FindingCode, Network, NetworkSpec, Subject};
use store::Txn;

use crate::context::Context;
use crate::docker::grants::Grants;
use crate::docker::pool::PoolSource;
use crate::docker::{grants, pool_owners};
use crate::registry::Registry;
use crate::registry::addresses::pools::{PendingPool, PoolId};
use crate::registry::runtime_networks::DOCKER_IPAM_LABEL;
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

/// Removes the pools of a new network from IPAM so that it can use them, and adds their ranges to `spec`. Returns the
/// removed pools.
pub(super) fn take_pools<'a>(
    cx: &'a Context,
    grants: &Grants,
    spec: &mut NetworkSpec,
) -> Result<TakenPools<'a>, Error> {
    let mut registry = cx.registry.lock();
    let taken = find_pools(&registry, grants, spec);

    *spec = merge_repeated_subnets(spec);
    for pool in &taken {
        unregister_pool(&mut registry, &pool.id)?;
        if let Some(range) = pool.id.range {
            spec.ip_ranges.push(range.to_string());
        }
    }
    registry.runtimes.binding_pools.extend(taken.iter().map(|pool| pool.id));
    Ok(TakenPools { cx, pools: taken })
}

/// Returns the pools that Docker has requested for the subnets of `spec`, which lists a subnet once for each pool.
fn find_pools(registry: &Registry, grants: &Grants, spec: &NetworkSpec) -> Vec<PendingPool> {
    if spec.labels.contains_key(DOCKER_IPAM_LABEL) {
        return Vec::new();
    }

    let subnets: Vec<IpNet> = spec.subnets.iter().filter_map(|subnet| subnet.parse().ok()).collect();
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    for &subnet in &subnets {
        if !seen.insert(subnet) {
            continue;
        }

        let count = subnets.iter().filter(|other| **other == subnet).count();
        let granted = grants.in_subnet(subnet);
        if granted.is_empty() || granted.len() > count {
            found.extend(guess_pools(registry, spec, subnet, count));
            continue;
        }

        for grant in granted.iter().filter(|grant| grant.source != PoolSource::Network) {
            // The pool may have expired, or have been taken or released for another network that asked for it too.
            let pending = registry.runtimes.pools.get(&grant.id.to_string()).cloned();
            found.push(pending.unwrap_or_else(|| PendingPool::new(grant.id, grant.source == PoolSource::Default)));
        }
    }
    found
}

/// Returns the `count` pending pools in `subnet` that are most likely to be those of `spec`.
///
/// Docker 20.10 asks for an address space only once, so its creations cannot be told apart. If the guess is wrong,
/// [`super::ranges`] corrects it as soon as Docker lists the network.
fn guess_pools(registry: &Registry, spec: &NetworkSpec, subnet: IpNet, count: usize) -> Vec<PendingPool> {
    let reserved: BTreeSet<IpAddr> =
        spec.gateways.iter().chain(spec.aux_addresses.values()).filter_map(|address| address.parse().ok()).collect();

    let mut pools: Vec<_> = registry.runtimes.pools.values().filter(|pool| pool.id.subnet == subnet).cloned().collect();
    pools.sort_by_key(|pool| Reverse((pool.taken.is_subset(&reserved), !pool.taken.is_empty(), pool.since)));
    pools.truncate(count);
    pools.sort_by_key(|pool| pool.since);
    pools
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

fn drop_pool(cx: &Context, id: &PoolId) -> Result<(), Error> {
    access::commit_to(&*cx.local, "delete pool", id, Txn::new().delete(id.key()))?;
    unregister_pool(&mut cx.registry.lock(), id)
}

/// Releases a pending pool. Does nothing if the pool belongs to a network.
pub(crate) fn release_pool(cx: &Context, id: &PoolId) -> Result<(), Error> {
    let is_pending = cx.registry.lock().runtimes.pools.contains_key(&id.to_string());
    if is_pending { drop_pool(cx, id) } else { Ok(()) }
}

/// Loads pending pools at startup, and deletes those that now belong to a network. Networks must be loaded first.
pub(crate) fn load(cx: &Context) -> Result<(), Error> {
    // A network that Docker is still creating can have the same pool as one that exists.
    let awaited = grants::all_pools(cx);
    let all: Vec<PendingPool> = schema::list(cx.local.as_ref(), PENDING_POOLS)?;
    for pool in all {
        if awaited.contains(&pool.id) || pool_owners::network_of_pool(cx, &pool.id).is_none() {
            register_pool(&mut cx.registry.lock(), pool);
        } else {
            delete_pool_records(cx, std::iter::once(pool.id))?;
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
            drop_pool(cx, &pool.id)?;
        }
    }
    if !dry_run {
        grants::sweep(cx);
    }
    Ok(findings)
}

/// Adds a pool and its reserved addresses to IPAM, unless it is pending already. Failures are logged.
fn register_pool(registry: &mut Registry, pool: PendingPool) {
    let Ok(holder) = pool.id.holder() else { return };
    if registry.runtimes.pools.contains_key(&pool.id.to_string()) {
        return;
    }

    // Unlike an addition, an update accepts a reserved address that an endpoint has taken in the meantime.
    let allocator = &mut registry.addresses.allocator;
    let added = allocator.add_network(holder.clone(), &[pool.id.spec()]);
    if let Err(error) = added.and_then(|()| allocator.update_network(&holder, &[pool.spec()])) {
        tracing::warn!(pool = %pool.id, %error, "failed to restore an address pool");
        return;
    }
    registry.runtimes.put_pool(pool);
}

/// Removes a pool and its reserved addresses from IPAM, if it is pending.
pub(super) fn unregister_pool(registry: &mut Registry, id: &PoolId) -> Result<(), Error> {
    if registry.runtimes.pools.remove(&id.to_string()).is_none() {
        return Ok(());
    }
    registry.addresses.allocator.remove_network(&id.holder()?).map_err(Error::ipam(id))
}
