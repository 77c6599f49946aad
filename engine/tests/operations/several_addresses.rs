//! Tests subnets with several ranges, and endpoints with several addresses of one family.

use model::request::EndpointSpec;
use model::view::EndpointView;
use model::{ErrorCode, NetworkSpec};
use trunkline_engine::{PoolRequest, RuntimeNetwork};

use crate::assert_error;
use crate::fixture::cluster::Cluster;
use crate::fixture::{TestEngine, spec};

const SUBNETS: &[&str] = &["10.1.0.0/24", "10.2.0.0/24"];
const LAN: &[(&str, &str)] = &[("parent", "eth0")];

/// Requests the static `addresses`, and an address in each subnet.
fn request(addresses: &[&str]) -> EndpointSpec {
    let mut endpoint = EndpointSpec { name: "web".into(), ..EndpointSpec::default() };
    endpoint.add_static_addresses(addresses.iter().map(|address| address.parse().unwrap()));
    endpoint.range_sets = SUBNETS.iter().map(|subnet| vec![subnet.parse().unwrap()]).collect();
    endpoint
}

fn addresses(endpoint: &EndpointView) -> Vec<String> {
    endpoint.addresses.iter().map(|address| address.addr().to_string()).collect()
}

#[test]
fn secondary_addresses_are_claimed_recovered_and_reused() {
    for (driver, options) in
        [("macvlan", LAN), ("ipvlan", &[("parent", "eth0"), ("ipvlan_mode", "l3")]), ("overlay", &[])]
    {
        let cluster = Cluster::new(2);
        let [a, b] = &cluster.hosts[..] else { unreachable!() };
        a.engine().create_network(&spec(driver, "n", SUBNETS, options)).unwrap();
        cluster.await_network("n");
        let first = a.attach_as("n", "c1", request(&[])).unwrap();
        let second = addresses(&first)[1].clone();
        assert!(second.starts_with("10.2.0."), "{driver}: {first:?}");
        a.restart();
        testkit::until!(a.store_reachable());
        for host in [a, b] {
            let taken = EndpointSpec { name: "other".into(), ..request(&["10.1.0.99", &second]) };
            assert_error(&host.attach_as("n", "c2", taken).unwrap_err(), ErrorCode::AddressInUse, &[&second]);
        }
        cluster.assert_claims();
        a.detach("n", "c1").unwrap();
        assert_eq!(a.attach_as("n", "c1", request(&[])).unwrap().addresses, first.addresses, "{driver}");
        assert_eq!(a.findings(), [""; 0], "{driver}");
    }
}

#[test]
fn largest_endpoint_is_reused_during_store_outage() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    host.engine().create_network(&spec("macvlan", "n", SUBNETS, LAN)).unwrap();
    let all: Vec<String> = (10..18).map(|n| format!("10.1.0.{n}")).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    assert_error(&host.attach_as("n", "c", request(&all)).unwrap_err(), ErrorCode::LimitExceeded, &["got 9"]);
    let first = host.attach_as("n", "c", request(&all[1..])).unwrap();
    host.disconnect_store();
    host.detach("n", "c").unwrap();
    // The host has no claim of the first address.
    assert_error(&host.attach_as("n", "c", request(&all[..7])).unwrap_err(), ErrorCode::StoreUnreachable, &[]);
    let second = host.attach_as("n", "c", request(&all[1..])).unwrap();
    assert_eq!(second.addresses, first.addresses);
    host.reconnect_store();
    testkit::until!(cluster.records().iter().any(|record| record.id == second.id));
    cluster.assert_claims();
}

/// Compose defines several ranges by repeating the subnet.
#[test]
fn docker_pools_of_one_subnet_become_its_ranges() {
    let fixture = TestEngine::new();
    let pools = ["10.1.0.8/32", "10.1.0.16/32"].map(|range| {
        let request =
            PoolRequest { subnet: Some(SUBNETS[0].into()), range: Some(range.into()), ..PoolRequest::default() };
        fixture.engine.runtimes().request_pool(&request).unwrap().id
    });
    for pool in &pools {
        fixture.engine.runtimes().request_address(pool, "10.1.0.1".parse().ok(), true).unwrap();
    }
    let gateways = vec!["10.1.0.1".into(); 2];
    let spec = NetworkSpec { gateways, ..spec("macvlan", "n", &[SUBNETS[0]; 2], LAN) };
    fixture
        .engine
        .runtimes()
        .bind_network(&RuntimeNetwork { id: "1".repeat(64), existing: None, spec, creation: None })
        .unwrap();
    let next = |pool| fixture.engine.runtimes().request_address(pool, None, false).map(|address| address.to_string());
    let mut allocated = [next(&pools[0]).unwrap(), next(&pools[0]).unwrap()];
    allocated.sort();
    assert_eq!(allocated, ["10.1.0.16/24", "10.1.0.8/24"]);
    assert_error(&next(&pools[1]).unwrap_err(), ErrorCode::PoolExhausted, &[]);
}
