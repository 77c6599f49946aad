//! The egress bridge: its addresses, which endpoints of overlays leave their host by, and how it was seen last.

use crate::Error;
use crate::registry::Registry;
use ipam::{AddressSpace, Family, PoolSpec};
use ipnet::IpNet;
use model::{Name, NameKind, Network};
use plan::egress::EgressRules;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// What the last look at the host's rules has shown.
#[derive(Debug, Default)]
pub(crate) struct FirewallState {
    /// Rules that keep packets from leaving and that only others can change.
    pub(crate) refused: Vec<String>,
    /// How often in a row something was missing and put back.
    pub(crate) tries: u32,
    /// The rules that the kernel was given last; none: the bridge does not stand.
    pub(crate) rules: Option<EgressRules>,
}

pub(super) fn owner() -> Result<Name, Error> {
    Ok(Name::new(NameKind::Network, plan::overlay::GATEWAY_BRIDGE)?)
}

/// Gives an endpoint's address on the bridge back.
fn release(space: &mut AddressSpace<Name>, address: IpNet) {
    if let Ok(owner) = owner()
        && let Err(error) = space.release(&owner, address.addr())
    {
        tracing::debug!(%address, %error, "failed to release egress address");
    }
}

/// Takes an endpoint's recorded address on the bridge.
fn replay(space: &mut AddressSpace<Name>, address: IpNet) {
    if let Ok(owner) = owner()
        && let Err(error) = space.replay(&owner, address.addr())
    {
        tracing::warn!(%address, %error, "failed to restore egress address allocation");
    }
}

/// Addresses on the bridge for an endpoint of this network: IPv4 always, IPv6 if the network has it.
fn claim(space: &mut AddressSpace<Name>, network: &Network) -> Result<Vec<IpNet>, Error> {
    let owner = owner()?;
    let v4 = space.claim_dynamic(&owner, Family::V4).map_err(Error::ipam(&owner))?;
    let mut taken = vec![v4.cidr()];
    let subnets = space.subnets(&owner).map_err(Error::ipam(&owner))?;
    let v6 = subnets.iter().find_map(|subnet| match (subnet, v4.address) {
        (IpNet::V6(prefix), IpAddr::V4(beside)) => Some(plan::overlay::gateway_ipv6(prefix, beside)),
        _ => None,
    });
    if let Some(address) = v6.filter(|_| network.ipv6()) {
        taken.extend(space.claim(&owner, address.into()).map(|claim| claim.cidr()));
    }
    Ok(taken)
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
        let orphans = registry.unknown_links.links().iter().filter(|link| !link.way_out.is_empty());
        let registered = registry.endpoints.values().flat_map(|endpoint| &endpoint.egress);
        let used: BTreeSet<IpNet> = registered.chain(orphans.flat_map(|link| &link.addresses)).copied().collect();
        self.allocated.difference(&used).for_each(|address| release(&mut self.space, *address));
        used.difference(&self.allocated).for_each(|address| replay(&mut self.space, *address));
        self.allocated = used;
        claim(&mut self.space, network).inspect(|addresses| self.allocated.extend(addresses))
    }
}
