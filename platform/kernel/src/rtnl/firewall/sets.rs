//! The sets of a policy table, and the encoding of their elements.

use crate::rtnl::nft_set::{Entry, Field, Set, SetKind};
use plan::firewall::{AddressRange, DOCKER_BRIDGE, Element, Ports, Subject};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// The index of the sets that are keyed by an interface's group. The indexes 0 and 1 stand for IPv4 and IPv6 addresses.
pub(super) const BY_LINK: usize = 2;

const KEYS: [&[Field]; 3] = [&[Field::Ipv4], &[Field::Ipv6], &[Field::Group]];

/// The containers whose packets are checked. A lookup in a map can fail while its element is being replaced, so the
/// absence of a profile must not exempt a container.
pub(super) const GUARDED: [&str; 3] = ["guarded4", "guarded6", "guarded"];
pub(super) const INGRESS_PROFILES: [&str; 3] = ["ingress_profiles4", "ingress_profiles6", "ingress_profiles"];
pub(super) const EGRESS_PROFILES: [&str; 3] = ["egress_profiles4", "egress_profiles6", "egress_profiles"];
pub(super) const PEERS: [&str; 2] = ["peers4", "peers6"];
pub(super) const RANGES: [&str; 2] = ["ranges4", "ranges6"];
pub(super) const RESOLVERS: [&str; 2] = ["resolvers4", "resolvers6"];
pub(super) const GRANTS: &str = "grants";
pub(super) const PROTOCOLS: &str = "protocols";
pub(super) const PORTS: &str = "ports";
pub(super) const PORT_BLOCKS: &str = "port_blocks";

/// The sets about the ports of Docker's bridge.
pub(super) const HELD_BRIDGES: &str = "held_bridges";
pub(super) const KNOWN_PORTS: &str = "known_ports";
pub(super) const GUARDED_PORTS: &str = "guarded_ports";
pub(super) const PORT_MACS: &str = "port_macs";
pub(super) const PORT_ADDRESSES: [&str; 2] = ["port_addresses4", "port_addresses6"];

/// The elements of each set, by its name.
pub(super) type Entries = BTreeMap<&'static str, BTreeSet<Entry>>;

/// Defines the sets of a table that recognizes containers by the keys with the indexes `subjects`.
pub(super) fn definitions(subjects: &[usize]) -> Vec<Set> {
    let map = |name, fields, kind| Set { kind, ..Set::new(name, fields) };
    let mut sets = Vec::new();
    for &key in subjects {
        sets.push(Set::new(GUARDED[key], KEYS[key]));
        let profiles = [INGRESS_PROFILES[key], EGRESS_PROFILES[key]];
        sets.extend(profiles.map(|name| map(name, KEYS[key], SetKind::Map(Field::Priority))));
    }
    for family in [0, 1] {
        sets.push(map(PEERS[family], KEYS[family], SetKind::Map(Field::Mark)));
        sets.push(map(RANGES[family], KEYS[family], SetKind::RangeMap(Field::Mark)));
        sets.push(Set::new(RESOLVERS[family], KEYS[family]));
    }
    sets.push(map(GRANTS, &[Field::Priority, Field::Mark], SetKind::Map(Field::Mark)));
    sets.push(Set::new(PROTOCOLS, &[Field::Mark, Field::Protocol]));
    sets.extend([PORTS, PORT_BLOCKS].map(|name| Set::new(name, &[Field::Mark, Field::Protocol, Field::Port])));
    sets
}

/// Encodes `elements`, grouped by set.
pub(super) fn entries<'a>(elements: impl IntoIterator<Item = &'a Element>) -> Entries {
    let mut sets = Entries::new();
    for (set, entry) in elements.into_iter().flat_map(encode) {
        sets.entry(set).or_default().insert(entry);
    }
    sets
}

fn encode(element: &Element) -> Vec<(&'static str, Entry)> {
    match *element {
        Element::Guarded(subject) => {
            let (index, key) = subject_key(subject);
            vec![(GUARDED[index], Entry::new(key))]
        }
        Element::Profile { subject, ingress, egress } => {
            let (index, key) = subject_key(subject);
            vec![
                (INGRESS_PROFILES[index], mapping(key.clone(), ingress)),
                (EGRESS_PROFILES[index], mapping(key, egress)),
            ]
        }
        Element::Peer { address, class } => vec![(PEERS[family(address)], mapping(octets(address), class))],
        Element::Ranges(ref ranges) => ranges.iter().flat_map(encode_range).collect(),
        Element::Grant { profile, class, services } => {
            vec![(GRANTS, mapping([profile, class].map(u32::to_ne_bytes).concat(), services))]
        }
        Element::Service { services, protocol, ports } => {
            let (set, port) = match ports {
                Ports::All => (PROTOCOLS, None),
                Ports::Block(block) => (PORT_BLOCKS, Some([block, 0])),
                Ports::One(port) => (PORTS, Some(port.to_be_bytes())),
            };
            let parts = [services.to_ne_bytes(), [protocol, 0, 0, 0]].into_iter();
            vec![(set, Entry::new(parts.chain(port.map(|[high, low]| [high, low, 0, 0])).flatten().collect()))]
        }
        Element::Resolver(address) => vec![(RESOLVERS[family(address)], Entry::new(octets(address)))],
        Element::Hold => vec![(HELD_BRIDGES, Entry::new(interface_name(DOCKER_BRIDGE)))],
        Element::KnownPort(ref port) => vec![(KNOWN_PORTS, Entry::new(interface_name(port)))],
        Element::GuardedPort(ref port) => vec![(GUARDED_PORTS, Entry::new(interface_name(port)))],
        Element::PortMac { ref port, mac } => {
            vec![(PORT_MACS, Entry::new([&interface_name(port)[..], &mac.0[..], &[0, 0][..]].concat()))]
        }
        Element::PortAddress { ref port, address } => {
            vec![(PORT_ADDRESSES[family(address)], Entry::new([interface_name(port), octets(address)].concat()))]
        }
    }
}

/// Encodes a range as its start and, unless it includes the highest address, the address after it.
fn encode_range(range: &AddressRange) -> impl Iterator<Item = (&'static str, Entry)> + use<> {
    let after = match range.last {
        IpAddr::V4(last) => last.to_bits().checked_add(1).map(|after| after.to_be_bytes().to_vec()),
        IpAddr::V6(last) => last.to_bits().checked_add(1).map(|after| after.to_be_bytes().to_vec()),
    };
    let end = after.map(|key| Entry { ends_range: true, ..Entry::new(key) });
    let set = RANGES[family(range.first)];
    [mapping(octets(range.first), range.class)].into_iter().chain(end).map(move |entry| (set, entry))
}

fn mapping(key: Vec<u8>, value: u32) -> Entry {
    Entry { value: Some(value), ..Entry::new(key) }
}

fn subject_key(subject: Subject) -> (usize, Vec<u8>) {
    match subject {
        Subject::Link(tag) => (BY_LINK, tag.0.to_ne_bytes().to_vec()),
        Subject::Address(address) => (family(address), octets(address)),
    }
}

fn interface_name(name: &str) -> Vec<u8> {
    name.bytes().chain(std::iter::repeat(0)).take(libc::IFNAMSIZ).collect()
}

fn family(address: IpAddr) -> usize {
    usize::from(address.is_ipv6())
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}
