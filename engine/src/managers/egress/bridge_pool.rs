//! Address allocation for the egress bridge.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipam::{AddressSpace, Family, PoolSpec};
use ipnet::IpNet;
use model::{Endpoint, Name, NameKind, Network};

use crate::Error;
use crate::registry::Registry;
use crate::registry::index::Key;
use crate::registry::mirror::EndpointMirror;

/// Returns the network name under which IPAM tracks the egress subnets.
pub(super) fn owner() -> Result<Name, Error> {
    Ok(Name::new(NameKind::Network, plan::overlay::GATEWAY_BRIDGE)?)
}

fn release(space: &mut AddressSpace<Name>, address: IpNet) {
    let Ok(owner) = owner() else { return };
    if let Err(error) = space.release(&owner, address.addr()) {
        tracing::debug!(%address, %error, "failed to release egress address");
    }
}

/// Marks an existing endpoint's egress address as allocated.
fn replay(space: &mut AddressSpace<Name>, address: IpNet) {
    let Ok(owner) = owner() else { return };
    if let Err(error) = space.replay(&owner, address.addr()) {
        tracing::warn!(%address, %error, "failed to restore egress address allocation");
    }
}

/// Allocates an IPv4 egress address, and an IPv6 one if `network` has IPv6.
fn claim(space: &mut AddressSpace<Name>, network: &Network) -> Result<Vec<IpNet>, Error> {
    let owner = owner()?;
    let v4 = space.claim_dynamic(&owner, Family::Ipv4).map_err(Error::ipam(&owner))?;
    let mut addresses = vec![v4.cidr()];

    let subnets = space.subnets(&owner).map_err(Error::ipam(&owner))?;
    let v6 = subnets.iter().find_map(|subnet| match (subnet, v4.address) {
        (IpNet::V6(prefix), IpAddr::V4(ipv4)) => Some(plan::overlay::gateway_ipv6(prefix, ipv4)),
        _ => None,
    });
    if network.ipv6()
        && let Some(address) = v6
    {
        let claimed = space.claim(&owner, address.into());
        if let Ok(claim) = claimed {
            addresses.push(claim.cidr());
        }
    }
    Ok(addresses)
}

/// Allocates addresses on the egress bridge.
#[derive(Default)]
pub(super) struct EgressPool {
    space: AddressSpace<Name>,
    /// The addresses of the registered endpoints.
    registered: EndpointMirror<Vec<IpNet>>,
    /// The addresses of orphaned interfaces.
    orphaned: BTreeSet<IpNet>,
    /// The latest allocation, whose attach may have failed before it registered the endpoint.
    latest: Vec<IpNet>,
}

impl EgressPool {
    pub(super) fn new(subnets: &[PoolSpec]) -> Result<Self, Error> {
        let mut pool = Self::default();
        let owner = owner()?;
        pool.space.add_network(owner.clone(), subnets).map_err(Error::ipam(&owner))?;
        Ok(pool)
    }

    pub(super) fn subnets(&self) -> Vec<IpNet> {
        let Ok(owner) = owner() else { return Vec::new() };
        self.space.subnets(&owner).map(<[IpNet]>::to_vec).unwrap_or_default()
    }

    /// Allocates the egress addresses of a new endpoint on `network`.
    ///
    /// The registry is the source of truth for the addresses in use, so callers never need to release them.
    pub(super) fn allocate(&mut self, registry: &Registry, network: &Network) -> Result<Vec<IpNet>, Error> {
        let changes = self.registered.update(&registry.endpoints, egress_addresses);
        let orphans = registry.orphans.links().iter().filter(|link| !link.egress.is_empty());
        let orphaned: BTreeSet<IpNet> = orphans.flat_map(|link| &link.addresses).copied().collect();

        let added: BTreeSet<IpNet> =
            changes.added.into_values().flatten().chain(orphaned.difference(&self.orphaned).copied()).collect();
        let latest = std::mem::take(&mut self.latest);
        let removed = changes.removed.into_values().flatten().chain(latest);
        for address in removed.chain(self.orphaned.iter().copied()) {
            if !added.contains(&address) && !orphaned.contains(&address) && !is_registered(registry, address) {
                release(&mut self.space, address);
            }
        }
        for address in added {
            replay(&mut self.space, address);
        }
        self.orphaned = orphaned;

        self.latest = claim(&mut self.space, network)?;
        Ok(self.latest.clone())
    }
}

fn egress_addresses(endpoint: &Endpoint) -> Option<Vec<IpNet>> {
    if endpoint.egress.is_empty() { None } else { Some(endpoint.egress.clone()) }
}

fn is_registered(registry: &Registry, address: IpNet) -> bool {
    registry.endpoints.with(Key::EgressAddress(address.addr())).next().is_some()
}
