//! Address allocation and cached firewall state for the egress bridge.

use crate::Error;
use crate::registry::Registry;
use ipam::{AddressSpace, Family, PoolSpec};
use ipnet::IpNet;
use model::{EndpointId, Name, NameKind, Network};
use plan::egress::EgressRules;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The last known state of the egress firewall rules.
#[derive(Debug, Default)]
pub(crate) struct FirewallState {
    /// Descriptions of the third-party rules that block egress.
    pub(crate) blocking_rules: Vec<String>,
    /// Number of consecutive failed attempts to restore missing rules.
    pub(crate) restore_attempts: u32,
    /// The most recently installed rules, or `None` if the bridge is not set up.
    pub(crate) rules: Option<EgressRules>,
    /// The endpoints that `rules` was computed for.
    pub(crate) endpoints: BTreeSet<EndpointId>,
}

/// Returns the network name under which IPAM tracks the egress subnets.
pub(super) fn owner() -> Result<Name, Error> {
    Ok(Name::new(NameKind::Network, plan::overlay::GATEWAY_BRIDGE)?)
}

fn release(space: &mut AddressSpace<Name>, address: IpNet) {
    if let Ok(owner) = owner()
        && let Err(error) = space.release(&owner, address.addr())
    {
        tracing::debug!(%address, %error, "failed to release egress address");
    }
}

/// Marks an existing endpoint's egress address as allocated.
fn replay(space: &mut AddressSpace<Name>, address: IpNet) {
    if let Ok(owner) = owner()
        && let Err(error) = space.replay(&owner, address.addr())
    {
        tracing::warn!(%address, %error, "failed to restore egress address allocation");
    }
}

/// Allocates an IPv4 egress address, and an IPv6 one if `network` has IPv6.
fn claim(space: &mut AddressSpace<Name>, network: &Network) -> Result<Vec<IpNet>, Error> {
    let owner = owner()?;
    let v4 = space.claim_dynamic(&owner, Family::V4).map_err(Error::ipam(&owner))?;
    let mut addresses = vec![v4.cidr()];
    let subnets = space.subnets(&owner).map_err(Error::ipam(&owner))?;
    let v6 = subnets.iter().find_map(|subnet| match (subnet, v4.address) {
        (IpNet::V6(prefix), IpAddr::V4(ipv4)) => Some(plan::overlay::gateway_ipv6(prefix, ipv4)),
        _ => None,
    });
    if let Some(address) = v6.filter(|_| network.ipv6()) {
        addresses.extend(space.claim(&owner, address.into()).map(|claim| claim.cidr()));
    }
    Ok(addresses)
}

/// Allocates addresses on the egress bridge.
#[derive(Default)]
pub(super) struct EgressPool {
    space: AddressSpace<Name>,
    allocated: BTreeSet<IpNet>,
}

impl EgressPool {
    pub(super) fn new(subnets: &[PoolSpec]) -> Result<Self, Error> {
        let (mut pool, owner) = (Self::default(), owner()?);
        pool.space.add_network(owner.clone(), subnets).map_err(Error::ipam(&owner))?;
        Ok(pool)
    }

    pub(super) fn subnets(&self) -> Vec<IpNet> {
        owner().ok().and_then(|owner| self.space.subnets(&owner).ok().map(<[IpNet]>::to_vec)).unwrap_or_default()
    }

    /// Allocates the egress addresses of a new endpoint on `network`.
    ///
    /// The registry is the source of truth for the addresses in use, so callers never need to release them.
    pub(super) fn allocate(&mut self, registry: &Registry, network: &Network) -> Result<Vec<IpNet>, Error> {
        let orphans = registry.orphans.links().iter().filter(|link| !link.egress.is_empty());
        let registered = registry.endpoints.values().flat_map(|endpoint| &endpoint.egress);
        let used: BTreeSet<IpNet> = registered.chain(orphans.flat_map(|link| &link.addresses)).copied().collect();
        self.allocated.difference(&used).for_each(|address| release(&mut self.space, *address));
        used.difference(&self.allocated).for_each(|address| replay(&mut self.space, *address));
        self.allocated = used;
        claim(&mut self.space, network).inspect(|addresses| self.allocated.extend(addresses))
    }
}
