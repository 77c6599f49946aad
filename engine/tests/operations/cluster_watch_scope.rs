//! Tests that a host watches endpoints only on networks where it has local endpoints, and reads the rest on demand.

use model::NetworkSpec;
use model::request::EndpointSpec;
use testkit::until;

use crate::fixture::cluster::{Cluster, Condition};
use crate::fixture::spec;

#[test]
fn host_watches_only_networks_with_local_endpoints() {
    let cluster = Cluster::new(2);
    cluster.overlay("n", &["10.9.0.0/24"], &[]);
    cluster.overlay("m", &["10.8.0.0/24"], &[]);
    cluster.await_network("n");
    cluster.await_network("m");
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    for (network, sandbox) in [("n", "n1"), ("n", "n2"), ("m", "m1")] {
        a.attach(network, sandbox).unwrap();
    }
    let known = || b.engine().gauges().remote_endpoints;
    assert_eq!(known(), 0);
    let listed = b.engine().networks();
    let of = |name: &str| listed.iter().find(|n| n.name == name).unwrap();
    assert_eq!((of("n").endpoints.len(), of("n").peers, of("n").subnets[0].ips_in_use), (2, 2, 5));
    assert_eq!((b.engine().endpoints().len(), known()), (3, 0), "endpoints should be listed but not cached");
    let hosts = b.engine().hosts();
    assert_eq!(hosts.iter().map(|host| host.endpoints).sum::<usize>(), 3);
    assert!(b.engine().prune_networks().unwrap().removed.is_empty(), "networks in use must not be pruned");

    // The first attach loads the network's remote endpoints before the new endpoint can send traffic.
    let first = b.attach("n", "n3").unwrap();
    assert_eq!(known(), 2);
    assert_eq!(b.peers("n").unwrap().len(), 4, "each peer needs a neighbor entry and an FDB entry");
    assert!(a.engine().endpoints().iter().all(|other| other.id == first.id || other.addresses != first.addresses));
    a.attach("n", "n4").unwrap();
    a.attach("m", "m2").unwrap();
    until!("host b observes n4", known() == 3);
    b.restart();
    assert_eq!(known(), 3);
}

#[test]
fn address_counts_do_not_depend_on_the_watch() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    let network = spec("overlay", "n", &["10.9.0.0/24"], &[("via", "10.9.0.50")]);
    a.engine().create_network(&NetworkSpec { internal: true, ..network }).unwrap();
    cluster.await_network("n");
    let gateway = EndpointSpec { ip: "10.9.0.50".parse().ok(), ..EndpointSpec::default() };
    a.attach_as("n", "gateway", gateway).unwrap();
    a.attach("n", "client").unwrap();
    assert_eq!(b.engine().network("n").unwrap().subnets, a.engine().network("n").unwrap().subnets);
}

#[test]
fn record_of_an_attach_that_timed_out_is_deleted_after_a_restart() {
    let cluster = Cluster::new(2);
    cluster.overlay("n", &["10.9.0.0/24"], &[]);
    cluster.await_network("n");
    let host = &cluster.hosts[1];

    // The store commits the record, but the host sees only an outage, and has no other reason to watch the network.
    host.connection.lose_next_response(true);
    host.attach("n", "n1").unwrap_err();
    assert_eq!(cluster.records().len(), 1);

    host.stop();
    host.connection.set(Condition::Healthy);
    host.start();
    until!("the record is deleted", cluster.records().is_empty());
    cluster.assert_claims();
    assert_eq!(host.findings(), [""; 0]);
}
