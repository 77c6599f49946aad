//! Tests the `failover` option, which lets a static address move away from a failed host.

use model::request::EndpointSpec;
use model::view::HostState;
use model::{ErrorCode, FindingCode};
use testkit::until;

use crate::assert_error;
use crate::fixture::audit::audit;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;

const SUBNET: &str = "10.9.0.0/24";
const IP: &str = "10.9.0.50";
const MAC: &str = "02:00:5e:00:53:01";

fn request(ip: Option<&str>, mac: Option<&str>) -> EndpointSpec {
    EndpointSpec { ip: ip.map(Into::into), mac_address: mac.map(Into::into), ..EndpointSpec::default() }
}

/// Creates the network `n` on two hosts, and attaches `old` on the second one.
fn setup(driver: &str, failover: &str, endpoint: EndpointSpec) -> Cluster {
    let cluster = Cluster::new(2);
    let parent: &[_] = if driver == "overlay" { &[] } else { &[("parent", "eth0")] };
    let options = [parent, &[("failover", failover)]].concat();
    cluster.hosts[0].engine().create_network(&spec(driver, "n", &[SUBNET], &options)).unwrap();
    cluster.await_network("n");
    cluster.hosts[1].attach_as("n", "old", endpoint).unwrap();
    // The store reserves no MAC addresses on a LAN, so the first host rejects one only once it has seen the record.
    until!(cluster.hosts[0].engine().endpoints().len() == 1);
    cluster
}

fn await_status(observer: &TestHost, target: &TestHost, status: HostState) {
    until!(observer.engine().hosts().iter().any(|host| host.name == target.name && host.status == status));
}

#[test]
fn address_moves_and_returning_host_gives_it_up() {
    for (driver, ip, mac, is_partition) in [
        ("macvlan", Some(IP), Some(MAC), false),
        ("macvlan", Some(IP), None, true),
        ("macvlan", None, Some(MAC), true),
        ("overlay", Some(IP), Some(MAC), true),
        ("overlay", Some(IP), None, false),
    ] {
        let cluster = setup(driver, "true", request(ip, mac));
        let [new, old] = &cluster.hosts[..] else { unreachable!() };
        new.attach_as("n", "new", request(ip, mac)).unwrap_err();
        if is_partition {
            old.disconnect_store()
        } else {
            old.stop()
        }
        old.end_lease();
        await_status(new, old, HostState::Failed);
        // If the old endpoint has a dynamic IP address, only its MAC address moves.
        new.attach_as("n", "new", request(Some(IP), mac)).unwrap();
        assert!(new.engine().events_since(model::Timestamp(0)).iter().any(|event| event.action == "failover"));
        if is_partition {
            old.reconnect_store()
        } else {
            old.start()
        }
        until!(old.links_in("old").is_empty() && old.local_endpoints().is_empty());
        until!(audit(&old.engine()).iter().any(|found| found.code == FindingCode::EndpointEvicted));
        assert_eq!(new.local_endpoints().len(), 1, "{driver} {ip:?} {mac:?}");
        cluster.assert_claims();
    }
}

#[test]
fn returning_host_keeps_address_that_is_free_again() {
    let cluster = setup("overlay", "true", request(Some(IP), None));
    let [new, old] = &cluster.hosts[..] else { unreachable!() };
    old.disconnect_store();
    old.end_lease();
    await_status(new, old, HostState::Failed);
    // Docker requests the address before it creates the endpoint.
    let pool = SUBNET.parse().unwrap();
    new.engine().runtimes().request_container_address(&pool, IP.parse().ok(), &[]).unwrap();
    new.engine().runtimes().release_address(&pool, IP.parse().unwrap()).unwrap();
    assert_eq!(cluster.records(), []);
    old.reconnect_store();
    until!(cluster.records().len() == 1);
    assert_eq!(old.links_in("old").len(), 2);
    cluster.assert_claims();
}

#[test]
fn partitioned_host_does_not_reuse_address() {
    let cluster = setup("overlay", "true", request(Some(IP), None));
    let old = &cluster.hosts[1];
    old.disconnect_store();
    old.detach("n", "old").unwrap();
    let error = old.attach_as("n", "again", request(Some(IP), None)).unwrap_err();
    assert_error(&error, ErrorCode::StoreUnreachable, &["failover"]);
}

#[test]
fn error_names_host_and_fix_while_address_cannot_move() {
    for (failover, status, ip, mac, code, fix) in [
        (
            "false",
            HostState::Failed,
            Some(IP),
            None,
            ErrorCode::AddressInUse,
            "`trunkline cluster remove --force host2`",
        ),
        ("false", HostState::Failed, None, Some(MAC), ErrorCode::MacInUse, "-o failover=true n`"),
        ("true", HostState::Unknown, Some(IP), None, ErrorCode::AddressInUse, "shows it as failed"),
    ] {
        let cluster = setup("macvlan", failover, request(Some(IP), Some(MAC)));
        let [new, old] = &cluster.hosts[..] else { unreachable!() };
        new.kernel.set_answering(old.vtep, status == HostState::Unknown);
        old.stop();
        old.end_lease();
        await_status(new, old, status);
        assert_error(&new.attach_as("n", "new", request(ip, mac)).unwrap_err(), code, &["host2", fix]);
        assert_eq!(cluster.records().len(), 1);
    }
}
