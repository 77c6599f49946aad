//! What the port filter finds when it looks up a packet in the entries of a network policy.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use policy::{Block, ClassId, Direction, Grant, ProfileId, Services, Update};
use trunkline_plan::LinkTag;
use trunkline_plan::port_filter::maps::{self, Changes, Entries, Key, Map};
use trunkline_plan::port_filter::{Role, Rules};

use crate::{pair, parse, words};

const RULESET: u32 = 5;
const PROFILE: ProfileId = ProfileId(3);
const TCP: u8 = 6;
const UDP: u8 = 17;

/// The rules, and the prefix trees of platform/kernel/bpf/maps.h after all of their changes.
struct Filter {
    rules: Rules,
    trees: BTreeMap<Key, Vec<u8>>,
}

impl Filter {
    fn new(blocks: Vec<Block>) -> Self {
        let mut filter = Self { rules: Rules::new(RULESET), trees: BTreeMap::new() };
        filter.apply(Update::AddProfile { profile: PROFILE, direction: Direction::Ingress, blocks });
        filter
    }

    fn apply(&mut self, update: Update<()>) {
        self.change(|rules| rules.apply(vec![update]));
    }

    fn change(&mut self, change: impl FnOnce(&mut Rules)) {
        change(&mut self.rules);
        let changes = self.rules.take_changes();
        self.trees.extend(changes.puts);
        for key in changes.deletions {
            self.trees.remove(&key);
        }
    }

    /// Returns the value of the longest prefix that matches the ID of the rules followed by `fields`.
    fn lookup(&self, map: Map, fields: &[&[u8]]) -> Option<Vec<u8>> {
        let wanted = [words(&[self.rules.id()]), fields.concat()].concat();
        let mut matches = BTreeMap::new();
        for (key, value) in self.trees.iter().filter(|(key, _)| key.map == map) {
            let (length, prefix) = key.bytes.split_first_chunk().unwrap();
            let length = u32::from_ne_bytes(*length) as usize;
            if (0..length).all(|index| bit(prefix, index) == bit(&wanted, index)) {
                matches.insert(length, value.clone());
            }
        }
        matches.into_values().next_back()
    }

    /// Returns the class, the endpoint, and whether the peer is a DNS server.
    fn peer(&self, peer: &str) -> Option<Vec<u8>> {
        self.lookup(Map::Peers, &[&address(peer)])
    }

    /// Returns the ports below 100 that the profile allows with `peer`.
    fn open_ports(&self, peer: &str, protocol: u8) -> Vec<u8> {
        let profile = words(&[PROFILE.0]);
        let classes = [self.peer(peer), self.lookup(Map::Ranges, &[&profile, &address(peer)])];
        let mut open = Vec::new();
        for class in classes.iter().flatten() {
            for port in 0..100 {
                if self.lookup(Map::Rules, &[&profile, &class[..4], &[0, protocol, 0, port]]).is_some() {
                    open.push(port);
                }
            }
        }
        open
    }
}

fn bit(bytes: &[u8], index: usize) -> bool {
    bytes[index / 8] & (0x80 >> (index % 8)) != 0
}

fn address(text: &str) -> Vec<u8> {
    match parse(text) {
        IpAddr::V4(address) => [&words(&[4])[..], &address.octets(), &[0; 12]].concat(),
        IpAddr::V6(address) => [&words(&[6])[..], &address.octets()].concat(),
    }
}

fn tcp(ports: RangeInclusive<u16>) -> Services {
    Services { protocols: TCP..=TCP, ports }
}

fn block(first: &str, last: &str, port: u16) -> Block {
    Block { addresses: parse(first)..=parse(last), services: tcp(port..=port) }
}

/// Opens ports 22 and 79 to 82 to fd00::6, but not to fd00::7.
fn with_grants() -> Filter {
    let mut filter = Filter::new(vec![block("192.0.2.0", "192.0.2.255", 25)]);
    filter.apply(Update::AddPeer { address: parse("fd00::6"), class: ClassId(1) });
    filter.apply(Update::AddPeer { address: parse("fd00::7"), class: ClassId(2) });
    let grants = [22..=22, 79..=82].map(|ports| Grant { class: ClassId(1), services: tcp(ports) }).into();
    filter.apply(Update::AddGrants { profile: PROFILE, grants });
    filter
}

#[test]
fn grant_opens_exactly_its_ports_to_its_class() {
    let filter = with_grants();
    assert_eq!(filter.open_ports("fd00::6", TCP), [22, 79, 80, 81, 82]);
    for (peer, protocol) in [("fd00::6", UDP), ("fd00::7", TCP), ("fd00::8", TCP)] {
        assert!(filter.open_ports(peer, protocol).is_empty(), "{peer}");
    }
}

#[test]
fn removing_a_grant_a_peer_or_a_profile_closes_its_ports() {
    let grants = vec![Grant { class: ClassId(1), services: tcp(79..=82) }];
    for (update, for_peer, for_block) in [
        (Update::RemoveGrants { profile: PROFILE, grants }, vec![22], vec![25]),
        (Update::RemovePeer { address: parse("fd00::6") }, vec![], vec![25]),
        (Update::RemoveProfile { profile: PROFILE }, vec![], vec![]),
    ] {
        let mut filter = with_grants();
        filter.apply(update);
        assert_eq!(filter.open_ports("fd00::6", TCP), for_peer);
        assert_eq!(filter.open_ports("192.0.2.1", TCP), for_block);
        assert!(filter.trees.into_keys().eq(filter.rules.into_keys()));
    }
}

#[test]
fn overlapping_blocks_open_their_ports_to_exactly_their_addresses() {
    let blocks =
        [block("10.0.0.3", "10.0.0.9", 22), block("10.0.0.8", "10.0.0.15", 80), block("fd00::", "fd00::f", 25)];
    let mut filter = Filter::new(blocks.into());
    // The class of a selector must not get the ports of a block.
    filter.apply(Update::AddPeer { address: parse("10.0.0.2"), class: ClassId(1) });

    for (peers, expected) in [
        (["10.0.0.2", "10.0.0.16"], vec![]),
        (["10.0.0.3", "10.0.0.7"], vec![22]),
        (["10.0.0.8", "10.0.0.9"], vec![22, 80]),
        (["10.0.0.10", "10.0.0.15"], vec![80]),
        (["fd00::", "fd00::f"], vec![25]),
        (["fd00::10", "::10.0.0.3"], vec![]),
    ] {
        for peer in peers {
            assert_eq!(filter.open_ports(peer, TCP), expected, "{peer}");
        }
    }
}

#[test]
fn late_release_of_an_address_does_not_affect_its_next_endpoint() {
    let mut filter = Filter::new(Vec::new());
    let address = parse("10.0.0.6");
    filter.change(|rules| rules.assign(address, LinkTag(7)));
    filter.change(|rules| rules.assign(address, LinkTag(9)));
    filter.change(|rules| rules.unassign(address, LinkTag(7)));
    assert_eq!(filter.peer("10.0.0.6"), Some(words(&[0, 9, 0])));

    filter.change(|rules| rules.unassign(address, LinkTag(9)));
    assert_eq!(filter.peer("10.0.0.6"), None);
}

#[test]
fn dns_server_stays_reachable_without_a_class() {
    let mut filter = with_grants();
    filter.change(|rules| rules.add_dns_server(parse("fd00::6")));
    filter.apply(Update::RemovePeer { address: parse("fd00::6") });
    assert_eq!(filter.peer("fd00::6"), Some(words(&[0, 0, 1])));
}

#[test]
fn port_is_added_after_its_sources_and_deleted_before_them() {
    let port = maps::port(1, Role::ORPHAN, 3, 0, None);
    let source = maps::source(3, pair("10.0.0.5"));
    let mut entries = Entries::default();
    entries.put(port.clone());
    entries.put(source.clone());
    assert_eq!(entries.take_changes().puts, [source.clone(), port.clone()]);

    entries.remove(&source.0);
    entries.remove(&port.0);
    assert_eq!(entries.take_changes().deletions, [port.0, source.0]);
}

#[test]
fn change_is_repeated_only_after_a_failure() {
    let (key, value) = maps::port(1, Role::ORPHAN, 3, 0, None);
    let mut entries = Entries::default();
    for expected in [1, 0] {
        entries.put((key.clone(), value.clone()));
        assert_eq!(entries.take_changes().puts.len(), expected);
    }
    assert_eq!(entries.get(&key), Some(&value));

    entries.retry(key.clone());
    entries.retry(maps::port_key(2));
    entries.forget_deletions();
    assert_eq!(entries.take_changes(), Changes { puts: vec![(key, value)], deletions: Vec::new() });
}
