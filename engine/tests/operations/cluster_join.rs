//! Tests which networks a host may bring into a cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::slice;

use model::{ErrorCode, NetworkSpec};
use trunkline_engine::{Error, transfer};

use crate::assert_error;
use crate::containers::Client::{Docker29, Podman};
use crate::containers::{TestContainer, TestNetwork};
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;

const LAN: &str = "10.9.0.0/24";
const MEDIA: TestNetwork =
    TestNetwork { name: "media", driver: "macvlan", subnets: &[LAN], options: &[("parent", "eth0")] };
const IOT: TestNetwork = TestNetwork { name: "iot", ..MEDIA };

fn lan(network: TestNetwork, subnet: &str) -> NetworkSpec {
    spec(network.driver, network.name, &[subnet], network.options)
}

fn reserving(network: TestNetwork, address: &str) -> NetworkSpec {
    NetworkSpec { aux_addresses: [("printer".into(), address.into())].into(), ..lan(network, LAN) }
}

/// Returns a cluster that has the network `theirs`, and a standalone host that has `ours`.
fn two_hosts(theirs: &NetworkSpec, ours: &NetworkSpec) -> (Cluster, TestHost) {
    let cluster = Cluster::new(1);
    cluster.hosts[0].engine().create_network(theirs).unwrap();

    let host = TestHost::stopped("host2", 2, &cluster.server);
    host.restart_standalone();
    host.engine().create_network(ours).unwrap();
    (cluster, host)
}

fn start_at(host: &TestHost, network: TestNetwork, address: &str) -> TestContainer {
    let mut container = TestContainer::new(&format!("at-{address}"), Podman, network);
    container.static_address = Some(address.parse().unwrap());
    container.start(host).unwrap();
    container
}

fn check(cluster: &Cluster, host: &TestHost) -> Result<(), Error> {
    transfer::check(&*host.local, &transfer::checked_records(&*cluster.server.store()).unwrap())
}

/// Joins `host`, and makes it the cluster's last host.
fn join(cluster: &mut Cluster, host: TestHost) {
    check(cluster, &host).unwrap();
    host.stop();
    transfer::to_cluster(&*host.local, &*host.shared_store()).unwrap();
    host.start();
    cluster.hosts.push(host);
    cluster.await_sync();
}

#[test]
fn overlapping_ranges_on_one_lan_give_out_no_address_twice() {
    for is_client in [false, true] {
        let media = NetworkSpec { ip_ranges: vec!["10.9.0.16-10.9.0.27".into()], ..lan(MEDIA, LAN) };
        let iot = NetworkSpec { ip_ranges: vec!["10.9.0.17-10.9.0.28".into()], ..lan(IOT, LAN) };
        let (mut cluster, host) = two_hosts(&media, &iot);
        start_at(&cluster.hosts[0], MEDIA, "10.9.0.18");
        start_at(&host, IOT, "10.9.0.17");
        *host.connection.client.lock().unwrap() = is_client.then(|| transfer::host_id(&*host.local).unwrap());
        join(&mut cluster, host);

        for name in ["a", "b", "c", "d"] {
            cluster.hosts[0].attach("media", name).unwrap();
            cluster.hosts[1].attach("iot", name).unwrap();
        }
        let endpoints = cluster.hosts.iter().flat_map(TestHost::local_endpoints);
        let addresses: BTreeSet<IpAddr> = endpoints.map(|endpoint| endpoint.addresses[0].addr()).collect();
        assert_eq!(addresses.len(), 10, "{addresses:?}");
        cluster.assert_claims();
    }
}

/// Docker's requests for an address name only the pool.
#[test]
fn each_docker_keeps_its_own_network_if_the_pools_are_equal() {
    let mut cluster = Cluster::new(1);
    MEDIA.create(&cluster.hosts);
    let host = TestHost::stopped("host2", 2, &cluster.server);
    host.restart_standalone();
    IOT.create(slice::from_ref(&host));
    join(&mut cluster, host);

    for (host, network) in cluster.hosts.iter().zip([MEDIA, IOT]) {
        // Only the container's own network remembers its address.
        let mut containers = ["first", "second"].map(|name| TestContainer::new(name, Docker29, network));
        let before = containers.each_mut().map(|container| container.start(host).unwrap());
        for container in &mut containers {
            container.stop(host);
        }
        assert_eq!(containers[1].start(host).unwrap(), before[1], "{}", network.name);
    }
}

#[test]
fn networks_that_could_share_an_address_are_refused_in_advance() {
    let overlay = |name| spec("overlay", name, &[LAN], &[("encrypted", "false")]);
    for (theirs, their_address, ours, our_address, reason) in [
        (lan(MEDIA, LAN), None, lan(IOT, "10.9.0.0/25"), None, "overlaps"),
        (lan(MEDIA, LAN), None, lan(IOT, "10.9.0.0/16"), None, "overlaps"),
        (lan(MEDIA, LAN), None, overlay("app"), None, "overlaps"),
        (overlay("app"), None, lan(IOT, LAN), None, "overlaps"),
        (overlay("app"), None, overlay("other"), None, "overlaps"),
        (lan(MEDIA, LAN), Some("10.9.0.7"), lan(IOT, LAN), Some("10.9.0.7"), "address 10.9.0.7 is in use"),
        (reserving(MEDIA, "10.9.0.7"), None, lan(IOT, LAN), Some("10.9.0.7"), "address 10.9.0.7 is in use"),
        (lan(MEDIA, LAN), Some("10.9.0.7"), reserving(IOT, "10.9.0.7"), None, "iot reserves address 10.9.0.7"),
    ] {
        let (cluster, host) = two_hosts(&theirs, &ours);
        for (host, network, address) in [(&cluster.hosts[0], MEDIA, their_address), (&host, IOT, our_address)] {
            if let Some(address) = address {
                start_at(host, network, address);
            }
        }
        host.stop();
        let before = host.local.list("").unwrap();

        for outcome in [check(&cluster, &host), transfer::to_cluster(&*host.local, &*cluster.server.store())] {
            assert_error(&outcome.unwrap_err(), ErrorCode::StoreConflict, &[reason]);
        }
        assert_eq!(host.local.list("").unwrap(), before);
        assert_eq!(cluster.server.store().list("network/").unwrap().0.len(), 1);
    }
}

#[test]
fn stopped_container_gives_up_an_address_that_the_cluster_reserves() {
    let (mut cluster, host) = two_hosts(&reserving(MEDIA, "10.9.0.2"), &lan(IOT, LAN));
    let mut web = TestContainer::new("web", Podman, IOT);
    let before = web.start(&host).unwrap();
    assert_eq!(before[0].to_string(), "10.9.0.2/24");
    web.stop(&host);

    join(&mut cluster, host);
    assert_ne!(web.start(&cluster.hosts[1]).unwrap(), before);
    cluster.assert_claims();
}

#[test]
fn subnet_may_overlap_one_whose_claims_are_stored_under_it() {
    let (mut cluster, host) = two_hosts(&lan(MEDIA, LAN), &lan(IOT, LAN));
    let part = TestNetwork { name: "part", ..MEDIA };
    cluster.hosts[0].engine().create_network(&lan(part, "10.9.0.0/25")).unwrap();
    join(&mut cluster, host);

    cluster.hosts[0].attach("part", "a").unwrap();
    cluster.hosts[1].attach("iot", "b").unwrap();
    cluster.assert_claims();
}

#[test]
fn only_an_overlay_that_is_new_to_an_encrypting_cluster_and_unencrypted_by_accident_is_refused() {
    let app = |options| spec("overlay", "app", &["10.8.0.0/24"], options);
    for options in [&[("encrypted", "false")], &[("encrypted", "true")]] {
        let (cluster, host) = two_hosts(&lan(MEDIA, LAN), &app(options));
        check(&cluster, &host).unwrap();
    }

    // The joining host's own default does not count.
    let (mut cluster, host) = two_hosts(&lan(MEDIA, LAN), &app(&[]));
    host.engine().encryption().set_default(false).unwrap();
    assert_error(&check(&cluster, &host).unwrap_err(), ErrorCode::ClusterState, &["cleartext: app"]);
    cluster.hosts[0].engine().encryption().set_default(false).unwrap();
    join(&mut cluster, host);

    // A host that has left may return with the cluster's own overlay.
    cluster.hosts[0].engine().encryption().set_default(true).unwrap();
    let host = &cluster.hosts[1];
    host.stop();
    transfer::to_standalone(&*host.local, false).unwrap();
    host.restart_standalone();
    assert!(host.has_network("app"));
    check(&cluster, host).unwrap();
}
