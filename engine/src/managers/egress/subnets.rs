//! Chooses and stores the subnets of the egress bridge.

use ipam::{PoolSpec, SplitPool};
use ipnet::IpNet;
use model::ErrorCode;
use serde::{Deserialize, Serialize};
use store::Txn;

use crate::context::Context;
use crate::context::locks::Lock;
use crate::interfaces::host_ip;
use crate::managers::egress::bridge_pool::EgressPool;
use crate::managers::egress::{EgressManager, bridge, bridge_pool};
use crate::registry::addresses::pools;
use crate::schema::access;
use crate::{Error, schema, system};

/// The key of the egress subnets in the local store.
const KEY: &str = "egress/";
/// The prefix length of the subnet to take from a configured egress pool.
const SUBNET_PREFIX_LEN: u8 = 16;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Prefixes {
    v4: Option<IpNet>,
    v6: Option<IpNet>,
}

fn bridge_pool(prefix: IpNet) -> PoolSpec {
    let gateway = plan::overlay::gateway_address(&prefix).map(|address| address.addr());
    PoolSpec { gateway, ..PoolSpec::new(prefix) }
}

fn new_pool(cx: &Context, prefixes: &Prefixes) -> Result<EgressPool, Error> {
    let mut subnets = Vec::new();
    if let Some(prefix) = prefixes.v4 {
        subnets.push(bridge_pool(prefix));
    }
    // Skip the IPv6 subnet if IPv6 is disabled on the host.
    if let Some(prefix) = prefixes.v6
        && cx.kernel.settings().is_ok_and(|settings| settings.ipv6)
    {
        subnets.push(bridge_pool(prefix));
    }
    EgressPool::new(&subnets)
}

/// Validates the record of the egress subnets. Accepts all other keys.
pub(crate) fn validate_prefixes(key: &str, value: &[u8]) -> Result<(), Error> {
    if !key.starts_with(KEY) {
        return Ok(());
    }

    let Prefixes { v4, v6 } = schema::read(KEY, value)?;
    let pools: Vec<_> = [v4, v6].into_iter().flatten().map(bridge_pool).collect();
    if pools.is_empty() || matches!(v4, Some(IpNet::V6(_))) || matches!(v6, Some(IpNet::V4(_))) {
        return Err(Error::record(KEY, "a prefix is missing or has the wrong address family"));
    }

    let owner = bridge_pool::owner()?;
    ipam::AddressSpace::default().add_network(owner, &pools).map_err(|error| Error::record(KEY, &error.to_string()))
}

/// Returns the candidate pools for the IPv4 egress subnet.
///
/// Without a configured pool, uses Docker's default pools in reverse order, because Docker allocates from the start.
fn pools(chosen: Option<IpNet>) -> Result<Vec<SplitPool>, Error> {
    if let Some(pool) = chosen {
        let size = pool.prefix_len().max(SUBNET_PREFIX_LEN);
        let split = SplitPool::new(pool, size).map_err(Error::ipam_in("egress pool"))?;
        return Ok(vec![split]);
    }

    let mut pools = Vec::new();
    for pool in ipam::local_default_pools().into_iter().rev() {
        let base = pool.base();
        let blocks: Vec<IpNet> = base
            .subnets(pool.size())
            .map_err(|error| Error::Invalid(ErrorCode::InvalidConfig, error.to_string()))?
            .collect();
        for block in blocks.into_iter().rev() {
            let split = SplitPool::new(block, pool.size()).map_err(Error::ipam_in("egress pool"))?;
            pools.push(split);
        }
    }

    // Like Docker, prefer a /16 from 172.16.0.0/12 over a /20 from 192.168.0.0/16.
    pools.sort_by_key(SplitPool::size);
    Ok(pools)
}

impl EgressManager {
    /// Loads the egress subnets at startup, if any were chosen before.
    pub(super) fn load_prefixes(&self, cx: &Context) -> Result<(), Error> {
        let entry = cx.local.get(KEY).map_err(Error::store("read", KEY))?;
        if let Some(entry) = entry {
            let prefixes = schema::read(KEY, &entry.value)?;
            return self.adopt_prefixes(cx, &prefixes);
        }

        // If the bridge exists without a record, the local store was lost. Recover the subnets from the bridge.
        let Some(bridge) = bridge::observe_bridge(cx)? else { return Ok(()) };
        let prefixes = Prefixes {
            v4: bridge.addresses.iter().find(|address| address.addr().is_ipv4()).map(IpNet::trunc),
            v6: bridge.addresses.iter().find(|address| address.addr().is_ipv6()).map(IpNet::trunc),
        };
        if prefixes == Prefixes::default() {
            return Ok(());
        }

        access::commit_to(&*cx.local, "record", "the egress bridge", Txn::new().put(KEY, schema::json(&prefixes)))?;
        self.adopt_prefixes(cx, &prefixes)
    }

    fn adopt_prefixes(&self, cx: &Context, prefixes: &Prefixes) -> Result<(), Error> {
        *self.pool.lock() = new_pool(cx, prefixes)?;
        Ok(())
    }

    /// Returns whether the current egress subnets can be kept, because they are in use or conflict with nothing.
    fn can_keep_prefixes(&self, cx: &Context) -> Result<bool, Error> {
        let current = self.prefixes();
        if current.is_empty() {
            return Ok(false);
        }
        if bridge::is_used(&cx.registry.lock()) {
            return Ok(true);
        }

        let avoid = host_ip::host_prefixes(cx)?;
        for prefix in &current {
            let is_in_pool = prefix.addr().is_ipv6() || cx.config.egress_pool.is_none_or(|pool| pool.contains(prefix));
            let has_overlap =
                avoid.iter().any(|other| prefix.contains(&other.network()) || other.contains(&prefix.network()));
            if !is_in_pool || has_overlap {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Chooses egress subnets that overlap nothing the host uses or needs to reach. Keeps the current ones if possible.
    pub(super) fn choose_prefixes(&self, cx: &Context) -> Result<(), Error> {
        if self.can_keep_prefixes(cx)? {
            return Ok(());
        }

        let _guard = cx.locks.take([Lock::EgressPrefixes]);
        if self.can_keep_prefixes(cx)? {
            return Ok(());
        }

        let avoid = host_ip::host_prefixes(cx)?;
        let prefixes = {
            let registry = cx.registry.lock();
            let ula = pools::ula_prefix(system::entropy()?);
            let allocator = &registry.addresses.allocator;
            let candidates = pools(cx.config.egress_pool)?;
            let v4 = allocator.next_from(&candidates, &avoid).map_err(Error::ipam_in("egress pool"))?;
            let v6 = allocator.next_default_v6(ula, &avoid).map_err(Error::ipam_in("egress pool"))?;
            Prefixes { v4: Some(v4), v6: Some(v6) }
        };
        self.replace_prefixes(cx, &prefixes)
    }

    /// Replaces the egress subnets, unless an endpoint was attached in the meantime and uses the old ones.
    fn replace_prefixes(&self, cx: &Context, prefixes: &Prefixes) -> Result<(), Error> {
        let _guard = bridge::lock_egress_bridge(cx);
        let replacement = new_pool(cx, prefixes)?;

        // Concurrent attaches wait for the pool until its subnets are recorded.
        let registry = cx.registry.lock();
        if bridge::is_used(&registry) {
            return Ok(());
        }
        let mut pool = self.pool.lock();
        drop(registry);

        let txn = Txn::new().put(KEY, schema::json(prefixes));
        cx.local.commit(txn).map_err(Error::store("record", "the egress bridge"))?;
        *pool = replacement;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_host::TestHost;

    /// Simulates a repair that waited for the lock while the last endpoint was detached.
    #[test]
    fn repair_after_last_detach_does_not_recreate_bridge() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        assert_eq!((host.created_links().len(), host.kernel.host_rules("trunkline-egress").is_some()), (2, true));
        host.detach(&endpoint);
        for force in [false, true] {
            host.engine.managers.egress.ensure_bridge(&host.engine.cx, force).unwrap();
            assert_eq!((host.created_links(), host.kernel.host_rules("trunkline-egress")), (vec![], None), "{force}");
        }
    }

    /// An attach that has passed `prepare` may allocate its egress address at any time.
    #[test]
    fn egress_pool_is_never_empty_while_it_is_replaced() {
        let host = TestHost::new();
        let egress = &host.engine.managers.egress;
        let cx = &host.engine.cx;
        let prefixes = Prefixes { v4: Some("172.20.0.0/16".parse().unwrap()), v6: None };
        let replace = || egress.replace_prefixes(cx, &prefixes).unwrap();
        replace();
        std::thread::scope(|scope| {
            let replacing = scope.spawn(|| (0..500).for_each(|_| replace()));
            while !replacing.is_finished() {
                assert!(!egress.prefixes().is_empty());
            }
        });
    }

    #[test]
    fn egress_subnets_are_not_replaced_while_in_use() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        let stored = host.engine.cx.local.get(KEY).unwrap().unwrap();
        let prefixes = host.engine.managers.egress.prefixes();
        let others = Prefixes { v4: Some("172.20.0.0/16".parse().unwrap()), v6: None };
        host.engine.managers.egress.replace_prefixes(&host.engine.cx, &others).unwrap();
        assert_eq!(host.engine.cx.local.get(KEY).unwrap().unwrap().value, stored.value);
        assert_eq!(host.engine.managers.egress.prefixes(), prefixes);
        host.detach(&endpoint);
        host.engine.managers.egress.replace_prefixes(&host.engine.cx, &others).unwrap();
        assert_eq!(host.engine.managers.egress.prefixes(), [others.v4.unwrap()]);
    }
}
