//! Address pools, each shared by the networks whose subnets overlap.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use model::AddressRange;

use crate::address::{Family, from_number};
use crate::dynamic::{Bounds, DynamicRange, Intervals, MAX_RELEASE_HISTORY, Order};
use crate::{NetworkKey, PoolSpec, address};

/// The owner of a claimed or reserved address. `N` is the network key type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holder<N> {
    /// The network address of an IPv4 subnet.
    NetworkAddress(IpNet),
    /// The broadcast address of an IPv4 subnet.
    Broadcast(IpNet),
    /// The subnet-router anycast address of an IPv6 subnet (RFC 4291 section 2.6.1).
    SubnetRouterAnycast(IpNet),
    /// The gateway of a network.
    Gateway(N),
    /// An auxiliary address of a network.
    Auxiliary {
        /// The network.
        network: N,
        /// The name of the auxiliary address.
        name: String,
    },
    /// An endpoint of a network.
    Endpoint(N),
    /// A device that Trunkline does not manage, with its description.
    ExternalDevice(String),
}

impl<N: fmt::Display> Holder<N> {
    /// Converts the network key to a string.
    pub fn named(self) -> Holder<String> {
        match self {
            Holder::NetworkAddress(subnet) => Holder::NetworkAddress(subnet),
            Holder::Broadcast(subnet) => Holder::Broadcast(subnet),
            Holder::SubnetRouterAnycast(subnet) => Holder::SubnetRouterAnycast(subnet),
            Holder::Gateway(network) => Holder::Gateway(network.to_string()),
            Holder::Auxiliary { network, name } => Holder::Auxiliary { network: network.to_string(), name },
            Holder::Endpoint(network) => Holder::Endpoint(network.to_string()),
            Holder::ExternalDevice(description) => Holder::ExternalDevice(description),
        }
    }
}

impl<N: fmt::Display> fmt::Display for Holder<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::NetworkAddress(subnet) => write!(f, "network address of {subnet}"),
            Holder::Broadcast(subnet) => write!(f, "broadcast address of {subnet}"),
            Holder::SubnetRouterAnycast(subnet) => {
                write!(f, "subnet-router anycast address of {subnet}")
            }
            Holder::Gateway(network) => write!(f, "gateway of network {network}"),
            Holder::Auxiliary { network, name } => {
                write!(f, "auxiliary address {name:?} of network {network}")
            }
            Holder::Endpoint(network) => write!(f, "container on network {network}"),
            Holder::ExternalDevice(description) => f.write_str(description),
        }
    }
}

/// An unmanaged user of an address, such as the host itself, a DNS server or another device on the LAN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalDevice {
    /// A human-readable description of the device.
    pub description: String,
    /// Whether static claims are rejected too. If false, the address is excluded only from dynamic allocation.
    ///
    /// A static claim may come from the address's intended user, such as a DNS server that runs in a container.
    pub strict: bool,
}

/// Address usage of a subnet, as reported in the network status of Docker Engine API 1.52.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Addresses in use in the whole subnet by all the networks that share it: network and
    /// broadcast address, gateways, auxiliary addresses and endpoints (moby's `IPsInUse`).
    pub in_use: u128,
    /// Free addresses in this network's dynamic range (Moby's `DynamicIPsAvailable`). Saturates at `u128::MAX`.
    pub dynamic_available: u128,
}

/// Added to a release sequence number so that the address sorts after all normally released addresses.
pub(crate) const LOW_PRIORITY_OFFSET: u64 = 1 << 62;

/// Why an address is in use.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Use<N> {
    /// Reserved for a reason returned by [`Pool::reservation`].
    Reserved,
    /// Claimed by an endpoint of the given network.
    Endpoint(N),
}

/// One network's subnet within a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Member {
    spec: PoolSpec,
    range: DynamicRange,
    /// The number of addresses in the subnet that the network's endpoints have claimed.
    claims: u64,
}

/// The shared allocation state of a group of overlapping subnets on one LAN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pool<N> {
    family: Family,
    in_use: BTreeMap<u128, Use<N>>,
    /// Addresses that are in use or in the release history.
    used: Intervals,
    /// Maps each recently released address to its release sequence number.
    freed: BTreeMap<u128, u64>,
    /// Maps release sequence numbers to addresses (the inverse of `freed`).
    release_order: BTreeMap<u64, u128>,
    /// The total number of releases, used to assign sequence numbers.
    frees: u64,
    /// Keyed by network and subnet, because one network can have several subnets in the same pool.
    members: BTreeMap<(N, IpNet), Member>,
    external: BTreeMap<u128, ExternalDevice>,
}

impl<N: NetworkKey> Pool<N> {
    /// Transfers the subnets and claims of the network `from` to `to`.
    pub(crate) fn rename(&mut self, from: &N, to: &N) {
        for ((network, subnet), member) in std::mem::take(&mut self.members) {
            let network = if network == *from { to.clone() } else { network };
            self.members.insert((network, subnet), member);
        }

        for used in self.in_use.values_mut().filter(|used| matches!(used, Use::Endpoint(network) if network == from)) {
            *used = Use::Endpoint(to.clone());
        }
    }

    pub(crate) fn new(family: Family) -> Self {
        Pool {
            family,
            in_use: BTreeMap::new(),
            used: Intervals::default(),
            freed: BTreeMap::new(),
            release_order: BTreeMap::new(),
            frees: 0,
            members: BTreeMap::new(),
            external: BTreeMap::new(),
        }
    }

    /// Merges `other` into this pool. The pools must not overlap.
    pub(crate) fn absorb(&mut self, other: Pool<N>) {
        self.in_use.extend(other.in_use);
        self.used.extend(&other.used);

        for (at, n) in other.release_order {
            self.freed.insert(n, self.frees + at);
            self.release_order.insert(self.frees + at, n);
        }
        self.frees += other.frees;

        self.members.extend(other.members);
        self.external.extend(other.external);

        let ranges: Vec<_> = self.members.values().map(|member| self.dynamic_range(&member.spec)).collect();
        for (member, range) in self.members.values_mut().zip(ranges) {
            member.range = range;
        }
    }

    /// Returns the configuration of a network's subnet.
    pub(crate) fn spec(&self, network: &N, subnet: &IpNet) -> Option<&PoolSpec> {
        self.member(network, subnet).map(|member| &member.spec)
    }

    /// Returns the number of addresses that `network` has claimed in `subnet`.
    pub(crate) fn claims(&self, network: &N, subnet: &IpNet) -> u64 {
        self.member(network, subnet).map_or(0, |member| member.claims)
    }

    fn member(&self, network: &N, subnet: &IpNet) -> Option<&Member> {
        self.members.get(&(network.clone(), *subnet))
    }

    /// Returns the addresses that `network` has claimed in `subnet`, in ascending order.
    pub(crate) fn claimed(&self, network: &N, subnet: &IpNet) -> impl Iterator<Item = IpAddr> {
        let (first, last) = address::bounds(subnet);
        self.in_use
            .range(first..=last)
            .filter(move |(_, used)| matches!(used, Use::Endpoint(by) if by == network))
            .map(|(&n, _)| from_number(self.family, n))
    }

    /// Returns the holder that blocks a static claim on `address`. If several networks reserve it, returns the first.
    pub(crate) fn holder(&self, address: IpAddr) -> Option<Holder<N>> {
        match self.in_use.get(&address::number(address))? {
            Use::Endpoint(network) => Some(Holder::Endpoint(network.clone())),
            Use::Reserved => match self.reservation(address::number(address))? {
                Reservation::Strict(holder) => Some(holder),
                Reservation::StaticOnly => None,
            },
        }
    }

    /// Returns whether `address` can be reserved, which requires that no endpoint has claimed it.
    pub(crate) fn reservable(&self, address: IpAddr) -> bool {
        !matches!(self.in_use.get(&address::number(address)), Some(Use::Endpoint(_)))
    }

    /// Returns the holder that prevents a stored claim on `address` from being restored.
    ///
    /// Ignores external devices and other subnets' network and broadcast addresses, which may postdate the claim.
    pub(crate) fn holder_for_replay(&self, subnet: &IpNet, address: IpAddr) -> Option<Holder<N>> {
        self.holder(address).filter(|holder| match holder {
            Holder::ExternalDevice(_) => false,
            Holder::NetworkAddress(of) | Holder::Broadcast(of) | Holder::SubnetRouterAnycast(of) => of == subnet,
            Holder::Gateway(_) | Holder::Auxiliary { .. } | Holder::Endpoint(_) => true,
        })
    }

    /// Returns the strictest reservation on address `n`, or `None` if it is not reserved.
    fn reservation(&self, n: u128) -> Option<Reservation<N>> {
        let address = from_number(self.family, n);
        let mut static_only = None;
        for ((network, _), member) in &self.members {
            match member.spec.reservation(network, address) {
                Some(Reservation::StaticOnly) => static_only = Some(Reservation::StaticOnly),
                Some(strict) => return Some(strict),
                None => {}
            }
        }

        match self.external.get(&n) {
            Some(device) if device.strict => {
                Some(Reservation::Strict(Holder::ExternalDevice(device.description.clone())))
            }
            Some(_) => Some(Reservation::StaticOnly),
            None => static_only,
        }
    }

    /// Marks address `n` as reserved or free to match the current reservations. Does not affect claimed addresses.
    fn sync_reservation(&mut self, n: u128) {
        let reserved = self.reservation(n).is_some();
        match self.in_use.get(&n) {
            None if reserved => self.occupy(n, Use::Reserved),
            Some(Use::Reserved) if !reserved => self.vacate(n, 0),
            _ => {}
        }
    }

    /// Adds a subnet of a network. The caller has checked the spec and that its reservations are
    /// [`reservable`](Self::reservable).
    pub(crate) fn join(&mut self, network: N, spec: PoolSpec) {
        let reserved = spec.reservations();
        let key = (network, spec.subnet);
        let range = DynamicRange::new(Vec::new(), 0, BTreeMap::new());
        self.members.insert(key.clone(), Member { spec: spec.clone(), range, claims: 0 });

        for address in reserved {
            self.sync_reservation(address::number(address));
        }

        let range = self.dynamic_range(&spec);
        self.members.entry(key).and_modify(|member| member.range = range);
    }

    /// Replaces the range and reservations of a network's subnet. Claimed addresses stay claimed.
    pub(crate) fn reconfigure(&mut self, network: &N, spec: PoolSpec) {
        let key = (network.clone(), spec.subnet);
        let Some(old) = self.members.remove(&key) else { return };
        self.join(network.clone(), spec);
        self.members.entry(key).and_modify(|member| member.claims = old.claims);

        for address in old.spec.reservations() {
            self.sync_reservation(address::number(address));
        }
    }

    /// Computes the current state of the dynamic range of `spec`.
    fn dynamic_range(&self, spec: &PoolSpec) -> DynamicRange {
        let spans = spans(&spec.dynamic());
        let in_use = spans.iter().flat_map(|&(first, last)| self.in_use.range(first..=last)).count() as u128;
        let freed = spans.iter().flat_map(|&(first, last)| self.freed.range(first..=last));
        let freed = freed.map(|(&n, &at)| (at, n)).collect();
        DynamicRange::new(spans, in_use, freed)
    }

    /// Removes a network's subnet and releases its unshared reservations. Returns whether the pool is now empty.
    ///
    /// The subnet must have no claims.
    pub(crate) fn leave(&mut self, network: &N, subnet: &IpNet) -> bool {
        if let Some(member) = self.members.remove(&(network.clone(), *subnet)) {
            for address in member.spec.reservations() {
                self.sync_reservation(address::number(address));
            }
        }
        self.members.is_empty()
    }

    /// Replaces the set of addresses used by external devices.
    pub(crate) fn set_external_devices(&mut self, external: BTreeMap<u128, ExternalDevice>) {
        let before = std::mem::replace(&mut self.external, external);
        let affected: Vec<u128> = before.keys().chain(self.external.keys()).copied().collect();
        for n in affected {
            self.sync_reservation(n);
        }
    }

    /// Assigns `address` to an endpoint of `network`. The caller must check that it is available.
    pub(crate) fn claim(&mut self, network: &N, subnet: &IpNet, address: IpAddr) {
        let n = address::number(address);
        let by = Use::Endpoint(network.clone());
        match self.in_use.get_mut(&n) {
            Some(reserved) => *reserved = by,
            None => self.occupy(n, by),
        }
        self.members.entry((network.clone(), *subnet)).and_modify(|member| member.claims += 1);
    }

    /// Returns the next dynamic address without claiming it, or `None` if the range is exhausted.
    pub(crate) fn next_dynamic(&self, network: &N, subnet: &IpNet, order: Order) -> Option<IpAddr> {
        let member = self.member(network, subnet)?;
        member.range.free(&self.used, order).next().map(|n| from_number(self.family, n))
    }

    /// Returns the free dynamic addresses that are also in `ranges`, in allocation order.
    pub(crate) fn free_within<'a>(
        &'a self,
        network: &N,
        subnet: &IpNet,
        ranges: &[AddressRange],
        order: Order,
    ) -> impl Iterator<Item = IpAddr> + use<'a, N> {
        let free =
            self.member(network, subnet).map(|member| member.range.free_within(&self.used, spans(ranges), order));
        free.into_iter().flatten().map(|n| from_number(self.family, n))
    }

    /// Returns up to `count` free addresses in allocation order.
    pub(crate) fn upcoming(&self, network: &N, subnet: &IpNet, count: usize, order: Order) -> Vec<IpAddr> {
        let Some(member) = self.member(network, subnet) else { return Vec::new() };
        member.range.free(&self.used, order).take(count).map(|n| from_number(self.family, n)).collect()
    }

    /// Releases `address`. Returns `false` if no endpoint of `network` has claimed it.
    pub(crate) fn release(&mut self, network: &N, subnet: &IpNet, address: IpAddr) -> bool {
        let n = address::number(address);
        if !matches!(self.in_use.get(&n), Some(Use::Endpoint(by)) if by == network) {
            return false;
        }

        self.in_use.insert(n, Use::Reserved);
        self.sync_reservation(n);
        self.members.entry((network.clone(), *subnet)).and_modify(|member| member.claims -= 1);
        true
    }

    /// Returns whether `address` is free and within the network's dynamic range.
    pub(crate) fn is_allocatable(&self, network: &N, subnet: &IpNet, address: IpAddr) -> bool {
        let is_dynamic =
            self.member(network, subnet).is_some_and(|member| member.range.contains(address::number(address)));
        is_dynamic && !self.is_in_use(address)
    }

    pub(crate) fn is_in_use(&self, address: IpAddr) -> bool {
        self.in_use.contains_key(&address::number(address))
    }

    /// Marks a free address as just released, adding `offset` to its release sequence number.
    pub(crate) fn mark_released(&mut self, address: IpAddr, offset: u64) {
        let n = address::number(address);
        if !self.in_use.contains_key(&n) {
            self.occupy(n, Use::Reserved);
            self.vacate(n, offset);
        }
    }

    /// Returns the address usage of `subnet`, or `None` if it does not belong to `network`.
    pub(crate) fn counts(&self, network: &N, subnet: &IpNet) -> Option<Counts> {
        let member = self.member(network, subnet)?;
        let (first, last) = address::bounds(subnet);
        let in_use = self.in_use.range(first..=last).count() as u128;
        Some(Counts { in_use, dynamic_available: member.range.available() })
    }

    fn occupy(&mut self, n: u128, by: Use<N>) {
        self.in_use.insert(n, by);
        self.used.insert(n);

        let freed_at = self.freed.remove(&n);
        if let Some(at) = freed_at {
            self.release_order.remove(&at);
        }
        for member in self.members.values_mut() {
            member.range.occupy(n, freed_at);
        }
    }

    /// Frees address `n`, adding `offset` to its release sequence number to delay reuse.
    fn vacate(&mut self, n: u128, offset: u64) {
        self.in_use.remove(&n);
        self.frees += 1;
        let at = self.frees + offset;
        self.freed.insert(n, at);
        self.release_order.insert(at, n);

        for member in self.members.values_mut() {
            member.range.vacate(n, at);
        }
        if self.release_order.len() > MAX_RELEASE_HISTORY {
            self.evict_oldest_release();
        }
    }

    /// Drops the oldest entry from the release history, so that its address counts as never used.
    fn evict_oldest_release(&mut self) {
        let Some((at, n)) = self.release_order.pop_first() else { return };
        self.freed.remove(&n);
        self.used.remove(n);
        for member in self.members.values_mut() {
            member.range.remove_from_history(at);
        }
    }
}

fn spans(ranges: &[AddressRange]) -> Vec<Bounds> {
    ranges.iter().map(|range| (address::number(range.first()), address::number(range.last()))).collect()
}

/// The strength of an address reservation.
pub(crate) enum Reservation<N> {
    /// The address cannot be claimed.
    Strict(Holder<N>),
    /// The address can be claimed statically but is never allocated dynamically.
    StaticOnly,
}
