//! Chooses and stores the subnets of the egress bridge.

use crate::context::Context;
use crate::host::addresses::host_prefixes;
use crate::locks::Lock;
use crate::managers::egress::EgressManager;
use crate::managers::egress::bridge::{egress_prefixes, is_used, lock_egress_bridge, seen_bridge};
use crate::managers::egress::pool::{EgressPool, owner};
use crate::registry::pools;
use crate::schema::access::commit_to;
use crate::system::entropy;
use crate::{Error, schema};
use ipam::{PoolSpec, SplitPool};
use ipnet::IpNet;
use model::ErrorCode;
use serde::{Deserialize, Serialize};
use store::Txn;

/// Where the bridge's prefixes are kept, in the host's own store: they stay the same for good.
const KEY: &str = "gateway/";
/// The prefix length of what the bridge takes of a pool that was configured.
const BLOCK: u8 = 16;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Prefixes {
    v4: Option<IpNet>,
    v6: Option<IpNet>,
}

fn bridge_pool(prefix: IpNet) -> PoolSpec {
    PoolSpec { gateway: plan::overlay::gateway_address(&prefix).map(|a| a.addr()), ..PoolSpec::new(prefix) }
}

/// Checks the record of the egress bridge's prefixes.
pub(crate) fn validate_prefixes(key: &str, value: &[u8]) -> Result<(), Error> {
    if !key.starts_with(KEY) {
        return Ok(());
    }
    let Prefixes { v4, v6 } = schema::read(KEY, value)?;
    let pools: Vec<_> = [v4, v6].into_iter().flatten().map(bridge_pool).collect();
    if pools.is_empty() || matches!(v4, Some(IpNet::V6(_))) || matches!(v6, Some(IpNet::V4(_))) {
        return Err(Error::record(KEY, "a prefix is missing or has the wrong address family"));
    }
    ipam::AddressSpace::default().add_network(owner()?, &pools).map_err(|error| Error::record(KEY, &error.to_string()))
}

/// Where the IPv4 prefix comes from: Docker's default pools from their end, for a Docker that starts later wants them
/// from their beginning.
fn pools(chosen: Option<IpNet>) -> Result<Vec<SplitPool>, Error> {
    if let Some(pool) = chosen {
        let size = pool.prefix_len().max(BLOCK);
        return Ok(vec![SplitPool::new(pool, size).map_err(Error::ipam_in("egress pool"))?]);
    }
    let mut pools = Vec::new();
    for pool in ipam::local_default_pools().into_iter().rev() {
        let base = pool.base();
        let blocks: Vec<IpNet> =
            base.subnets(pool.size()).map_err(|e| Error::Invalid(ErrorCode::InvalidConfig, e.to_string()))?.collect();
        for block in blocks.into_iter().rev() {
            pools.push(SplitPool::new(block, pool.size()).map_err(Error::ipam_in("egress pool"))?);
        }
    }
    // A /16 of 172.16.0.0/12 as Docker's own bridges have, before the /20s of 192.168.0.0/16.
    pools.sort_by_key(SplitPool::size);
    Ok(pools)
}

/// Reads the bridge's prefixes, if it was ever needed here.
pub(super) fn load_egress_prefixes(manager: &EgressManager, cx: &Context) -> Result<(), Error> {
    let entry = cx.local.get(KEY).map_err(Error::store("read", KEY))?;
    if let Some(entry) = entry {
        return adopt_egress_prefixes(manager, cx, &schema::read(KEY, &entry.value)?);
    }
    // A bridge that stands all the same is from before this host's store was lost.
    let addresses: Vec<IpNet> = seen_bridge(cx)?.into_iter().flat_map(|bridge| bridge.addresses).collect();
    let of = |ipv6| addresses.iter().find(|a| a.addr().is_ipv6() == ipv6).map(IpNet::trunc);
    let prefixes = Prefixes { v4: of(false), v6: of(true) };
    if prefixes == Prefixes::default() {
        return Ok(());
    }
    commit_to(&*cx.local, "record", "the egress bridge", Txn::new().put(KEY, schema::json(&prefixes)))?;
    adopt_egress_prefixes(manager, cx, &prefixes)
}

fn adopt_egress_prefixes(manager: &EgressManager, cx: &Context, prefixes: &Prefixes) -> Result<(), Error> {
    // A host without IPv6 gives none away, either.
    let ipv6 = prefixes.v6.filter(|_| cx.kernel.settings().is_ok_and(|settings| settings.ipv6));
    let pools: Vec<_> = [prefixes.v4, ipv6].into_iter().flatten().map(bridge_pool).collect();
    *manager.pool.lock() = EgressPool::new(&pools)?;
    Ok(())
}

/// Whether the bridge's prefixes are to stay: it is in use, or nothing is in their way.
fn has_egress_prefixes(manager: &EgressManager, cx: &Context) -> Result<bool, Error> {
    let own = egress_prefixes(manager);
    if own.is_empty() || is_used(&cx.registry.lock()) {
        return Ok(!own.is_empty());
    }
    let avoid = host_prefixes(cx)?;
    let overlap = |a: &IpNet, b: &IpNet| a.contains(&b.network()) || b.contains(&a.network());
    let chosen = |p: &IpNet| cx.this_host.egress_pool.is_none_or(|pool| pool.contains(p) || p.addr().is_ipv6());
    Ok(own.iter().all(|prefix| chosen(prefix) && !avoid.iter().any(|other| overlap(prefix, other))))
}

/// Chooses the bridge's prefixes, which must be in use neither on this host nor by whom it needs. They stay as long
/// as that is so.
pub(super) fn choose_egress_prefixes(manager: &EgressManager, cx: &Context) -> Result<(), Error> {
    if has_egress_prefixes(manager, cx)? {
        return Ok(());
    }
    let _guard = cx.locks.take([Lock::EgressPrefixes]);
    if has_egress_prefixes(manager, cx)? {
        return Ok(());
    }
    let avoid = host_prefixes(cx)?;
    let prefixes = {
        let registry = cx.registry.lock();
        let ula = pools::ula_prefix(entropy()?);
        Prefixes {
            v4: Some(
                registry
                    .addresses
                    .plan()
                    .next_from(&pools(cx.this_host.egress_pool)?, &avoid)
                    .map_err(Error::ipam_in("egress pool"))?,
            ),
            v6: Some(registry.addresses.plan().next_default_v6(ula, &avoid).map_err(Error::ipam_in("egress pool"))?),
        }
    };
    replace_prefixes(manager, cx, &prefixes)
}

/// Gives the bridge other prefixes, unless an endpoint was attached since they were chosen: it has addresses of the
/// earlier ones.
fn replace_prefixes(manager: &EgressManager, cx: &Context, prefixes: &Prefixes) -> Result<(), Error> {
    let _guard = lock_egress_bridge(cx);
    {
        let registry = cx.registry.lock();
        if is_used(&registry) {
            return Ok(());
        }
        *manager.pool.lock() = EgressPool::default();
    }
    let txn = Txn::new().put(KEY, schema::json(prefixes));
    cx.local.commit(txn).map_err(Error::store("record", "the egress bridge"))?;
    adopt_egress_prefixes(manager, cx, prefixes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::managers::egress::bridge::ensure_egress_bridge;
    use crate::test_host::TestHost;

    /// A repair waited for the lock while the last endpoint was detached.
    #[test]
    fn a_repair_after_the_last_detach_makes_no_bridge() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        assert_eq!((host.made_links().len(), host.kernel.masquerades().len()), (2, 1));
        host.detach(&endpoint);
        for afresh in [false, true] {
            ensure_egress_bridge(&host.engine.managers.egress, &host.engine.cx, afresh).unwrap();
            assert_eq!((host.made_links(), host.kernel.masquerades().len()), (vec![], 0), "{afresh}");
        }
    }

    #[test]
    fn an_endpoint_attached_meanwhile_keeps_the_bridges_prefixes() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        let (stored, prefixes) =
            (host.engine.cx.local.get(KEY).unwrap().unwrap(), egress_prefixes(&host.engine.managers.egress));
        let others = Prefixes { v4: Some("172.20.0.0/16".parse().unwrap()), v6: None };
        replace_prefixes(&host.engine.managers.egress, &host.engine.cx, &others).unwrap();
        assert_eq!(host.engine.cx.local.get(KEY).unwrap().unwrap().value, stored.value);
        assert_eq!(egress_prefixes(&host.engine.managers.egress), prefixes);
        host.detach(&endpoint);
        replace_prefixes(&host.engine.managers.egress, &host.engine.cx, &others).unwrap();
        assert_eq!(egress_prefixes(&host.engine.managers.egress), [others.v4.unwrap()]);
    }
}
