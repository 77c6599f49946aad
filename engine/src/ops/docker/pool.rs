//! Pools that an engine asks for before it makes a network. A pool is known by its subnet and range alone, so asking
//! again changes nothing, and an identifier that an engine kept says all there is to know. While no network has it, it
//! stands in this host's own store (`engine-pool/<id>/`), with the addresses that were asked for: a gateway, auxiliary
//! ones. Then it is that network's.

use crate::context::Context;
use crate::host::addresses::host_prefixes;
use crate::managers::set::Managers;
use crate::ops::docker::address::claim_alone;
use crate::ops::docker::pending_pools::{claim_named, drop_pool, network_of_pool, note_pool};
use crate::ops::endpoint::reservations::release_alone;
use crate::registry::pools::{PendingPool, PoolId, ula_prefix};
use crate::registry::reserved_addresses::Wanted;
use crate::registry::runtime_networks::is_reserved;
use crate::system::{entropy, now};
use crate::{Error, schema};
use ipam::PoolSpec;
use ipnet::IpNet;
use model::{ErrorCode, Name, NameKind, Network, Runtime};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Tries an operation once more if it failed because the store has not answered since the daemon's start, when it
/// does: after a boot it may be the last to come, and engines start their containers but once.
fn with_late_store<T>(cx: &Context, operation: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    match operation() {
        Err(Error::AwayAddress { .. }) if cx.records.await_first_contact() => operation(),
        done => done,
    }
}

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

/// A pool for a network to come, or of one that exists.
pub(crate) fn request_pool(cx: &Context, request: &PoolRequest) -> Result<Pool, Error> {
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
        let network = cx.registry.lock().network(name)?.clone();
        return pool_of(&network, given, request.ipv6);
    }
    let avoid = if given.is_none() { host_prefixes(cx)? } else { Vec::new() };
    let ula = ula_prefix(entropy()?);
    let mut registry = cx.registry.lock();
    let id = match given {
        Some(id) => id,
        None => {
            let next = match request.ipv6 {
                true => registry.addresses.plan().next_default_v6(ula, &avoid),
                // Not of the pools that Docker gives its own networks from: it does not ask who has them.
                false => registry.addresses.plan().next_default_global_v4(&avoid),
            };
            PoolId { subnet: next.map_err(Error::ipam_in("failed to choose a default subnet"))?, range: None }
        }
    };
    if registry.runtimes.pools().contains_key(&id.to_string()) {
        return Ok(Pool { id, gateway: None });
    }
    let holder = id.holder()?;
    let spec = PoolSpec { range: id.range, ..PoolSpec::new(id.subnet) };
    if let Some(network) = registry.networks.values().find(|n| has_pool(n, &id)) {
        return Err(shared_pool(&id, &network.name));
    }
    registry.addresses.plan_mut().add_network(holder.clone(), &[spec]).map_err(Error::ipam_in(format!("pool {id}")))?;
    let pool = PendingPool { id, taken: BTreeSet::new(), since: now() };
    registry.runtimes.put_pool(pool.clone());
    drop(registry);
    if let Err(error) = note_pool(cx, &pool) {
        let mut registry = cx.registry.lock();
        registry.runtimes.remove_pool(&id.to_string());
        let _ = registry.addresses.plan_mut().remove_network(&holder);
        return Err(error);
    }
    Ok(Pool { id, gateway: None })
}

/// Gives a pool back. One that is a network's goes with the network.
pub(crate) fn release_pool(cx: &Context, id: &PoolId) -> Result<(), Error> {
    let loose = cx.registry.lock().runtimes.pools().get(&id.to_string()).cloned();
    loose.map_or(Ok(()), |pool| drop_pool(cx, &pool))
}

/// An address of a pool, with the subnet's prefix length: this one, or any; for a gateway, or for an endpoint.
pub(crate) fn request_address(
    cx: &Context,
    managers: &Managers,
    engine: Runtime,
    id: &PoolId,
    address: Option<IpAddr>,
    gateway: bool,
) -> Result<IpNet, Error> {
    let Some(network) = network_of_pool(cx, &id.subnet, id.range) else {
        return take_pending(cx, id, address, gateway);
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
            with_late_store(cx, || claim_alone(cx, managers, engine, &network.id, wanted))
        }
    }
}

/// Notes what the container is called that an address was asked for: its endpoint comes without a name. What is no
/// name is passed over, and so is one for an address that is not waiting for its endpoint.
pub(crate) fn name_address(cx: &Context, id: &PoolId, address: IpAddr, name: &str) {
    let Some(network) = network_of_pool(cx, &id.subnet, id.range) else { return };
    let key = schema::claim_key(&network, address);
    if let Some(claim) = cx.registry.lock().addresses.reservation_mut(&key) {
        claim.called = Name::new(NameKind::Endpoint, name).ok();
    }
}

/// Gives an address back.
pub(crate) fn release_address(cx: &Context, id: &PoolId, address: IpAddr) -> Result<(), Error> {
    if let Some(network) = network_of_pool(cx, &id.subnet, id.range) {
        return if is_reserved(&network, address) { Ok(()) } else { release_alone(cx, &network, address) };
    }
    let pool = {
        let mut registry = cx.registry.lock();
        let Some(pool) = registry.runtimes.pool_mut(&id.to_string()) else { return Ok(()) };
        if !pool.taken.remove(&address) {
            return Ok(());
        }
        let pool = pool.clone();
        let _ = registry.addresses.plan_mut().release(&id.holder()?, address);
        pool
    };
    note_pool(cx, &pool)
}

/// An address of a pool that no network has.
fn take_pending(cx: &Context, id: &PoolId, address: Option<IpAddr>, gateway: bool) -> Result<IpNet, Error> {
    if !cx.registry.lock().runtimes.pools().contains_key(&id.to_string()) {
        // Swept meanwhile, or the engine remembers it from before this host's state was lost.
        let (subnet, range) = (Some(id.subnet.to_string()), id.range.map(|r| r.to_string()));
        request_pool(cx, &PoolRequest { subnet, range, ..PoolRequest::default() })?;
    }
    if gateway && address.is_none() && id.subnet.addr().is_ipv6() && has_link_local_router(cx)? {
        // An engine takes no gateway outside of its pool. Told of the subnet's own address, which nobody ever has,
        // it leaves the gateway to the network.
        return cidr(id.subnet.addr(), id.subnet.prefix_len());
    }
    let holder = id.holder()?;
    let (pool, claimed) = {
        let mut registry = cx.registry.lock();
        // An engine that asks for any gateway means the LAN's router, which no endpoint is given the address of.
        let router = || registry.addresses.outsiders().routers().iter().find(|router| id.subnet.contains(*router));
        let address = address.or_else(|| router().copied().filter(|_| gateway));
        let again =
            address.filter(|a| registry.runtimes.pools().get(&id.to_string()).is_some_and(|p| p.taken.contains(a)));
        let claimed = match (again, address) {
            (Some(again), _) => return cidr(again, id.subnet.prefix_len()),
            (None, Some(address)) => claim_named(&mut registry, &holder, id, address),
            (None, None) => registry.addresses.plan_mut().claim_dynamic_in(&holder, &id.subnet),
        };
        let claimed = claimed.map_err(Error::ipam_in(format!("pool {id}")))?;
        let Some(pool) = registry.runtimes.pool_mut(&id.to_string()) else {
            return Err(Error::Conflict(
                ErrorCode::Busy,
                format!("pool {id} was released by a concurrent request; hint: try again"),
            ));
        };
        pool.taken.insert(claimed.address);
        (pool.clone(), claimed)
    };
    note_pool(cx, &pool)?;
    Ok(claimed.cidr())
}

/// Whether the host's own way out by IPv6 is a router's link-local address.
fn has_link_local_router(cx: &Context) -> Result<bool, Error> {
    let routes = cx.kernel.host_routes(None).map_err(Error::kernel("inspect", "the host's routes"))?;
    let default = routes.iter().filter(|route| route.route.destination.prefix_len() == 0);
    Ok(default.filter_map(|route| route.route.via).any(|via| via.is_ipv6() && plan::is_link_local(&via.into())))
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
    use crate::registry::pools::PoolId;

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
