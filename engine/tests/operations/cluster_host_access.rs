//! Tests `host_access` with a shared store, where each host has its own host-access interface and addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::request::{ConnectRequest, EndpointSpec, Target};
use model::view::HostState;
use testkit::until;

use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;

const SUBNETS: [&str; 2] = ["192.168.9.0/24", "fd09::/64"];

fn with_access(hosts: u8) -> Cluster {
    let cluster = Cluster::new(hosts);
    // Hosts other than the network's creator need a prefix that covers the subnets to be allowed host access.
    for (host, n) in cluster.hosts.iter().zip(200..).skip(1) {
        for address in [format!("192.168.8.{n}/23"), format!("fd09:0:0:1::{n}/48")] {
            host.kernel.add_host_address("eth0", address.parse().unwrap());
        }
    }
    create_lan(&cluster);
    cluster
}

fn create_lan(cluster: &Cluster) {
    let options = [("parent", "eth0"), ("host_access", "true")];
    let mut lan = spec("macvlan", "lan", &SUBNETS, &options);
    lan.ipv6 = true;
    cluster.hosts[0].engine().create_network(&lan).unwrap();
    cluster.await_network("lan");
}

/// Returns the host-access addresses that `host` reports for the network `lan`.
fn host_addresses(host: &TestHost) -> Vec<IpAddr> {
    host.engine().network("lan").unwrap().host_addresses
}

fn has_link(host: &TestHost) -> bool {
    host.host_links().iter().any(|name| name.starts_with("tl-"))
}

fn assert_consistent(cluster: &Cluster) {
    until("check reports no findings", || cluster.hosts.iter().all(|h| h.findings().is_empty()));
    cluster.assert_claims();
}

#[test]
fn each_host_gets_distinct_addresses() {
    let cluster = with_access(3);
    let [a, b, c] = &cluster.hosts[..] else { unreachable!() };
    assert!(cluster.hosts.iter().all(|h| host_addresses(h).is_empty() && !has_link(h)));
    // Attach concurrently. A host that loses the race for an address picks another one.
    std::thread::scope(|scope| {
        for host in &cluster.hosts {
            for n in 0..4 {
                scope.spawn(move || host.attach("lan", &format!("{}-{n}", host.name)).unwrap());
            }
        }
    });
    let all: BTreeSet<IpAddr> = cluster.hosts.iter().flat_map(host_addresses).collect();
    assert_eq!((host_addresses(a).len(), all.len()), (2, 6));
    assert!(cluster.hosts.iter().all(has_link));
    assert_consistent(&cluster);
    // The addresses survive the last detach and a restart, even during a store outage.
    let before = host_addresses(b);
    for n in 0..4 {
        b.detach("lan", &format!("{}-{n}", b.name)).unwrap();
    }
    b.restart();
    assert_eq!(host_addresses(b), before);
    b.attach("lan", "d0").unwrap();
    b.disconnect_store();
    b.restart();
    assert_eq!(host_addresses(b), before);
    b.reconnect_store();
    assert_consistent(&cluster);
    for host in [a, b, c] {
        for endpoint in host.local_endpoints() {
            host.engine().disconnect("lan", &Target::Sandbox(endpoint.name)).unwrap();
        }
    }
    until!("all hosts observe the removal", c.engine().endpoints().is_empty());
    c.engine().remove_network("lan").unwrap();
    cluster.assert_no_leaks();
}

#[test]
fn hosts_take_the_addresses_that_are_named_for_them() {
    let cluster = with_access(3);
    let [a, b, c] = &cluster.hosts[..] else { unreachable!() };
    let named =
        [("host".into(), "192.168.9.7"), (format!("host-{}", b.name), "192.168.9.8"), ("host-v6".into(), "fd09::7")];
    let aux_addresses = named.map(|(name, address)| (name, address.into())).into();
    let update = model::update::NetworkUpdate { aux_addresses, ..Default::default() };
    a.engine().update_network("lan", &update, false).unwrap();
    until!(cluster.hosts.iter().all(|host| host.engine().network("lan").unwrap().subnets[0].subnet.aux.len() == 2));

    for host in [a, b, c] {
        host.attach("lan", &host.name).unwrap();
    }
    let text = |host| host_addresses(host).iter().map(ToString::to_string).collect::<Vec<_>>();
    assert_eq!(text(a), ["192.168.9.7", "fd09::7"]);
    assert_eq!(text(b)[0], "192.168.9.8");
    let all: BTreeSet<IpAddr> = cluster.hosts.iter().flat_map(host_addresses).collect();
    assert_eq!(all.len(), 6);
    assert_consistent(&cluster);
}

#[test]
fn host_gives_its_address_to_a_container_on_any_host() {
    let cluster = with_access(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    a.attach("lan", "c0").unwrap();
    b.attach("lan", "d0").unwrap();

    for (host, name) in [(a, "local"), (b, "remote")] {
        let before = host_addresses(a);
        let endpoint = EndpointSpec { name: name.into(), ip: Some(before[0].to_string()), ..EndpointSpec::default() };
        let request = ConnectRequest { target: Target::Path(host.sandbox(name).path), endpoint, define: None };
        assert_eq!(host.engine().connect("lan", &request).unwrap().addresses[0].addr(), before[0]);
        until!(host_addresses(a).len() == 2 && has_link(a));
        assert_ne!(host_addresses(a)[0], before[0]);
        assert_eq!(host_addresses(a)[1], before[1]);
    }
    assert_consistent(&cluster);
}

#[test]
fn host_removal_releases_host_access_addresses() {
    let cluster = with_access(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    a.attach("lan", "c0").unwrap();
    b.attach("lan", "d0").unwrap();
    b.stop();
    b.end_lease();
    let is_alive = |h: &model::view::HostView| h.name == b.name && h.status == HostState::Alive;
    until("b is missing", || !a.engine().hosts().iter().any(is_alive));
    a.engine().force_remove_host(&b.name).unwrap();
    cluster.assert_claims();
    let record_count = || cluster.server.keys().iter().filter(|key| key.starts_with("host-access/")).count();
    assert_eq!(record_count(), 1);
    b.start();
    until("host b releases its endpoints", || {
        b.local_endpoints().is_empty() && host_addresses(b).is_empty() && !has_link(b)
    });
    cluster.assert_claims();
    b.attach("lan", "d0").unwrap();
    assert_eq!((record_count(), host_addresses(b).len(), has_link(b)), (2, 2, true));
    assert_consistent(&cluster);
}

#[test]
fn lost_host_access_records_are_restored() {
    let cluster = with_access(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    a.attach("lan", "c0").unwrap();
    let copy = cluster.server.snapshot();
    b.attach("lan", "d0").unwrap();
    let before = host_addresses(b);
    let deleted = b.kernel.counts().links_deleted;
    let record_count = || cluster.server.keys().iter().filter(|key| key.starts_with("host-access/")).count();
    // Restore a backup that predates the host-access record of b.
    cluster.server.restore(&copy);
    until!("the records of host b are restored", record_count() == 2 && cluster.records().len() == 2);
    assert_consistent(&cluster);
    assert_eq!((host_addresses(b), b.kernel.counts().links_deleted), (before.clone(), deleted));
    // Delete only the host-access records and leave their claims.
    cluster.server.delete(&["host-access/"]);
    until!("the host-access records are restored", record_count() == 2);
    until("both hosts have host-access addresses", || {
        host_addresses(a).len() == 2 && host_addresses(b) == before && has_link(a) && has_link(b)
    });
    assert_consistent(&cluster);
    assert_eq!(b.kernel.counts().links_deleted, deleted);
}

/// Returns a cluster whose hosts have all joined the overlay `lan`, and know each other's addresses.
fn overlay_with_access(hosts: u8) -> Cluster {
    let cluster = Cluster::new(hosts);
    cluster.overlay("lan", &["10.9.0.0/24"], &[("host_access", "true")]);
    await_host_peers(&cluster.hosts.iter().collect::<Vec<_>>());
    cluster
}

/// Waits until each of `hosts` has an interface, and a neighbor and an FDB entry for each of the others.
fn await_host_peers(hosts: &[&TestHost]) {
    let is_joined =
        |host: &&TestHost| has_link(host) && host.peers("lan").map(|p| p.len()) == Some(2 * hosts.len() - 2);
    until("the hosts are each other's peers", || hosts.iter().all(is_joined));
}

#[test]
fn host_gives_its_overlay_address_to_a_container_on_any_host() {
    let cluster = overlay_with_access(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    for (host, name) in [(a, "local"), (b, "remote")] {
        let before = host_addresses(a)[0];
        let endpoint = EndpointSpec { name: name.into(), ip: Some(before.to_string()), ..EndpointSpec::default() };
        let request = ConnectRequest { target: Target::Path(host.sandbox(name).path), endpoint, define: None };
        assert_eq!(host.engine().connect("lan", &request).unwrap().addresses[0].addr(), before);
        until!(host_addresses(a).len() == 1 && has_link(a));
        assert_ne!(host_addresses(a)[0], before);
    }
    // Each host has two entries for the other host, and two for its container.
    until!([a, b].iter().all(|host| host.peers("lan").map(|peers| peers.len()) == Some(4)));
    assert_consistent(&cluster);
}

#[test]
fn overlay_access_survives_restarts_outages_and_lost_records() {
    let cluster = overlay_with_access(3);
    let [a, b, c] = &cluster.hosts[..] else { unreachable!() };
    let before = host_addresses(b);
    let deleted = b.kernel.counts().links_deleted;
    b.disconnect_store();
    b.restart();
    await_host_peers(&[a, b, c]);
    b.reconnect_store();
    cluster.server.delete(&["host-access/"]);
    until("the records are restored", || {
        cluster.server.keys().iter().filter(|k| k.starts_with("host-access/")).count() == 3
    });
    await_host_peers(&[a, b, c]);
    assert_consistent(&cluster);
    assert_eq!((host_addresses(b), b.kernel.counts().links_deleted), (before, deleted));

    b.stop();
    c.engine().remove_network("lan").unwrap();
    b.start();
    cluster.assert_no_leaks();
    until("the rules are removed", || {
        cluster.hosts.iter().all(|host| host.kernel.host_rules("trunkline-host-access").is_none())
    });
}

#[test]
fn removed_host_is_no_longer_a_peer_of_an_overlay() {
    let cluster = overlay_with_access(3);
    let [a, b, c] = &cluster.hosts[..] else { unreachable!() };
    b.stop();
    b.end_lease();
    let is_alive = |h: &model::view::HostView| h.name == b.name && h.status == HostState::Alive;
    until("b is missing", || !a.engine().hosts().iter().any(is_alive));
    a.engine().force_remove_host(&b.name).unwrap();
    await_host_peers(&[a, c]);
    cluster.assert_claims();
    b.start();
    await_host_peers(&[a, b, c]);
    assert_consistent(&cluster);
}
