//! Claims and releases addresses.

use std::net::IpAddr;

use ipnet::IpNet;
use model::AddressRange;

use super::{AddressSpace, Claim, NetworkKey, PoolKey, containing, containing_mut};
use crate::pool::{LOW_PRIORITY_OFFSET, Pool};
use crate::{Error, Family, Holder, PoolSpec, Result};

impl<N: NetworkKey> AddressSpace<N> {
    /// Claims a dynamic address from the network's first subnet of `family` that has one available.
    ///
    /// Picks the lowest never-used address, or else the least recently released one. An address counts as never used
    /// again after 65,536 later releases in its pool.
    ///
    /// # Errors
    /// Fails if the network is unknown, has no subnet of `family`, or has no free addresses.
    pub fn claim_dynamic(&mut self, network: &N, family: Family) -> Result<Claim> {
        let entry = self.entry(network)?;
        let of_family: Vec<PoolKey> = entry.pools().filter(|(_, subnet)| Family::of_net(subnet) == family).collect();
        if of_family.is_empty() {
            return Err(Error::NoSubnet { network: network.to_string(), family });
        }
        self.claim_from(network, &of_family)
    }

    /// Claims a dynamic address from `subnet`, in the same order as [`claim_dynamic`](Self::claim_dynamic).
    ///
    /// # Errors
    /// Fails if the network or subnet is unknown, or if the range is exhausted.
    pub fn claim_dynamic_in(&mut self, network: &N, subnet: &IpNet) -> Result<Claim> {
        let key = self.entry(network)?.pools().find(|(_, prefix)| prefix == subnet);
        let key = key.ok_or_else(|| Error::UnknownSubnet { network: network.to_string(), subnet: *subnet })?;
        self.claim_from(network, &[key])
    }

    /// Returns the free dynamic addresses that are also in one of `ranges`, subnet by subnet and in allocation order.
    pub fn free_within(&self, network: &N, ranges: &[AddressRange]) -> impl Iterator<Item = IpAddr> {
        let mut free = Vec::new();
        for (space, subnet) in self.entry(network).into_iter().flat_map(|entry| entry.pools()) {
            let Some((_, pool)) = containing(&self.pools, space, subnet.addr()) else { continue };
            let inside: Vec<AddressRange> = ranges.iter().copied().filter(|range| range.is_in(&subnet)).collect();
            free.push(pool.free_within(network, &subnet, &inside, self.order));
        }
        free.into_iter().flatten()
    }

    /// Returns the dynamic ranges of the network's subnets that `is_selected` accepts.
    pub fn dynamic_ranges(&self, network: &N, is_selected: impl Fn(&IpNet) -> bool) -> Vec<AddressRange> {
        let Ok(entry) = self.entry(network) else { return Vec::new() };
        let keys = entry.pools().filter(|(_, subnet)| is_selected(subnet));
        keys.filter_map(|key| self.spec(network, key)).flat_map(PoolSpec::dynamic).collect()
    }

    /// Returns up to `count` free addresses per subnet in allocation order, without claiming them.
    ///
    /// # Errors
    /// Fails if the network is unknown.
    pub fn upcoming(&self, network: &N, count: usize) -> Result<Vec<Claim>> {
        let mut all = Vec::new();
        for (space, subnet) in self.entry(network)?.pools() {
            let Some((_, pool)) = containing(&self.pools, space, subnet.addr()) else { continue };
            let next = pool.upcoming(network, &subnet, count, self.order);
            all.extend(next.into_iter().map(|address| Claim { address, subnet }));
        }
        Ok(all)
    }

    /// Claims a static address, which may be outside the dynamic range.
    ///
    /// # Errors
    /// Fails if the network is unknown, or if the address is in use or outside the network's subnets.
    pub fn claim(&mut self, network: &N, address: IpAddr) -> Result<Claim> {
        self.take(network, address, |pool, _| pool.holder(address))
    }

    /// Claims an address that is already assigned, such as a remote endpoint's, even if an external device uses it.
    ///
    /// # Errors
    /// Otherwise fails like [`claim`](Self::claim).
    pub fn claim_recorded(&mut self, network: &N, address: IpAddr) -> Result<Claim> {
        self.take(network, address, |pool, subnet| pool.holder_for_replay(subnet, address))
    }

    fn take(
        &mut self,
        network: &N,
        address: IpAddr,
        holder: impl Fn(&Pool<N>, &IpNet) -> Option<Holder<N>>,
    ) -> Result<Claim> {
        let (space, subnet) = self.subnet_of(network, address)?;
        let Some((_, pool)) = containing_mut(&mut self.pools, space, address) else {
            return Err(Error::UnknownSubnet { network: network.to_string(), subnet });
        };
        if let Some(by) = holder(pool, &subnet) {
            return Err(Error::InUse { address, by: by.named() });
        }

        pool.claim(network, &subnet, address);
        Ok(Claim { address, subnet })
    }

    /// Restores a claim that was read from the store. This is idempotent.
    ///
    /// The release history must be restored separately with [`Self::mark_released`].
    ///
    /// # Errors
    /// Fails like [`claim_recorded`](Self::claim_recorded), unless this network has already claimed the address.
    pub fn replay(&mut self, network: &N, address: IpAddr) -> Result<Claim> {
        let (space, subnet) = self.subnet_of(network, address)?;
        let holder = containing(&self.pools, space, address).and_then(|(_, pool)| pool.holder(address));
        match holder {
            Some(Holder::Endpoint(by)) if by == *network => Ok(Claim { address, subnet }),
            _ => self.claim_recorded(network, address),
        }
    }

    /// Marks a free address as just released, which delays its reuse.
    pub fn mark_released(&mut self, network: &N, address: IpAddr) {
        if let Ok((space, _)) = self.subnet_of(network, address)
            && let Some((_, pool)) = containing_mut(&mut self.pools, space, address)
        {
            pool.mark_released(address, 0);
        }
    }

    /// Gives a free address the lowest allocation priority. Used for static addresses that may be requested again.
    pub fn deprioritize(&mut self, network: &N, address: IpAddr) {
        if let Ok((space, _)) = self.subnet_of(network, address)
            && let Some((_, pool)) = containing_mut(&mut self.pools, space, address)
        {
            pool.mark_released(address, LOW_PRIORITY_OFFSET);
        }
    }

    /// Releases a claimed address.
    ///
    /// # Errors
    /// Fails if the network is unknown or has not claimed the address.
    pub fn release(&mut self, network: &N, address: IpAddr) -> Result<()> {
        let entry = self.entry(network)?;
        let subnet = entry.pools().find(|(_, subnet)| subnet.contains(&address));
        if let Some((space, subnet)) = subnet
            && let Some((_, pool)) = containing_mut(&mut self.pools, space, address)
        {
            let released = pool.release(network, &subnet, address);
            if released {
                return Ok(());
            }
        }

        let by = match subnet {
            Some((space, _)) => containing(&self.pools, space, address).and_then(|(_, pool)| pool.holder(address)),
            None => self.holder(address),
        };
        Err(Error::NotClaimed { address, network: network.to_string(), by: by.map(Holder::named) })
    }

    /// Claims a dynamic address from the first of the given pools that has one available.
    fn claim_from(&mut self, network: &N, keys: &[PoolKey]) -> Result<Claim> {
        for &(space, subnet) in keys {
            let Some((_, pool)) = containing_mut(&mut self.pools, space, subnet.addr()) else { continue };
            if let Some(address) = pool.next_dynamic(network, &subnet, self.order) {
                pool.claim(network, &subnet, address);
                return Ok(Claim { address, subnet });
            }
        }

        Err(Error::Exhausted {
            network: network.to_string(),
            family: keys.first().map_or(Family::Ipv4, |(_, subnet)| Family::of_net(subnet)),
            subnets: keys.iter().map(|(_, subnet)| *subnet).collect(),
            ranges: keys.iter().filter_map(|key| self.spec(network, *key)).flat_map(PoolSpec::dynamic).collect(),
        })
    }
}
