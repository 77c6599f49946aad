//! Translates the policy compiler's lookup tables into map entries.
//!
//! Each packet of an isolated port passes at most these lookups:
//!
//! ```text
//! peer address                    -> class    peers
//! profile, class, protocol, port  -> accept   rules
//! profile, peer address           -> class    ranges
//! profile, class, protocol, port  -> accept   rules
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use policy::{Block, ProfileId, Services, Update};

use super::maps::{self, Changes, Entries, Entry, Key, Map};
use crate::LinkTag;

/// The lowest class of an address range. The compiler counts its classes from 1.
const FIRST_RANGE_CLASS: u32 = 1 << 31;

/// The length of a `struct peer_key` after its first field: the ID of the rules, and an address with its version.
const PEER_BITS: u32 = 2 * u32::BITS + Ipv6Addr::BITS;

/// The first and the last of consecutive services. A service's number is its protocol, followed by its port.
type ServiceRange = (u128, u128);

/// The entries for one version of the policies on one network.
#[derive(Debug)]
pub struct Rules {
    id: u32,
    entries: Entries,
    /// The keys of each profile's ranges and rules.
    profiles: BTreeMap<ProfileId, BTreeSet<Key>>,
    peers: BTreeMap<IpAddr, Peer>,
}

/// `struct peer` in maps.h.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Peer {
    class: u32,
    endpoint: u32,
    is_dns_server: bool,
}

impl Rules {
    /// Creates rules that allow nothing. `id` must not be 0, or that of other rules in the same maps.
    pub fn new(id: u32) -> Self {
        Self { id, entries: Entries::default(), profiles: BTreeMap::new(), peers: BTreeMap::new() }
    }

    /// Returns the ID by which ports refer to these rules.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// Returns the changes since the last call.
    pub fn take_changes(&mut self) -> Changes {
        self.entries.take_changes()
    }

    /// Returns the keys of all entries that the kernel may have.
    pub fn into_keys(self) -> Vec<Key> {
        self.entries.into_keys()
    }

    /// Applies the compiler's updates, except those about subjects, whose ports only the caller knows.
    pub fn apply<K>(&mut self, updates: Vec<Update<K>>) {
        for update in updates {
            match update {
                Update::Bind { .. } | Update::Unbind { .. } => {}
                Update::AddPeer { address, class } => self.change_peer(address, |peer| peer.class = class.0),
                Update::RemovePeer { address } => self.change_peer(address, |peer| peer.class = 0),
                Update::AddProfile { profile, blocks, .. } => self.add_blocks(profile, &blocks),
                Update::RemoveProfile { profile } => {
                    for key in self.profiles.remove(&profile).unwrap_or_default() {
                        self.entries.remove(&key);
                    }
                }
                Update::AddGrants { profile, grants } => {
                    for grant in grants {
                        self.add(profile, self.rules(profile, grant.class.0, service_range(&grant.services)));
                    }
                }
                Update::RemoveGrants { profile, grants } => {
                    for grant in grants {
                        self.remove(profile, self.rules(profile, grant.class.0, service_range(&grant.services)));
                    }
                }
            }
        }
    }

    /// Records that `address` belongs to the endpoint with `tag`, which does not inherit the flows of another one.
    pub fn assign(&mut self, address: IpAddr, tag: LinkTag) {
        self.change_peer(address, |peer| peer.endpoint = tag.0);
    }

    /// Ends the flows with `address`, unless another endpoint than the one with `tag` has taken it over.
    pub fn unassign(&mut self, address: IpAddr, tag: LinkTag) {
        if self.peers.get(&address).is_some_and(|peer| peer.endpoint == tag.0) {
            self.change_peer(address, |peer| peer.endpoint = 0);
        }
    }

    /// Lets every container send DNS queries to `address`.
    pub fn add_dns_server(&mut self, address: IpAddr) {
        self.change_peer(address, |peer| peer.is_dns_server = true);
    }

    fn change_peer(&mut self, address: IpAddr, change: impl FnOnce(&mut Peer)) {
        let mut peer = self.peers.remove(&address).unwrap_or_default();
        change(&mut peer);

        let bytes = [maps::words(&[PEER_BITS, self.id]), maps::address(address)].concat();
        let key = Key { map: Map::Peers, bytes };
        if peer == Peer::default() {
            self.entries.remove(&key);
        } else {
            self.entries.put((key, maps::words(&[peer.class, peer.endpoint, peer.is_dns_server.into()])));
            self.peers.insert(address, peer);
        }
    }

    fn add(&mut self, profile: ProfileId, entries: Vec<Entry>) {
        for entry in entries {
            self.profiles.entry(profile).or_default().insert(entry.0.clone());
            self.entries.put(entry);
        }
    }

    fn remove(&mut self, profile: ProfileId, entries: Vec<Entry>) {
        for (key, _) in entries {
            self.profiles.entry(profile).or_default().remove(&key);
            self.entries.remove(&key);
        }
    }

    /// Adds a profile's blocks. The addresses for which they allow the same services share a class.
    fn add_blocks(&mut self, profile: ProfileId, blocks: &[Block]) {
        let mut classes: BTreeMap<Vec<ServiceRange>, u32> = BTreeMap::new();
        for is_ipv6 in [false, true] {
            for (first, last, services) in partition(blocks, is_ipv6) {
                let new_class = FIRST_RANGE_CLASS + classes.len() as u32;
                let class = *classes.entry(services).or_insert(new_class);
                self.add(profile, self.ranges(profile, is_ipv6, first, last, class));
            }
        }

        for (services, class) in classes {
            for range in services {
                self.add(profile, self.rules(profile, class, range));
            }
        }
    }

    /// Encodes the `struct range` entries for consecutive addresses.
    fn ranges(&self, profile: ProfileId, is_ipv6: bool, first: u128, last: u128, class: u32) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (start, free_bits) in prefixes(first, last) {
            let (address, length): (IpAddr, u32) = if is_ipv6 {
                (Ipv6Addr::from_bits(start).into(), Ipv6Addr::BITS)
            } else {
                (Ipv4Addr::from_bits(start as u32).into(), Ipv4Addr::BITS)
            };
            // The ID, the profile and the IP version precede the address.
            let bits = 3 * u32::BITS + length - free_bits;
            let bytes = [maps::words(&[bits, self.id, profile.0]), maps::address(address)].concat();
            entries.push((Key { map: Map::Ranges, bytes }, maps::words(&[class])));
        }
        entries
    }

    /// Encodes the `struct rule` entries for consecutive services.
    fn rules(&self, profile: ProfileId, class: u32, (first, last): ServiceRange) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (start, free_bits) in prefixes(first, last) {
            let mut bytes = maps::words(&[4 * u32::BITS - free_bits, self.id, profile.0, class]);
            bytes.extend((start as u32).to_be_bytes());
            entries.push((Key { map: Map::Rules, bytes }, vec![1]));
        }
        entries
    }
}

/// Numbers a set of services. One that has several protocols has all of their ports.
fn service_range(Services { protocols, ports }: &Services) -> ServiceRange {
    let number = |protocol: u8, port: u16| u128::from(protocol) << u16::BITS | u128::from(port);
    (number(*protocols.start(), *ports.start()), number(*protocols.end(), *ports.end()))
}

fn address_number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Splits one family's addresses wherever a block starts or ends. Returns the first and the last address of each part
/// that is in a block, and its services.
fn partition(blocks: &[Block], is_ipv6: bool) -> Vec<(u128, u128, Vec<ServiceRange>)> {
    let mut spans = Vec::new();
    let mut parts: BTreeMap<u128, Vec<ServiceRange>> = BTreeMap::new();
    for block in blocks.iter().filter(|block| block.addresses.start().is_ipv6() == is_ipv6) {
        let span = address_number(*block.addresses.start())..=address_number(*block.addresses.end());
        parts.insert(*span.start(), Vec::new());
        if let Some(after) = span.end().checked_add(1) {
            parts.insert(after, Vec::new());
        }
        spans.push((span, service_range(&block.services)));
    }
    for (span, services) in spans {
        for (_, part) in parts.range_mut(span) {
            part.push(services);
        }
    }

    let mut covered = Vec::new();
    let mut last = u128::MAX;
    for (first, services) in parts.into_iter().rev() {
        if !services.is_empty() {
            covered.push((first, last, services));
        }
        last = first.saturating_sub(1);
    }
    covered
}

/// Covers the numbers from `first` to `last` with prefixes. Returns the first number of each, and how many of its
/// lowest bits are free.
fn prefixes(mut first: u128, last: u128) -> Vec<(u128, u32)> {
    let mut found = Vec::new();
    loop {
        let fitting_bits = (last - first).checked_add(1).map_or(u128::BITS, u128::ilog2);
        let free_bits = first.trailing_zeros().min(fitting_bits);
        found.push((first, free_bits));

        match 1_u128.checked_shl(free_bits).and_then(|size| first.checked_add(size)) {
            Some(next) if next <= last => first = next,
            _ => return found,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_cover_exactly_the_range() {
        for (first, last) in [(0, 0), (80, 80), (255, 256), (256, 511), (1, 65534), (1000, 2000), (65280, 65535)] {
            let covered = prefixes(first, last).into_iter().flat_map(|(start, bits)| start..start + (1 << bits));
            assert!(covered.eq(first..=last), "{first}-{last}");
        }
        assert_eq!(prefixes(0, u128::MAX), [(0, 128)]);
        assert_eq!(prefixes(1, u128::MAX).len(), 128);
        assert_eq!(prefixes(0, u128::MAX - 1).len(), 128);
    }
}
