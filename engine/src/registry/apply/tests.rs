use crate::registry::Registry;
use crate::registry::apply::{SyncActions, adopt, apply, stale_records};
use crate::registry::outbox::OutboxEntry;
use crate::registry::phase::Phase;
use crate::registry::watch_scope::{Followed, Listed};
use crate::schema;
use crate::schema::Removal;
use crate::schema::network::network_json;
use crate::schema::tests::network;
use model::{Attachment, Endpoint, EndpointId, Host, HostId, Network, NetworkId};
use std::net::IpAddr;
use store::{Entry, Event, EventKind};

fn me() -> HostId {
    HostId::from_entropy([1; 32])
}

fn other() -> HostId {
    HostId::from_entropy([2; 32])
}

fn endpoint(id: u8, host: HostId, last: u8) -> Endpoint {
    let address = std::net::Ipv4Addr::new(192, 168, 0, last);
    Endpoint {
        schema: Endpoint::SCHEMA,
        id: EndpointId::from_entropy([id; 32]),
        name: model::Name::new(model::NameKind::Endpoint, &format!("e{id}")).unwrap(),
        network: NetworkId::from_entropy([1; 32]),
        ep_iface: model::EndpointInterface {
            addr: Some(ipnet::Ipv4Net::new(address, 24).unwrap()),
            addrv6: None,
            mac: Some(model::MacAddr::from_ipv4(address)),
        },
        host,
        locator: Some(IpAddr::from([192, 168, 56, 12])),
        egress: Vec::new(),
        attachment: Attachment {
            path: "/run/netns/x".into(),
            namespace: model::NamespaceId { device: 4, inode: id.into(), boot: String::new() },
            process: None,
            sandbox: None,
        },
        owner: None,
        ifname: None,
        routes: None,
        route_priority: 0,
        route_metric: None,
        mtu: None,
        published: Vec::new(),
        aliases: Vec::new(),
        fixed: false,
        created: model::Timestamp(0),
    }
}

fn net() -> Network {
    network(1, "n", "192.168.0.0/24")
}

fn put(key: String, value: Vec<u8>, revision: u64) -> Event {
    Event { key, kind: EventKind::Put(value), revision }
}

/// A list of everything.
fn all(entries: &[Entry], revision: u64) -> Listed {
    Listed { entries: entries.to_vec(), revision, parts: Followed::everything() }
}

fn delete(key: String, revision: u64) -> Event {
    Event { key, kind: EventKind::Delete, revision }
}

fn network_event(revision: u64) -> Event {
    put(schema::network_key(&net().id), network_json(&net()), revision)
}

/// An endpoint's record and claim, as its transaction writes them.
fn attached(endpoint: &Endpoint, revision: u64) -> Vec<Event> {
    let claim = schema::claim_key(&net(), endpoint.ep_iface.addr.unwrap().addr().into());
    let owner = format!("endpoint {}", endpoint.id).into_bytes();
    vec![put(schema::endpoint_key(endpoint), schema::json(endpoint), revision), put(claim, owner, revision)]
}

fn detached(endpoint: &Endpoint, revision: u64) -> Vec<Event> {
    attached(endpoint, revision).into_iter().map(|e| delete(e.key, revision)).collect()
}

fn tell(registry: &mut Registry, events: &[Event]) -> SyncActions {
    let revision = events.last().map_or(0, |e| e.revision);
    apply(registry, &me(), events, revision)
}

fn is_free(registry: &Registry, last: u8) -> bool {
    registry.addresses.plan.holder(IpAddr::from([192, 168, 0, last])).is_none()
}

/// This host's own attach: reserved, written, settled.
fn own(registry: &mut Registry, endpoint: &Endpoint, revision: u64) {
    let address = endpoint.ep_iface.addr.unwrap().addr().into();
    registry.addresses.plan.claim(&net().name, address).unwrap();
    registry.add_endpoint(endpoint, Phase::Ready);
    registry.endpoints.set_written(&endpoint.id, revision);
}

/// An endpoint that left while the store was unreachable.
fn departed(departed: Endpoint, successor: Option<Endpoint>) -> OutboxEntry {
    OutboxEntry { successor, ..OutboxEntry::new(&net(), &departed, true) }
}

/// Nothing known yet of a store that hosts share.
fn shared() -> Registry {
    Registry::default()
}

#[test]
fn remote_endpoint_holds_its_address_until_removed() {
    let mut registry = shared();
    tell(&mut registry, &[network_event(1)]);
    let theirs = endpoint(7, other(), 9);
    tell(&mut registry, &attached(&theirs, 2));
    assert!(!is_free(&registry, 9) && registry.remote.len() == 1 && registry.sync.seen == 2);
    tell(&mut registry, &detached(&theirs, 3));
    assert!(is_free(&registry, 9) && registry.remote.len() == 0);
}

/// The store has given the address on before this host has heard the answer to its own detach.
#[test]
fn an_address_that_went_on_to_another_host_stays_taken_when_ours_lets_go() {
    let mut registry = shared();
    tell(&mut registry, &[network_event(1)]);
    let (mine, theirs) = (endpoint(3, me(), 9), endpoint(7, other(), 9));
    own(&mut registry, &mine, 2);
    registry.endpoints.enter(&mine.id, Phase::Removing);
    tell(&mut registry, &[detached(&mine, 3), attached(&theirs, 4)].concat());
    registry.forget_endpoint(&net(), &mine);
    assert!(!is_free(&registry, 9), "the other host's");
    tell(&mut registry, &detached(&theirs, 5));
    assert!(is_free(&registry, 9));
}

#[test]
fn a_list_that_is_older_than_an_own_commit_takes_nothing_away() {
    let mut registry = shared();
    tell(&mut registry, &[network_event(1)]);
    let mine = endpoint(3, me(), 9);
    own(&mut registry, &mine, 10);
    let entry = |e: Event| match e.kind {
        EventKind::Put(value) => Entry { key: e.key, value, revision: e.revision },
        EventKind::Delete => unreachable!(),
    };
    let list = [entry(network_event(1))];
    assert!(adopt(&mut registry, &me(), &all(&list, 9), false).lost.is_empty());
    assert_eq!(adopt(&mut registry, &me(), &all(&list, 10), false).lost, std::slice::from_ref(&mine.id));
    // One whose record the outbox is still to write is not missed either.
    registry.outbox.put(departed(endpoint(4, me(), 9), Some(mine.clone())));
    assert!(adopt(&mut registry, &me(), &all(&list, 10), false).lost.is_empty());
    // Nor is a network of a moment ago.
    registry.networks.set_revision(&net().id, 12);
    assert!(adopt(&mut registry, &me(), &all(&[], 11), false).removed.is_empty());
    assert_eq!(adopt(&mut registry, &me(), &all(&[], 12), false).removed.len(), 1);
}

#[test]
fn the_echo_of_a_network_that_is_gone_brings_nothing_back() {
    let mut registry = shared();
    tell(&mut registry, &[network_event(1)]);
    registry.forget_network(&net());
    tell(&mut registry, &[network_event(1)]);
    assert!(registry.networks.len() == 0);
}

#[test]
fn an_older_copy_of_the_store_brings_nothing_back_either() {
    let mut registry = shared();
    tell(&mut registry, &[network_event(1)]);
    let (mine, gone) = (endpoint(3, me(), 9), endpoint(4, me(), 10));
    own(&mut registry, &mine, 2);
    let entries: Vec<Entry> = [vec![network_event(1)], attached(&mine, 2), attached(&gone, 2)]
        .concat()
        .into_iter()
        .filter_map(|e| match e.kind {
            EventKind::Put(value) => Some(Entry { key: e.key, value, revision: e.revision }),
            EventKind::Delete => None,
        })
        .collect();
    assert_eq!(stale_records(&registry, &me(), &entries), [schema::delete_endpoint(&net(), &gone)]);
    registry.outbox.put(departed(gone, None));
    assert_eq!(stale_records(&registry, &me(), &entries), [], "that is the outbox's");
}

#[test]
fn a_network_that_is_in_the_way_is_noted_for_another_try() {
    let mut registry = shared();
    let ours = network(9, "n", "192.168.0.0/25");
    registry.add_network(&ours, Phase::Ready).unwrap();
    tell(&mut registry, &[network_event(1)]);
    assert_eq!((registry.networks.len(), registry.sync.postponed_networks.len()), (1, 1));
    registry.forget_network(&ours);
    registry.sync.postponed_networks.clear();
    tell(&mut registry, &[network_event(1)]);
    assert_eq!((registry.networks.len(), registry.sync.postponed_networks.len()), (1, 0));
}

#[test]
fn a_claim_that_is_gone_for_no_reason_is_missed() {
    let mut registry = shared();
    tell(&mut registry, &[network_event(1)]);
    let mine = endpoint(3, me(), 9);
    own(&mut registry, &mine, 5);
    let claim = |revision| delete(schema::claim_key(&net(), [192, 168, 0, 9].into()), revision);
    assert!(tell(&mut registry, &[claim(4)]).lost.is_empty(), "that of the one before it");
    assert_eq!(tell(&mut registry, &[claim(6)]).lost, std::slice::from_ref(&mine.id));
    assert_eq!(tell(&mut registry, &detached(&mine, 7)).lost, std::slice::from_ref(&mine.id), "once");
    registry.endpoints.enter(&mine.id, Phase::Removing);
    assert!(tell(&mut registry, &[claim(8)]).lost.is_empty(), "its own detach");
}

#[test]
fn a_network_that_is_asserted_anew_comes_back() {
    let mut registry = shared();
    tell(&mut registry, &[network_event(1), delete(schema::vni_key(model::Vni::FIRST), 5)]);
    registry.forget_network(&net());
    assert!(!tell(&mut registry, &[network_event(5)]).relist && registry.networks.len() == 0);
    assert!(tell(&mut registry, &[network_event(6)]).relist && registry.networks.len() == 1);
}

#[test]
fn word_of_a_removal_is_for_what_was_there_before() {
    let mut registry = shared();
    tell(&mut registry, &[network_event(1)]);
    let (old, new) = (endpoint(3, me(), 9), endpoint(4, me(), 10));
    own(&mut registry, &old, 2);
    own(&mut registry, &new, 8);
    let removal = Removal { nonce: "1".into(), by: "b".into(), at: model::Timestamp(1) };
    let word = |host: HostId| put(schema::removed_key(&host), schema::json(&removal), 5);
    assert_eq!(tell(&mut registry, &[word(other())]).removed_here, None, "another host's affair");
    let removed = tell(&mut registry, &[word(me())]).removed_here.unwrap();
    assert_eq!((removed.revision, removed.endpoints), (5, vec![old.id]));
}

#[test]
fn a_host_that_lives_is_not_forgotten_with_its_lasting_record() {
    let mut registry = shared();
    let host = Host {
        schema: Host::SCHEMA,
        id: other(),
        name: "b".into(),
        vtep: [192, 168, 56, 12].into(),
        gossip: None,
        underlay_mtu: 1500,
        version: "1".into(),
        registered: model::Timestamp(1),
        runs_in: None,
    };
    let (lease, known) = (schema::host_key(&host.id), schema::known_key(&host.id));
    tell(&mut registry, &[put(lease.clone(), schema::json(&host), 1), put(known.clone(), schema::json(&host), 1)]);
    tell(&mut registry, &[delete(known.clone(), 2)]);
    assert!(registry.hosts[&host.id].missing_since.is_none());
    // Both at once: it was removed.
    tell(&mut registry, &[delete(known, 3), delete(lease, 3)]);
    assert!(registry.hosts.is_empty());
}
