//! Presents the allocator's free addresses to the ledger's ranking.

use std::net::IpAddr;

use ipam::Family;
use ledger::{Pool, PreviousAssignment, Reach};
use model::{AddressRange, Container, Network};

use crate::registry::{Registry, lineage};
use crate::{Error, schema};

struct Ranges<'a> {
    registry: &'a Registry,
    network: &'a Network,
    ranges: &'a [AddressRange],
    forbidden: &'a [IpAddr],
}

impl Pool for Ranges<'_> {
    fn key(&self, address: IpAddr) -> String {
        schema::claim_key(self.network, address)
    }

    fn is_available(&self, address: IpAddr) -> bool {
        self.ranges.iter().any(|range| range.contains(&address))
            && !self.forbidden.contains(&address)
            && self.registry.addresses.allocator.is_allocatable(&self.network.name, address)
    }

    fn available(&self) -> impl Iterator<Item = IpAddr> {
        let Registry { addresses, contention, hosts, .. } = self.registry;
        let spread = contention
            .choose(&addresses.allocator, self.network, hosts.len(), |claim| self.is_available(claim.address));
        let free = addresses.allocator.free_within(&self.network.name, self.ranges);
        spread.into_iter().chain(free.filter(|address| !self.forbidden.contains(address)))
    }
}

/// Returns the dynamic ranges of one IP family.
pub(crate) fn family_ranges(registry: &Registry, network: &Network, family: Family) -> Vec<AddressRange> {
    registry.addresses.allocator.dynamic_ranges(&network.name, |subnet| Family::of_net(subnet) == family)
}

/// Chooses a dynamic address in `ranges`, without taking it.
pub(crate) fn choose(
    registry: &Registry,
    network: &Network,
    ranges: &[AddressRange],
    previous: Option<&PreviousAssignment>,
    reach: Reach,
) -> Result<IpAddr, Error> {
    choose_except(registry, network, ranges, &[], previous, reach)
}

/// Works like [`choose`], but skips the `forbidden` addresses.
pub(crate) fn choose_except(
    registry: &Registry,
    network: &Network,
    ranges: &[AddressRange],
    forbidden: &[IpAddr],
    previous: Option<&PreviousAssignment>,
    reach: Reach,
) -> Result<IpAddr, Error> {
    if let Some(address) = registry.ledger().choose(&Ranges { registry, network, ranges, forbidden }, previous, reach) {
        return Ok(address);
    }

    let family = if ranges.iter().any(|range| range.first().is_ipv6()) { Family::Ipv6 } else { Family::Ipv4 };
    let prefixes = network.subnets.iter().map(|subnet| subnet.prefix);
    let subnets = prefixes.filter(|prefix| ranges.iter().any(|range| prefix.contains(&range.first()))).collect();
    let exhausted =
        ipam::Error::Exhausted { network: network.name.to_string(), family, subnets, ranges: ranges.to_vec() };
    Err(Error::ipam(&network.name)(exhausted))
}

/// Returns whether the container of `old` could get `address` back.
pub(crate) fn may_return(
    registry: &Registry,
    network: &Network,
    old: &PreviousAssignment,
    address: IpAddr,
    reach: Reach,
) -> bool {
    registry.addresses.allocator.is_allocatable(&network.name, address)
        && registry.ledger().may_return(&schema::claim_key(network, address), &old.holder, reach)
}

/// Returns what containers have had on `network`, and on earlier networks of the same name. Each assignment comes with
/// its [`ledger::Tenancy::recency`], which is `None` unless this host keeps the address for it.
pub(crate) fn assignments<'a>(
    registry: &'a Registry,
    network: &Network,
) -> impl Iterator<Item = (&'a PreviousAssignment, Option<u64>)> + use<'a> {
    let ledger = registry.ledger();
    let all = lineage::networks(registry, network).into_iter().flat_map(|network| ledger.tenancies(&network));
    all.map(|(_, tenancy)| (&tenancy.assignment, tenancy.recency()))
}

/// Returns the static addresses of other users' stopped containers, which a rootless `container` must not get.
pub(crate) fn foreign_addresses(registry: &Registry, network: &Network, container: &Container) -> Vec<IpAddr> {
    if !container.rootless {
        return Vec::new();
    }

    assignments(registry, network)
        .filter(|(old, _)| old.fixed && !is_same_user(old, container))
        .flat_map(|(old, _)| old.addresses.iter().copied())
        .collect()
}

pub(super) fn is_same_user(assignment: &PreviousAssignment, container: &Container) -> bool {
    assignment.holder.container.rootless && assignment.holder.container.namespace == container.namespace
}
