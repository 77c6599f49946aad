//! Tests that policies and DNS follow the addresses that containers learn from a router.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use ipnet::IpNet;
use kernel::KernelEvent;
use model::dns::DnsUpdate;
use model::view::EndpointView;
use plan::Advertised;
use plan::port_filter::maps::Map;
use policy::view::ApplyPolicies;
use testkit::until;

use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;

const POLICY: &str = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: p}, \
                      spec: {ingress: [{from: [{containerSelector: {}}, {network: lan}]}]}}";

/// Returns two hosts with an isolated container each, and the container of the first.
fn lan(guard: &str) -> (Cluster, EndpointView) {
    let cluster = Cluster::new(2);
    let options = [("parent", "eth0"), ("accept_ra", "true"), ("guard", guard)];
    let engine = cluster.hosts[0].engine();
    engine.create_network(&spec("macvlan", "lan", &["10.9.0.0/24"], &options)).unwrap();
    engine.policies().apply(&ApplyPolicies { source: POLICY.into(), dry_run: false }).unwrap();
    cluster.await_network("lan");

    let web = cluster.hosts[0].attach("lan", "web").unwrap();
    cluster.hosts[1].attach("lan", "db").unwrap();
    (cluster, web)
}

fn advertise(host: &TestHost, endpoint: &EndpointView, addresses: &[Ipv6Addr]) {
    let addresses = addresses.iter().map(|address| IpNet::new((*address).into(), 64).unwrap()).collect();
    host.kernel.advertise(&Advertised { addresses, ..Advertised::default() });
    host.kernel.emit(&KernelEvent::SandboxChanged(endpoint.namespace.clone()));
}

fn is_peer(host: &TestHost, address: Ipv6Addr) -> bool {
    host.kernel.port_filter_entries().keys().any(|key| key.map == Map::Peers && key.bytes.ends_with(&address.octets()))
}

fn resolves(host: &TestHost, address: Ipv6Addr) -> bool {
    let updates = host.engine().subscribe_names().next(Duration::ZERO).unwrap();
    updates.iter().any(|it| matches!(it, DnsUpdate::Endpoint(record) if record.addresses.contains(&address.into())))
}

#[test]
fn every_host_follows_a_new_prefix() {
    let (cluster, web) = lan("false");
    let [own, other] = &cluster.hosts[..] else { unreachable!() };
    let [old, new] = ["2001:db8:1::5", "2001:db8:2::5"].map(|address| address.parse().unwrap());

    for address in [old, new] {
        advertise(own, &web, &[address]);
        until!(cluster.hosts.iter().all(|host| is_peer(host, address) && resolves(host, address)));
    }
    until!(!is_peer(other, old) && !resolves(other, old));

    own.restart();
    assert!(is_peer(own, new) && !is_peer(own, old));
    let expected: [IpNet; 2] = ["10.9.0.0/24", "2001:db8:2::/64"].map(|prefix| prefix.parse().unwrap());
    assert_eq!(own.engine().policies().compiled().subnets()["lan"], expected);
}

#[test]
fn guarded_container_cannot_claim_the_address_of_a_neighbor() {
    let (cluster, web) = lan("true");
    let host = &cluster.hosts[0];
    let IpAddr::V6(link_local) = plan::overlay::link_local(web.mac.unwrap()) else { unreachable!() };
    let [.., a, b, c, d] = link_local.segments();
    let own = Ipv6Addr::new(0x2001, 0xdb8, 1, 0, a, b, c, d);
    let foreign = "2001:db8:1::5".parse().unwrap();

    advertise(host, &web, &[foreign, own]);
    until!(is_peer(host, own) && resolves(host, own));
    assert!(!is_peer(host, foreign) && !resolves(host, foreign));
}
