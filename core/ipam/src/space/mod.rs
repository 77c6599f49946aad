//! The allocator that manages all address pools of a host or cluster.

mod claims;
mod free_subnets;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::dynamic::Order;
use crate::pool::Pool;
use crate::{Counts, Error, ExternalDevice, Family, Holder, PoolSpec, Result, address};

/// A type that identifies a network, such as an ID or a name.
pub trait NetworkKey: Ord + Clone + fmt::Debug + fmt::Display {}

impl<T: Ord + Clone + fmt::Debug + fmt::Display> NetworkKey for T {}

/// A claimed address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    /// The address.
    pub address: IpAddr,
    /// The subnet that contains the address.
    pub subnet: IpNet,
}

impl Claim {
    /// Returns the address with its subnet's prefix length.
    pub fn cidr(&self) -> IpNet {
        // This cannot fail because the address and the subnet are in the same family.
        IpNet::new(self.address, self.subnet.prefix_len()).unwrap_or_else(|_| IpNet::from(self.address))
    }
}

/// Tracks address pools, the networks that use them, and all claimed addresses.
///
/// Each subnet belongs to an independent, numbered address space ([`PoolSpec::space`]). Overlapping subnets in the same
/// space share a pool, so an address is never allocated twice. Each network allocates from its own range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressSpace<N> {
    /// Keyed by address space and largest subnet. Pools within a space are disjoint, so they sort by address.
    pools: BTreeMap<PoolKey, Pool<N>>,
    /// The subnets of each network, in the order given.
    networks: BTreeMap<N, NetworkEntry>,
    external: ExternalDevices,
    order: Order,
}

type PoolKey = (u32, IpNet);

/// Addresses used by external devices, keyed by address space and address. A space of `None` applies to all spaces.
pub type ExternalDevices = BTreeMap<(Option<u32>, IpAddr), ExternalDevice>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct NetworkEntry {
    subnets: Vec<IpNet>,
    /// The address space number of each entry in `subnets`.
    spaces: Vec<u32>,
}

impl NetworkEntry {
    fn pools(&self) -> impl Iterator<Item = PoolKey> {
        self.spaces.iter().copied().zip(self.subnets.iter().copied())
    }
}

impl<N> Default for AddressSpace<N> {
    fn default() -> Self {
        AddressSpace {
            pools: BTreeMap::new(),
            networks: BTreeMap::new(),
            external: BTreeMap::new(),
            order: Order::default(),
        }
    }
}

impl<N: NetworkKey> AddressSpace<N> {
    /// Creates an empty allocator.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the order in which all networks allocate addresses that were never used.
    pub fn set_order(&mut self, order: Order) {
        self.order = order;
    }

    /// Atomically adds a network and its subnets. `specs` may be empty.
    ///
    /// Networks with overlapping subnets in one address space share claims and reservations, including the network and
    /// broadcast addresses of the smaller subnet. Unlike in Moby, networks can have the same subnet and gateway.
    ///
    /// # Errors
    /// - [`Error::NetworkExists`] if the network was already added.
    /// - [`Error::Overlap`] if two of the network's own subnets overlap.
    /// - [`Error::InUse`] if a gateway or auxiliary address is claimed by an endpoint or reserved by the subnet.
    /// - A validation error, such as [`Error::RangeOutside`], if a spec is inconsistent.
    pub fn add_network(&mut self, network: N, specs: &[PoolSpec]) -> Result<()> {
        if self.networks.contains_key(&network) {
            return Err(Error::NetworkExists { network: network.to_string() });
        }
        self.add(network, specs)
    }

    /// Adds a subnet to a network, creating the network if needed.
    ///
    /// # Errors
    /// Fails like [`add_network`](Self::add_network), except that the network may already exist.
    pub fn add_pool(&mut self, network: N, spec: PoolSpec) -> Result<()> {
        self.add(network, &[spec])
    }

    /// Changes a network's key, keeping its claims and its allocation order.
    ///
    /// # Errors
    ///
    /// Fails if `from` is unknown, or with [`Error::NetworkExists`] if `to` is taken.
    pub fn rename_network(&mut self, from: &N, to: N) -> Result<()> {
        if self.networks.contains_key(&to) {
            return Err(Error::NetworkExists { network: to.to_string() });
        }
        let entry = self.entry(from)?.clone();

        for pool in self.pools.values_mut() {
            pool.rename(from, &to);
        }
        self.networks.remove(from);
        self.networks.insert(to, entry);
        Ok(())
    }

    /// Removes one subnet from a network.
    ///
    /// # Errors
    /// Fails if the network or subnet is unknown, or if the network has claimed addresses in the subnet.
    pub fn remove_pool(&mut self, network: &N, subnet: &IpNet) -> Result<()> {
        let unknown = || Error::UnknownSubnet { network: network.to_string(), subnet: *subnet };
        let entry = self.networks.get_mut(network).ok_or_else(unknown)?;
        let (index, (space, _)) = entry.pools().enumerate().find(|(_, key)| key.1 == *subnet).ok_or_else(unknown)?;
        let (&key, pool) = containing_mut(&mut self.pools, space, subnet.addr()).ok_or_else(unknown)?;

        let claims = pool.claims(network, subnet);
        if claims > 0 {
            return Err(Error::HasClaims { network: network.to_string(), claims });
        }

        entry.subnets.remove(index);
        entry.spaces.remove(index);
        if pool.leave(network, subnet) {
            self.pools.remove(&key);
        }
        Ok(())
    }

    /// Atomically replaces the ranges, gateways and auxiliary addresses of a network's subnets.
    ///
    /// Existing claims are kept, even outside the new range. An address that is claimed becomes reserved when it is
    /// released.
    ///
    /// # Errors
    /// Fails if the network or a subnet is unknown, or if a spec is inconsistent.
    pub fn update_network(&mut self, network: &N, specs: &[PoolSpec]) -> Result<()> {
        for spec in specs {
            spec.validate()?;
            if !self.entry(network)?.pools().any(|key| key == (spec.space, spec.subnet)) {
                return Err(Error::UnknownSubnet { network: network.to_string(), subnet: spec.subnet });
            }
        }

        for spec in specs {
            if let Some((_, pool)) = containing_mut(&mut self.pools, spec.space, spec.subnet.addr()) {
                pool.reconfigure(network, spec.clone());
            }
        }
        Ok(())
    }

    /// Removes a network and its reservations. Pools that become unused are dropped with their release history.
    ///
    /// # Errors
    /// Fails if the network is unknown or still has claimed addresses.
    pub fn remove_network(&mut self, network: &N) -> Result<()> {
        let entry = self.entry(network)?.clone();
        let mut claims = 0;
        for (space, subnet) in entry.pools() {
            if let Some((_, pool)) = containing(&self.pools, space, subnet.addr()) {
                claims += pool.claims(network, &subnet);
            }
        }
        if claims > 0 {
            return Err(Error::HasClaims { network: network.to_string(), claims });
        }

        self.networks.remove(network);
        for (space, subnet) in entry.pools() {
            let Some((&key, pool)) = containing_mut(&mut self.pools, space, subnet.addr()) else { continue };
            if pool.leave(network, &subnet) {
                self.pools.remove(&key);
            }
        }
        Ok(())
    }

    /// Returns the address usage of a subnet.
    ///
    /// # Errors
    /// Fails if the network or subnet is unknown.
    pub fn counts(&self, network: &N, subnet: &IpNet) -> Result<Counts> {
        let space = self.entry(network)?.pools().find(|(_, prefix)| prefix == subnet).map(|(space, _)| space);
        space
            .and_then(|space| containing(&self.pools, space, subnet.addr())?.1.counts(network, subnet))
            .ok_or_else(|| Error::UnknownSubnet { network: network.to_string(), subnet: *subnet })
    }

    /// Replaces the set of addresses used by external devices, keeping existing claims. Returns whether it changed.
    pub fn set_external_devices(&mut self, external: ExternalDevices) -> bool {
        if self.external == external {
            return false;
        }

        self.external = external;
        for (key, pool) in &mut self.pools {
            pool.set_external_devices(external_in_pool(&self.external, key));
        }
        true
    }

    /// Returns the first holder of `address` in any address space.
    pub fn holder(&self, address: IpAddr) -> Option<Holder<N>> {
        let mut pools = self.pools.iter().filter(|((_, subnet), _)| subnet.contains(&address));
        pools.find_map(|(_, pool)| pool.holder(address))
    }

    /// Returns the holder that prevents `network` from claiming `address`, if any.
    pub fn holder_for(&self, network: &N, address: IpAddr) -> Option<Holder<N>> {
        let (space, _) = self.subnet_of(network, address).ok()?;
        containing(&self.pools, space, address)?.1.holder(address)
    }

    /// Returns whether `address` is free and within the network's dynamic range.
    pub fn is_allocatable(&self, network: &N, address: IpAddr) -> bool {
        let Ok((space, subnet)) = self.subnet_of(network, address) else { return false };
        containing(&self.pools, space, address).is_some_and(|(_, pool)| pool.is_allocatable(network, &subnet, address))
    }

    /// Returns whether [`Counts::in_use`] includes `address`, because it is claimed or reserved in any way.
    pub fn is_in_use(&self, network: &N, address: IpAddr) -> bool {
        let Ok((space, _)) = self.subnet_of(network, address) else { return false };
        containing(&self.pools, space, address).is_some_and(|(_, pool)| pool.is_in_use(address))
    }

    /// Returns the network keys in ascending order.
    pub fn networks(&self) -> impl Iterator<Item = &N> {
        self.networks.keys()
    }

    /// Returns a network's subnets in insertion order.
    ///
    /// # Errors
    /// Fails if the network is unknown.
    pub fn subnets(&self, network: &N) -> Result<&[IpNet]> {
        self.entry(network).map(|entry| entry.subnets.as_slice())
    }

    fn entry(&self, network: &N) -> Result<&NetworkEntry> {
        self.networks.get(network).ok_or_else(|| Error::UnknownNetwork { network: network.to_string() })
    }

    /// Returns a network's pool configurations in insertion order.
    ///
    /// # Errors
    /// Fails if the network is unknown.
    pub fn specs(&self, network: &N) -> Result<Vec<&PoolSpec>> {
        Ok(self.entry(network)?.pools().filter_map(|key| self.spec(network, key)).collect())
    }

    fn spec(&self, network: &N, (space, subnet): PoolKey) -> Option<&PoolSpec> {
        let (_, pool) = containing(&self.pools, space, subnet.addr())?;
        pool.spec(network, &subnet)
    }

    /// Returns a network's claims, grouped by subnet and sorted by address.
    ///
    /// # Errors
    /// Fails if the network is unknown.
    pub fn claims(&self, network: &N) -> Result<Vec<Claim>> {
        let mut claims = Vec::new();
        for (space, subnet) in self.entry(network)?.pools() {
            if let Some((_, pool)) = containing(&self.pools, space, subnet.addr()) {
                claims.extend(pool.claimed(network, &subnet).map(|address| Claim { address, subnet }));
            }
        }
        Ok(claims)
    }

    fn add(&mut self, network: N, specs: &[PoolSpec]) -> Result<()> {
        let existing = self.networks.get(&network).map(|entry| entry.subnets.as_slice()).unwrap_or_default();
        for (i, spec) in specs.iter().enumerate() {
            spec.validate()?;
            let mut earlier = existing.iter().copied().chain(specs.iter().take(i).map(|earlier| earlier.subnet));
            if let Some(other) = earlier.find(|other| address::overlap(other, &spec.subnet)) {
                return Err(Error::Overlap { subnet: spec.subnet, other, network: network.to_string() });
            }
            self.check_reservations(spec)?;
        }

        // Validation is complete. The remaining steps cannot fail, which keeps the operation atomic.
        let entry = self.networks.entry(network.clone()).or_default();
        for spec in specs {
            entry.subnets.push(spec.subnet);
            entry.spaces.push(spec.space);
            pool_for(&mut self.pools, &self.external, (spec.space, spec.subnet)).join(network.clone(), spec.clone());
        }
        Ok(())
    }

    /// Checks that the gateway and auxiliary addresses of `spec` can be reserved.
    fn check_reservations(&self, spec: &PoolSpec) -> Result<()> {
        for address in spec.named() {
            let by_subnet = spec.subnet_holder(address);
            let pool = containing(&self.pools, spec.space, address).map(|(_, pool)| pool);
            let by_endpoint = pool.filter(|pool| !pool.reservable(address)).and_then(|pool| pool.holder(address));
            if let Some(by) = by_subnet.or(by_endpoint.map(Holder::named)) {
                return Err(Error::InUse { address, by });
            }
        }
        Ok(())
    }

    /// Returns the address space and subnet of `network` that contain `address`.
    fn subnet_of(&self, network: &N, address: IpAddr) -> Result<PoolKey> {
        let entry = self.entry(network)?;
        let found = entry.pools().find(|(_, subnet)| subnet.contains(&address));
        found.ok_or_else(|| Error::NotInSubnets { address, subnets: entry.subnets.clone() })
    }
}

/// Returns the pool for a subnet, creating it if needed. Smaller pools inside the subnet are merged into a new pool.
fn pool_for<'a, N: NetworkKey>(
    pools: &'a mut BTreeMap<PoolKey, Pool<N>>,
    external: &ExternalDevices,
    key: PoolKey,
) -> &'a mut Pool<N> {
    let (space, subnet) = key;
    let enclosing =
        containing(pools, space, subnet.addr()).map(|(key, _)| *key).filter(|(_, outer)| outer.contains(&subnet));
    let key = enclosing.unwrap_or(key);

    if enclosing.is_none() {
        let mut pool = Pool::new(Family::of_net(&subnet));
        // Subnets sort by network address, then from largest to smallest.
        let within = (space, subnet)..=(space, IpNet::from(subnet.broadcast()));
        let smaller: Vec<PoolKey> = pools.range(within).map(|(key, _)| *key).collect();
        for key in smaller {
            if let Some(other) = pools.remove(&key) {
                pool.absorb(other);
            }
        }

        pool.set_external_devices(external_in_pool(external, &key));
        pools.insert(key, pool);
    }

    pools.entry(key).or_insert_with(|| Pool::new(Family::of_net(&subnet)))
}

/// Returns the externally used addresses within a pool. Entries for its address space override global entries.
fn external_in_pool(external: &ExternalDevices, (space, subnet): &PoolKey) -> BTreeMap<u128, ExternalDevice> {
    let matching =
        external.iter().filter(|((of, address), _)| of.is_none_or(|of| of == *space) && subnet.contains(address));
    matching.map(|((_, address), device)| (address::number(*address), device.clone())).collect()
}

/// Returns the pool that contains `address`.
///
/// Pools in an address space are disjoint, so the only candidate is the last one that starts at or before `address`.
fn containing<N>(pools: &BTreeMap<PoolKey, Pool<N>>, space: u32, address: IpAddr) -> Option<(&PoolKey, &Pool<N>)> {
    let last = pools.range(..=(space, IpNet::from(address))).next_back();
    last.filter(|((of, subnet), _)| *of == space && subnet.contains(&address))
}

fn containing_mut<N>(
    pools: &mut BTreeMap<PoolKey, Pool<N>>,
    space: u32,
    address: IpAddr,
) -> Option<(&PoolKey, &mut Pool<N>)> {
    let last = pools.range_mut(..=(space, IpNet::from(address))).next_back();
    last.filter(|((of, subnet), _)| *of == space && subnet.contains(&address))
}
