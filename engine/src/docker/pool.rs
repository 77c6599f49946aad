//! Pools that an engine asks for before it makes a network. A pool is known by its subnet and range alone, so asking
//! again changes nothing, and an identifier that an engine kept says all there is to know. While no network has it, it
//! stands in this host's own store (`engine-pool/<id>/`), with the addresses that were asked for: a gateway, auxiliary
//! ones. Then it is that network's.

use crate::state::State;
use crate::state::engine_networks::is_reserved;
use crate::state::pools::{PendingPool, PoolId, ula_prefix};
use crate::state::reserved_addresses::Wanted;
use crate::system::{entropy, now};
use crate::{Engine, Error, records};
use ipam::{Holder, PoolSpec};
use ipnet::IpNet;
use model::view::Finding;
use model::{ErrorCode, FindingCode, Name, NameKind, Network, NetworkSpec, Runtime};
use std::collections::BTreeSet;
use std::net::IpAddr;
use store::Txn;

pub(crate) const PREFIX: &str = "engine-pool/";

/// What an engine asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PoolRequest {
    /// The network that has it already.
    pub network: Option<String>,
    /// The subnet; none: any, or the network's first of the family.
    pub subnet: Option<String>,
    /// The range.
    pub range: Option<String>,
    /// Whether an IPv6 subnet is wanted where none is given.
    pub ipv6: bool,
}

/// A pool as it is given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    /// Its identifier.
    pub id: PoolId,
    /// The gateway that its network has already, if there is one.
    pub gateway: Option<IpNet>,
}

impl PoolId {
    fn key(&self) -> String {
        format!("{PREFIX}{}/", self.to_string().replace('/', "_"))
    }

    /// What holds it in the address plan while it has no network.
    fn holder(&self) -> Result<Name, Error> {
        let text: String = self.to_string().chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
        Ok(Name::new(NameKind::Network, &format!("engine-pool-{text}"))?)
    }
}

impl Engine {
    /// A pool for a network to come, or of one that exists.
    ///
    /// # Errors
    /// The subnet overlaps another network's, or none is free.
    pub fn request_pool(&self, request: &PoolRequest) -> Result<Pool, Error> {
        let given = match &request.subnet {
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
            let network = self.state().network(name)?.clone();
            return pool_of(&network, given, request.ipv6);
        }
        let avoid = if given.is_none() { self.host_prefixes()? } else { Vec::new() };
        let ula = ula_prefix(entropy()?);
        let mut state = self.state();
        let id = match given {
            Some(id) => id,
            None => {
                let next = match request.ipv6 {
                    true => state.addresses.plan.next_default_v6(ula, &avoid),
                    // Not of the pools that Docker gives its own networks from: it does not ask who has them.
                    false => state.addresses.plan.next_default_global_v4(&avoid),
                };
                PoolId { subnet: next.map_err(Error::ipam_in("failed to choose a default subnet"))?, range: None }
            }
        };
        if state.engines.pools.contains_key(&id.to_string()) {
            return Ok(Pool { id, gateway: None });
        }
        let holder = id.holder()?;
        let spec = PoolSpec { range: id.range, ..PoolSpec::new(id.subnet) };
        if let Some(network) = state.networks.values().find(|n| has_pool(n, &id)) {
            return Err(shared_pool(&id, &network.name));
        }
        state.addresses.plan.add_network(holder.clone(), &[spec]).map_err(Error::ipam_in(format!("pool {id}")))?;
        let pool = PendingPool { id, taken: BTreeSet::new(), since: now() };
        state.engines.pools.insert(id.to_string(), pool.clone());
        drop(state);
        if let Err(error) = self.note_pool(&pool) {
            let mut state = self.state();
            state.engines.pools.remove(&id.to_string());
            let _ = state.addresses.plan.remove_network(&holder);
            return Err(error);
        }
        Ok(Pool { id, gateway: None })
    }

    /// Gives a pool back. One that is a network's goes with the network.
    ///
    /// # Errors
    /// This host's own store cannot be written.
    pub fn release_pool(&self, id: &PoolId) -> Result<(), Error> {
        let loose = self.state().engines.pools.get(&id.to_string()).cloned();
        loose.map_or(Ok(()), |pool| self.drop_pool(&pool))
    }

    /// An address of a pool, with the subnet's prefix length: this one, or any; for a gateway, or for an endpoint.
    ///
    /// # Errors
    /// There is no such pool, the address is taken, or none is free.
    pub fn request_address(
        &self,
        engine: Runtime,
        id: &PoolId,
        address: Option<IpAddr>,
        gateway: bool,
    ) -> Result<IpNet, Error> {
        let Some(network) = self.network_of_pool(&id.subnet, id.range) else {
            return self.take_pending(id, address, gateway);
        };
        let length = id.subnet.prefix_len();
        let own = network.subnets.iter().find(|s| s.prefix == id.subnet).and_then(|s| s.gateway);
        if gateway && address.is_none() {
            // A network without a gateway keeps it so. An engine that must have one is told of the subnet's own
            // address, which nobody ever has.
            return cidr(own.unwrap_or(id.subnet.addr()), length);
        }
        match address {
            Some(address) if gateway && is_reserved(&network, address) => cidr(address, length),
            Some(address) if gateway => Err(Error::Invalid(
                ErrorCode::NetworkMismatch,
                format!(
                    "the gateway of network {} is {}, not {address}; hint: omit --gateway",
                    network.name,
                    own.map_or_else(|| "none".into(), |g| g.to_string())
                ),
            )),
            wanted => {
                let wanted = wanted.map_or(Wanted::In(id.subnet), Wanted::Address);
                self.with_late_store(|| self.claim_alone(engine, &network.id, wanted))
            }
        }
    }

    /// Notes what the container is called that an address was asked for: its endpoint comes without a name. What is no
    /// name is passed over, and so is one for an address that is not waiting for its endpoint.
    pub fn name_address(&self, id: &PoolId, address: IpAddr, name: &str) {
        let Some(network) = self.network_of_pool(&id.subnet, id.range) else { return };
        let key = records::claim_key(&network, address);
        if let Some(claim) = self.state().addresses.reserved.get_mut(&key) {
            claim.called = Name::new(NameKind::Endpoint, name).ok();
        }
    }

    /// Gives an address back.
    ///
    /// # Errors
    /// A store cannot be written: the address is still taken.
    pub fn release_address(&self, id: &PoolId, address: IpAddr) -> Result<(), Error> {
        if let Some(network) = self.network_of_pool(&id.subnet, id.range) {
            return if is_reserved(&network, address) { Ok(()) } else { self.release_alone(&network, address) };
        }
        let pool = {
            let mut state = self.state();
            let Some(pool) = state.engines.pools.get_mut(&id.to_string()) else { return Ok(()) };
            if !pool.taken.remove(&address) {
                return Ok(());
            }
            let pool = pool.clone();
            let _ = state.addresses.plan.release(&id.holder()?, address);
            pool
        };
        self.note_pool(&pool)
    }

    /// An address of a pool that no network has.
    fn take_pending(&self, id: &PoolId, address: Option<IpAddr>, gateway: bool) -> Result<IpNet, Error> {
        if !self.state().engines.pools.contains_key(&id.to_string()) {
            // Swept meanwhile, or the engine remembers it from before this host's state was lost.
            let (subnet, range) = (Some(id.subnet.to_string()), id.range.map(|r| r.to_string()));
            self.request_pool(&PoolRequest { subnet, range, ..PoolRequest::default() })?;
        }
        if gateway && address.is_none() && id.subnet.addr().is_ipv6() && self.has_link_local_router()? {
            // An engine takes no gateway outside of its pool. Told of the subnet's own address, which nobody ever has,
            // it leaves the gateway to the network.
            return cidr(id.subnet.addr(), id.subnet.prefix_len());
        }
        let holder = id.holder()?;
        let (pool, claimed) = {
            let mut state = self.state();
            // An engine that asks for any gateway means the LAN's router, which no endpoint is given the address of.
            let router = || state.addresses.outsiders.routers.iter().find(|router| id.subnet.contains(*router));
            let address = address.or_else(|| router().copied().filter(|_| gateway));
            let again =
                address.filter(|a| state.engines.pools.get(&id.to_string()).is_some_and(|p| p.taken.contains(a)));
            let claimed = match (again, address) {
                (Some(again), _) => return cidr(again, id.subnet.prefix_len()),
                (None, Some(address)) => claim_named(&mut state, &holder, id, address),
                (None, None) => state.addresses.plan.claim_dynamic_in(&holder, &id.subnet),
            };
            let claimed = claimed.map_err(Error::ipam_in(format!("pool {id}")))?;
            let Some(pool) = state.engines.pools.get_mut(&id.to_string()) else {
                return Err(Error::Conflict(
                    ErrorCode::Busy,
                    format!("pool {id} was released by a concurrent request; hint: try again"),
                ));
            };
            pool.taken.insert(claimed.address);
            (pool.clone(), claimed)
        };
        self.note_pool(&pool)?;
        Ok(claimed.cidr())
    }

    /// Whether the host's own way out by IPv6 is a router's link-local address.
    fn has_link_local_router(&self) -> Result<bool, Error> {
        let routes = self.kernel.host_routes(None).map_err(Error::kernel("inspect", "the host's routes"))?;
        let default = routes.iter().filter(|route| route.route.destination.prefix_len() == 0);
        Ok(default.filter_map(|route| route.route.via).any(|via| via.is_ipv6() && plan::is_link_local(&via.into())))
    }

    /// Makes room for a network: takes the pools of its subnets out of the plan. Ranges are theirs, not the request's.
    pub(crate) fn take_pools(&self, spec: &mut NetworkSpec) -> Result<Vec<PendingPool>, Error> {
        let mut state = self.state();
        let mut taken: Vec<PendingPool> = Vec::new();
        for text in &spec.subnets {
            let here = |p: &&PendingPool| p.id.subnet.to_string() == *text;
            // Of several with ranges of their own, the one whose addresses are those that come with the network.
            let named: BTreeSet<IpAddr> =
                spec.gateways.iter().chain(spec.aux_addresses.values()).filter_map(|a| a.parse().ok()).collect();
            let fits = |p: &&PendingPool| p.taken.iter().all(|a| named.contains(a));
            let latest = |p: &&PendingPool| (fits(p), !p.taken.is_empty(), p.since);
            taken.extend(state.engines.pools.values().filter(here).max_by_key(latest).cloned());
        }
        for pool in &taken {
            state.engines.pools.remove(&pool.id.to_string());
            let holder = pool.id.holder()?;
            for address in &pool.taken {
                let _ = state.addresses.plan.release(&holder, *address);
            }
            state.addresses.plan.remove_network(&holder).map_err(Error::ipam(pool.id))?;
            spec.ip_ranges.extend(pool.id.range.map(|r| r.to_string()));
        }
        Ok(taken)
    }

    /// After the network could not be made.
    pub(crate) fn restore_pools(&self, pools: Vec<PendingPool>) {
        let mut state = self.state();
        for pool in pools {
            add(&mut state, pool);
        }
    }

    /// After the network was made.
    pub(crate) fn forget_pools(&self, pools: impl Iterator<Item = PoolId>) -> Result<(), Error> {
        let mut pools = pools.peekable();
        if pools.peek().is_none() {
            return Ok(());
        }
        let txn = pools.fold(Txn::new(), |txn, id| txn.delete(id.key()));
        self.commit_local("delete", "the network's address pools", txn)
    }

    /// The same, whatever is known of them.
    pub(crate) fn forget_pools_of(&self, network: &Network) -> Result<(), Error> {
        self.forget_pools(network.subnets.iter().map(|s| PoolId { subnet: s.prefix, range: s.range }))
    }

    fn note_pool(&self, pool: &PendingPool) -> Result<(), Error> {
        let txn = Txn::new().put(pool.id.key(), records::json(pool));
        self.commit_local("save pool", pool.id, txn)
    }

    fn drop_pool(&self, pool: &PendingPool) -> Result<(), Error> {
        self.commit_local("delete pool", pool.id, Txn::new().delete(pool.id.key()))?;
        let holder = pool.id.holder()?;
        let mut state = self.state();
        let Some(known) = state.engines.pools.remove(&pool.id.to_string()) else { return Ok(()) };
        for address in known.taken {
            let _ = state.addresses.plan.release(&holder, address);
        }
        state.addresses.plan.remove_network(&holder).map_err(Error::ipam(pool.id))
    }

    /// At the start, after the networks: those that a network has by now are its own.
    pub(crate) fn load_pools(&self) -> Result<(), Error> {
        let all: Vec<PendingPool> = records::list(self.local.as_ref(), PREFIX)?;
        for pool in all {
            match self.network_of_pool(&pool.id.subnet, pool.id.range) {
                Some(_) => self.forget_pools(std::iter::once(pool.id))?,
                None => add(&mut self.state(), pool),
            }
        }
        Ok(())
    }

    /// Pools whose engine was killed before it made a network of them.
    pub(crate) fn sweep_pools(&self, dry_run: bool) -> Result<Vec<Finding>, Error> {
        let stale: Vec<PendingPool> =
            self.state().engines.pools.values().filter(|p| self.is_stale(p.since)).cloned().collect();
        let mut done = Vec::new();
        for pool in stale {
            done.push(Finding::new(FindingCode::UnusedPool, "pool", pool.id, "unused address pool"));
            if !dry_run {
                self.drop_pool(&pool)?;
            }
        }
        Ok(done)
    }
}

/// Takes an address that is asked for by name before there is a network: a gateway, or an auxiliary one. It is a
/// machine's on the LAN, so that it may have been heard there, and other networks of the LAN may know it, too.
fn claim_named(state: &mut State, holder: &Name, id: &PoolId, address: IpAddr) -> ipam::Result<ipam::Claim> {
    match state.addresses.plan.claim(holder, address) {
        Err(ipam::Error::InUse {
            by: Holder::Gateway(_) | Holder::Auxiliary { .. } | Holder::ExternalDevice(_),
            ..
        }) => Ok(ipam::Claim { address, subnet: id.subnet }),
        claimed => claimed,
    }
}

/// Takes a pool into the plan, with the addresses that were asked for.
fn add(state: &mut State, pool: PendingPool) {
    let spec = PoolSpec { range: pool.id.range, ..PoolSpec::new(pool.id.subnet) };
    let Ok(holder) = pool.id.holder() else { return };
    if let Err(error) = state.addresses.plan.add_network(holder.clone(), &[spec]) {
        return tracing::warn!(pool = %pool.id, %error, "failed to restore an address pool");
    }
    for address in &pool.taken {
        if let Err(error) = claim_named(state, &holder, &pool.id, *address) {
            tracing::warn!(pool = %pool.id, %address, %error, "failed to restore a pool's address reservation");
        }
    }
    state.engines.pools.insert(pool.id.to_string(), pool);
}

/// The pool of a network that exists: the one asked for, or the first of its family.
fn pool_of(network: &Network, given: Option<PoolId>, ipv6: bool) -> Result<Pool, Error> {
    let fits = |s: &&model::Subnet| match given {
        Some(id) => s.prefix == id.subnet && (id.range.is_none() || s.range == id.range),
        None => s.is_ipv6() == ipv6,
    };
    let Some(subnet) = network.subnets.iter().find(fits) else {
        let own: Vec<_> = network.subnets.iter().map(|s| s.prefix.to_string()).collect();
        let asked = given
            .map_or_else(|| format!("no {} subnet", if ipv6 { "IPv6" } else { "IPv4" }), |id| format!("no pool {id}"));
        return Err(Error::Invalid(
            ErrorCode::NetworkMismatch,
            format!("network {} has {asked} (available: {})", network.name, own.join(", ")),
        ));
    };
    let gateway = subnet.gateway.map(|g| cidr(g, subnet.prefix.prefix_len())).transpose()?;
    Ok(Pool { id: PoolId { subnet: subnet.prefix, range: subnet.range }, gateway })
}

fn cidr(address: IpAddr, length: u8) -> Result<IpNet, Error> {
    IpNet::new(address, length).map_err(|error| Error::Invalid(ErrorCode::InvalidSubnet, error.to_string()))
}

/// A pool that a network has, with the way to share it.
fn shared_pool(id: &PoolId, network: &Name) -> Error {
    Error::Conflict(
        ErrorCode::SubnetOverlap,
        format!(
            "subnet {id} is already used by network {network}; hint: to share the subnet, give each network its own \
             --ip-range; to use the existing network, add --ipam-opt network={network} -o network={network}"
        ),
    )
}

/// Whether a network has this very pool: the engine names neither network nor parent when it asks for addresses of it.
/// One whose addresses come from a DHCP server has none.
fn has_pool(network: &Network, id: &PoolId) -> bool {
    !network.settings.dhcp && network.subnets.iter().any(|s| s.prefix == id.subnet && s.range == id.range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_of_pools() {
        for text in ["10.1.0.0/24", "10.1.0.0/24,10.1.0.128/25", "fd00:1::/64", "fd00:1::/64,fd00:1::80/121"] {
            assert_eq!(text.parse::<PoolId>().unwrap().to_string(), text);
        }
        for text in ["", "10.1.0.1/24", "10.1.0.0", "10.1.0.0/24,", "10.1.0.0/24,x"] {
            assert!(text.parse::<PoolId>().is_err(), "{text:?}");
        }
    }
}
