//! Encodes the entries of the program's maps, as platform/kernel/bpf/maps.h declares them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::MacAddr;

use super::role::{Kind, NO_MAC};
use super::{Isolation, Role};
use crate::Neighbor;

/// A map. An entry refers only to those of earlier maps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Map {
    /// The protocols and ports that a profile allows with a class of peers.
    Rules,
    /// The classes of a profile's address ranges.
    Ranges,
    /// The classes of the endpoints' addresses.
    Peers,
    /// The addresses from which containers may send.
    Sources,
    /// The port that has each MAC address.
    Stations,
    /// The role and the policies of each port.
    Ports,
    /// The port to which the host routes each address.
    Owners,
}

impl Map {
    /// Returns the map's name in the program.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rules => "rules",
            Self::Ranges => "ranges",
            Self::Peers => "peers",
            Self::Sources => "sources",
            Self::Stations => "stations",
            Self::Ports => "ports",
            Self::Owners => "owners",
        }
    }
}

/// Identifies an entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The entry's map.
    pub map: Map,
    /// The key as the kernel stores it.
    pub bytes: Vec<u8>,
}

/// An entry's key and value.
pub type Entry = (Key, Vec<u8>);

/// Changes to the maps. Apply the `puts` first, and each list in order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The entries to add or replace.
    pub puts: Vec<Entry>,
    /// The entries to delete, which may not exist.
    pub deletions: Vec<Key>,
}

/// The desired contents of the maps, and which entries have changed since [`Self::take_changes`].
#[derive(Debug, Default)]
pub struct Entries {
    all: BTreeMap<Key, Vec<u8>>,
    changed: BTreeSet<Key>,
}

impl Entries {
    /// Adds or replaces an entry.
    pub fn put(&mut self, (key, value): Entry) {
        if self.all.get(&key) != Some(&value) {
            self.changed.insert(key.clone());
            self.all.insert(key, value);
        }
    }

    /// Removes an entry, if it exists.
    pub fn remove(&mut self, key: &Key) {
        if self.all.remove(key).is_some() {
            self.changed.insert(key.clone());
        }
    }

    /// Returns the value of an entry.
    pub fn get(&self, key: &Key) -> Option<&Vec<u8>> {
        self.all.get(key)
    }

    /// Makes the next changes include `key` again.
    pub fn retry(&mut self, key: Key) {
        self.changed.insert(key);
    }

    /// Leaves the removed entries out of the next changes, because the maps do not exist yet.
    pub fn forget_deletions(&mut self) {
        self.changed.retain(|key| self.all.contains_key(key));
    }

    /// Returns the changes since the last call, in an order in which no entry refers to a missing one.
    pub fn take_changes(&mut self) -> Changes {
        let mut changes = Changes::default();
        for key in std::mem::take(&mut self.changed) {
            match self.all.get(&key) {
                Some(value) => changes.puts.push((key, value.clone())),
                None => changes.deletions.push(key),
            }
        }
        changes.deletions.reverse();
        changes
    }

    /// Returns the keys of all entries that the kernel may have.
    pub fn into_keys(self) -> Vec<Key> {
        self.all.into_keys().chain(self.changed).collect()
    }
}

pub(super) fn words(values: &[u32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_ne_bytes()).collect()
}

/// Encodes a `struct address`.
pub(super) fn address(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => [&words(&[4])[..], &address.octets(), &[0; 12]].concat(),
        IpAddr::V6(address) => [&words(&[6])[..], &address.octets()].concat(),
    }
}

fn station_bytes(segment: u32, mac: MacAddr) -> Vec<u8> {
    [&words(&[segment])[..], &mac.0, &[0; 2]].concat()
}

/// Returns the key of the port with this number.
pub fn port_key(number: u16) -> Key {
    Key { map: Map::Ports, bytes: words(&[number.into()]) }
}

/// Describes a port. `uplink` is the index of the interface that leads out of its `segment`, or 0.
pub fn port(number: u16, role: Role, segment: u32, uplink: u32, isolation: Option<Isolation>) -> Entry {
    let Isolation { ruleset, ingress, egress } = isolation.unwrap_or_default();
    let numbers = words(&[segment, uplink, ruleset, ingress, egress]);
    (port_key(number), [&[role.kind as u8, role.flags][..], &role.mac.0, &numbers].concat())
}

/// Returns the entry that leads frames to the interface with `index`, unless it has no address in its `segment`.
pub fn station(role: Role, segment: u32, index: u32) -> Option<Entry> {
    let target = match role.kind {
        _ if role.mac == NO_MAC => return None,
        Kind::OverlayPort | Kind::HostPort | Kind::GuardPort => index,
        // The address is that of the bridge.
        Kind::Tunnel => 0,
        Kind::SandboxLink | Kind::GuardUplink | Kind::HostBridge => return None,
    };
    Some((Key { map: Map::Stations, bytes: station_bytes(segment, role.mac) }, words(&[target])))
}

/// Subjects the packets from `routed` to the policies of the port with this number, whichever port they pass.
pub fn owner(segment: u32, routed: IpAddr, number: u16) -> Entry {
    (Key { map: Map::Owners, bytes: [words(&[segment]), address(routed)].concat() }, words(&[number.into()]))
}

/// Lets the port with a MAC address send from an IP address.
pub fn source(segment: u32, pair: Neighbor) -> Entry {
    (Key { map: Map::Sources, bytes: [station_bytes(segment, pair.mac), address(pair.address)].concat() }, vec![1])
}

/// Returns the pair that lets any port of an overlay claim a floating IP.
pub fn floating(address: IpAddr) -> Neighbor {
    Neighbor { address, mac: NO_MAC }
}
