use std::net::IpAddr;

use model::{Attachment, Endpoint, EndpointId, Host, HostId, Network, NetworkId};
use store::{Entry, Event, EventKind};

use crate::cluster::sync::apply::{SyncActions, adopt, apply};
use crate::cluster::sync::watch_scope::Listed;
use crate::registry::Registry;
use crate::registry::phase::Phase;
use crate::registry::watch_set::WatchSet;
use crate::schema;
use crate::schema::network::network_json;
use crate::schema::tests::network;
use crate::schema::{Removal, claim_record, hint_record};

fn local_host() -> HostId {
    HostId::from_entropy([1; 32])
}

fn remote_host() -> HostId {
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
            secondary: Vec::new(),
            mac: Some(model::MacAddr::from_ipv4(address)),
        },
        host,
        locator: Some(IpAddr::from([192, 168, 56, 12])),
        egress: Vec::new(),
        attachment: Attachment {
            path: "/run/netns/x".into(),
            namespace: model::NamespaceId { device: 4, inode: id.into(), boot: String::new(), user: None },
            process: None,
            sandbox: None,
        },
        owner: None,
        ifname: None,
        routes: None,
        namespace_routes: Vec::new(),
        route_priority: 0,
        options: model::EndpointOptions::default(),
        mtu: None,
        published: Vec::new(),
        aliases: Vec::new(),
        container: model::Container::default(),
        fixed: false,
        static_mac: false,
        given_web_port: None,
        secret_labels: Default::default(),
        moved_from: None,
        fingerprint: 0,
        exposed: None,
        identified: false,
        not_ready: false,
        learned: Vec::new(),
        sysctls: Default::default(),
        created: model::Timestamp(0),
    }
}

fn net() -> Network {
    network(1, "n", "192.168.0.0/24")
}

fn put(key: String, value: Vec<u8>, revision: u64) -> Event {
    Event { key, kind: EventKind::Put(value), revision }
}

/// Builds a listing that covers the whole store.
fn full_listing(entries: &[Entry], revision: u64) -> Listed {
    Listed { entries: entries.to_vec(), revision, parts: WatchSet::everything() }
}

fn delete(key: String, revision: u64) -> Event {
    Event { key, kind: EventKind::Delete, revision }
}

fn network_event(revision: u64) -> Event {
    put(schema::network_key(&net().id), network_json(&net()), revision)
}

/// Returns the events that write an endpoint's record and claim.
fn attached(endpoint: &Endpoint, revision: u64) -> Vec<Event> {
    let claim = schema::claim_key(&net(), endpoint.ep_iface.addr.unwrap().addr().into());
    let owner = claim_record::Claim::new(&endpoint.host).value();
    vec![put(schema::endpoint_key(endpoint), schema::json(endpoint), revision), put(claim, owner, revision)]
}

fn detached(endpoint: &Endpoint, revision: u64) -> Vec<Event> {
    attached(endpoint, revision).into_iter().map(|e| delete(e.key, revision)).collect()
}

fn apply_events(registry: &mut Registry, events: &[Event]) -> SyncActions {
    let revision = events.last().map_or(0, |e| e.revision);
    apply(registry, &local_host(), events, revision)
}

fn is_free(registry: &Registry, last: u8) -> bool {
    registry.addresses.allocator.holder(IpAddr::from([192, 168, 0, last])).is_none()
}

/// Simulates a local attach that was committed at `revision`.
fn attach_local(registry: &mut Registry, endpoint: &Endpoint, revision: u64) {
    crate::addresses::slots::load_endpoint(registry, &net(), endpoint).unwrap();
    registry.endpoints.set_written(&endpoint.id, revision);
}

#[test]
fn remote_endpoint_holds_its_address_until_removed() {
    let mut registry = Registry::default();
    apply_events(&mut registry, &[network_event(1)]);
    let remote = endpoint(7, remote_host(), 9);
    apply_events(&mut registry, &attached(&remote, 2));
    assert!(!is_free(&registry, 9));
    assert!(registry.remote.len() == 1);
    assert!(registry.sync.revision == 2);
    apply_events(&mut registry, &detached(&remote, 3));
    assert!(is_free(&registry, 9));
    assert!(registry.remote.len() == 0);
}

/// The store reassigns the address before this host receives the response to its detach.
#[test]
fn reassigned_address_stays_allocated_after_local_release() {
    let mut registry = Registry::default();
    apply_events(&mut registry, &[network_event(1)]);
    let local = endpoint(3, local_host(), 9);
    let remote = endpoint(7, remote_host(), 9);
    attach_local(&mut registry, &local, 2);
    registry.endpoints.enter(&local.id, Phase::Removing);
    apply_events(&mut registry, &[detached(&local, 3), attached(&remote, 4)].concat());
    registry.remove_endpoint(&local.id);
    assert!(!is_free(&registry, 9), "the remote endpoint must still hold the address");
    apply_events(&mut registry, &detached(&remote, 5));
    assert!(is_free(&registry, 9));
}

#[test]
fn listing_reports_missing_records() {
    let mut registry = Registry::default();
    apply_events(&mut registry, &[network_event(1)]);
    let local = endpoint(3, local_host(), 9);
    attach_local(&mut registry, &local, 10);
    let entry = |e: Event| match e.kind {
        EventKind::Put(value) => Entry { key: e.key, value, revision: e.revision },
        EventKind::Delete => unreachable!(),
    };
    let list = [entry(network_event(1))];
    assert_eq!(
        adopt(&mut registry, &local_host(), &full_listing(&list, 10), false).lost,
        std::slice::from_ref(&local.id)
    );
    assert_eq!(adopt(&mut registry, &local_host(), &full_listing(&[], 12), false).removed.len(), 1);
}

#[test]
fn own_record_without_an_endpoint_is_obsolete_and_outlived_by_its_claim() {
    let mut registry = Registry::default();
    apply_events(&mut registry, &[network_event(1)]);
    let local = endpoint(3, local_host(), 9);
    let gone = endpoint(4, local_host(), 10);
    attach_local(&mut registry, &local, 2);
    let entries: Vec<Entry> = [vec![network_event(1)], attached(&local, 2), attached(&gone, 2)]
        .concat()
        .into_iter()
        .filter_map(|e| match e.kind {
            EventKind::Put(value) => Some(Entry { key: e.key, value, revision: e.revision }),
            EventKind::Delete => None,
        })
        .collect();
    registry.is_recovered = true;
    adopt(&mut registry, &local_host(), &full_listing(&entries, 2), false);
    assert_eq!(Vec::from_iter(registry.obsolete.keys()), [&gone.id]);
    assert_eq!(crate::addresses::slots::due(&registry).count(), 0);
    registry.obsolete.clear();
    assert_eq!(crate::addresses::slots::due(&registry).count(), 1);
}

#[test]
fn conflicting_network_is_postponed_for_retry() {
    let mut registry = Registry::default();
    let local = network(9, "n", "192.168.0.0/25");
    registry.add_network(&local, Phase::Ready).unwrap();
    apply_events(&mut registry, &[network_event(1)]);
    assert_eq!((registry.networks.len(), !registry.sync.postponed_networks.is_empty()), (1, true));
    registry.remove_network(&local);
    registry.sync.postponed_networks.remove(&schema::network_key(&net().id));
    apply_events(&mut registry, &[network_event(1)]);
    assert_eq!((registry.networks.len(), !registry.sync.postponed_networks.is_empty()), (1, false));
}

#[test]
fn unexpected_claim_deletion_marks_endpoint_lost() {
    let mut registry = Registry::default();
    apply_events(&mut registry, &[network_event(1)]);
    let local = endpoint(3, local_host(), 9);
    attach_local(&mut registry, &local, 5);
    let claim = |revision| delete(schema::claim_key(&net(), [192, 168, 0, 9].into()), revision);
    assert_eq!(apply_events(&mut registry, &[claim(6)]).lost, std::slice::from_ref(&local.id));
    assert_eq!(
        apply_events(&mut registry, &detached(&local, 7)).lost,
        std::slice::from_ref(&local.id),
        "reported once"
    );
    registry.endpoints.enter(&local.id, Phase::Removing);
    assert!(apply_events(&mut registry, &[claim(8)]).lost.is_empty(), "a local detach deleted the claim");
}

#[test]
fn removed_network_is_reloaded_when_its_record_returns() {
    let mut registry = Registry::default();
    apply_events(&mut registry, &[network_event(1), delete(schema::vni_key(model::Vni::FIRST), 5)]);
    registry.remove_network(&net());
    assert!(registry.networks.len() == 0);
    assert!(apply_events(&mut registry, &[network_event(6)]).relist);
    assert!(registry.networks.len() == 1);
}

#[test]
fn eviction_applies_only_to_older_endpoints() {
    let mut registry = Registry::default();
    apply_events(&mut registry, &[network_event(1)]);
    let old = endpoint(3, local_host(), 9);
    let new = endpoint(4, local_host(), 10);
    attach_local(&mut registry, &old, 2);
    attach_local(&mut registry, &new, 8);
    let removal = Removal { nonce: "1".into(), by: "b".into(), at: model::Timestamp(1) };
    let eviction = |host: HostId| put(schema::removed_key(&host), schema::json(&removal), 5);
    assert_eq!(apply_events(&mut registry, &[eviction(remote_host())]).eviction, None, "another host was evicted");
    let removed = apply_events(&mut registry, &[eviction(local_host())]).eviction.unwrap();
    assert_eq!((removed.revision, removed.endpoints), (5, vec![old.id]));
}

fn host_record() -> Host {
    Host {
        id: remote_host(),
        name: "b".into(),
        vtep: [192, 168, 56, 12].into(),
        gossip: None,
        underlay_mtu: 1500,
        version: "1".into(),
        registered: model::Timestamp(1),
        machine: None,
        credential: None,
        nat: None,
        shutdown: None,
    }
}

#[test]
fn clean_shutdown_survives_a_delayed_registration() {
    let mut registry = Registry::default();
    let host = host_record();
    let stopped = Host { shutdown: Some(model::Shutdown::default()), ..host_record() };
    let lease = schema::host_key(&host.id);
    let known = schema::known_key(&host.id);

    apply_events(&mut registry, &[put(known.clone(), schema::json(&stopped), 2)]);
    apply_events(&mut registry, &[put(lease.clone(), schema::json(&host), 1)]);
    apply_events(&mut registry, &[delete(lease.clone(), 2)]);
    assert!(registry.is_stopped(&registry.hosts[&host.id]));

    // After its next start, the host loses power.
    apply_events(&mut registry, &[put(lease.clone(), schema::json(&host), 3), put(known, schema::json(&host), 3)]);
    apply_events(&mut registry, &[delete(lease, 4)]);
    assert!(!registry.is_stopped(&registry.hosts[&host.id]));
}

#[test]
fn live_host_survives_deletion_of_its_persistent_record() {
    let mut registry = Registry::default();
    let host = host_record();
    let lease = schema::host_key(&host.id);
    let known = schema::known_key(&host.id);
    apply_events(
        &mut registry,
        &[put(lease.clone(), schema::json(&host), 1), put(known.clone(), schema::json(&host), 1)],
    );
    apply_events(&mut registry, &[delete(known.clone(), 2)]);
    assert!(registry.hosts[&host.id].missing_since.is_none());
    // Deleting both records removes the host.
    apply_events(&mut registry, &[delete(known, 3), delete(lease, 3)]);
    assert!(registry.hosts.is_empty());
}

/// Both removals are planned before either is committed, so neither may delete the record that the other writes.
#[test]
fn containers_that_swapped_addresses_keep_both_records_if_they_stop_together() {
    let named = |id: u8, name: &str, last: u8| {
        let container = model::Container { name: model::Container::field(name), ..Default::default() };
        let owner = model::Owner { runtime: model::Runtime::Docker, container: name.into(), ifname: "eth0".into() };
        Endpoint { container, owner: Some(owner), ..endpoint(id, local_host(), last) }
    };
    let mut registry = Registry::default();
    let then = model::Timestamp(0);
    registry.add_network(&net(), Phase::Ready).unwrap();
    for old in [named(1, "web", 10), named(2, "db", 11)] {
        let (key, assignment) = hint_record::assignment_of(&net(), &old, then).unwrap();
        registry.hints.put(&net().id, &key, assignment);
    }
    let web = named(3, "web", 11);
    let db = named(4, "db", 10);
    registry.add_endpoint(&web, Phase::Ready);
    let evicted =
        |registry: &Registry| crate::addresses::hints::departure(registry, &net(), &web, then).unwrap().evicted;
    assert_eq!(evicted(&registry), ["192.168.0.10"]);
    registry.add_endpoint(&db, Phase::Removing);
    assert_eq!(evicted(&registry), [""; 0]);
}
