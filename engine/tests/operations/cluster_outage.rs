//! Tests behavior when the shared store is unreachable, hangs, loses responses, or is restored from a backup.

use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use model::ErrorCode;
use model::request::EndpointSpec;
use testkit::until;
use trunkline_engine::{Error, Kind, PoolId, RuntimeEndpoint, RuntimeNetwork};

use crate::assert_error;
use crate::fixture::cluster::{Cluster, Condition};
use crate::fixture::spec;

const NET: &[&str] = &["10.9.0.0/24"];
/// How long a hung store blocks a call. It outlasts any test in which only background threads wait for it.
const HANG: Duration = Duration::from_secs(240);

#[test]
fn outage_keeps_endpoints_and_defers_release() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    a.attach("n", "c0").unwrap();
    a.attach("n", "c1").unwrap();
    let d0 = b.attach("n", "d0").unwrap();
    cluster.converge("n");
    a.disconnect_store();
    assert!(a.has_peer("n", &d0));
    assert!(a.links_in("c0").len() == 2);
    let error = a.attach("n", "c2").unwrap_err();
    assert_error(&error, ErrorCode::StoreUnreachable, &[]);
    assert!(a.engine().create_network(&spec("overlay", "m", &[], &[])).is_err());
    assert!(a.links_in("c2").is_empty());
    a.detach("n", "c0").unwrap();
    assert!(a.links_in("c0").is_empty());
    assert_eq!(b.engine().endpoints().len(), 3, "the release should be deferred");
    a.reconnect_store();
    cluster.converge("n");
    until!("host b observes the change", b.engine().endpoints().len() == 2);
    cluster.assert_claims();
    until!("check reports no findings", a.findings().is_empty());
    // The detached endpoint's address can be reused.
    let requested = EndpointSpec { ip: Some("10.9.0.2".into()), ..EndpointSpec::default() };
    b.attach_as("n", "d1", requested).unwrap();
    cluster.converge("n");
}

/// A runtime tries to start its containers only once after boot, possibly before the store is up.
#[test]
fn attach_waits_for_store_after_boot() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    cluster.overlay("n", NET, &[]);
    let binding = RuntimeNetwork {
        id: "d0c0".repeat(16),
        existing: Some("n".into()),
        spec: spec("overlay", "", NET, &[]),
        creation: None,
    };
    a.engine().runtimes().bind_network(&binding).unwrap();
    a.stop();
    a.connection.set(Condition::Disconnected);
    *a.store_startup_timeout.lock().unwrap() = Duration::from_secs(60);
    a.start();
    let engine = a.engine();
    let pool = "10.9.0.0/24".parse().unwrap();
    std::thread::scope(|scope| {
        let attached = scope.spawn(|| a.attach("n", "c0"));
        let claimed = scope.spawn(|| engine.runtimes().request_address(&pool, None, false));
        std::thread::sleep(Duration::from_millis(100));
        assert!(!attached.is_finished());
        assert!(!claimed.is_finished());
        a.connection.set(Condition::Healthy);
        attached.join().unwrap().unwrap();
        claimed.join().unwrap().unwrap();
    });
    // After the first successful connection, requests wait only as long as a leader election can take.
    a.disconnect_store();
    assert_eq!(a.attach("n", "c1").unwrap_err().kind(), Kind::Unavailable);
}

#[test]
fn claimed_address_is_reused_during_outage() {
    for (restart_offline, restart_online, detach_again) in
        [(false, false, false), (true, false, false), (false, true, false), (true, true, true), (false, false, true)]
    {
        let case =
            format!("restart offline {restart_offline}, restart online {restart_online}, detached {detach_again}");
        let cluster = Cluster::new(2);
        let [a, b] = &cluster.hosts[..] else { unreachable!() };
        cluster.overlay("n", NET, &[]);
        let c0 = a.attach("n", "c0").unwrap();
        b.attach("n", "d0").unwrap();
        cluster.converge("n");
        a.disconnect_store();
        a.detach("n", "c0").unwrap();
        if restart_offline {
            a.restart();
        }
        let c1 = a.attach("n", "c1").unwrap_or_else(|e| panic!("{case}: {e}"));
        assert_eq!(c1.addresses, c0.addresses, "{case}");
        assert!(a.attach("n", "c2").is_err(), "{case}: only one address is reusable offline");
        if restart_offline {
            a.restart();
            assert_eq!(a.local_endpoints().len(), 1, "{case}");
        }
        if detach_again {
            a.detach("n", "c1").unwrap();
        }
        if restart_online {
            a.stop();
            a.connection.set(Condition::Healthy);
            a.start();
        } else {
            a.reconnect_store();
        }
        let remaining = usize::from(!detach_again);
        until!("the deferred writes are committed", cluster.records().len() == 1 + remaining);
        cluster.converge("n");
        cluster.assert_claims();
        assert_eq!(a.local_endpoints().len(), remaining, "{case}");
        assert_eq!(a.links_in("c1").len(), 2 * remaining, "{case}");
        until!(a.is_published());
        until!("check reports no findings", a.findings().is_empty() && a.intents() == 0);
        if !detach_again {
            a.detach("n", "c1").unwrap();
        }
        cluster.converge("n");
        cluster.assert_claims();
        b.detach("n", "d0").unwrap();
        until("all hosts observe the removal", || cluster.hosts.iter().all(|h| h.engine().endpoints().is_empty()));
        b.engine().remove_network("n").unwrap();
        until("all hosts observe the removal", || !a.has_network("n"));
        cluster.assert_no_leaks();
    }
}

/// Two networks on one LAN share an address space. An address reused offline must stay with the right network.
#[test]
fn address_reused_offline_can_be_released_after_outage() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    let networks = ["lan", "sibling"];
    for network in networks {
        a.engine().create_network(&spec("macvlan", network, NET, &[("parent", "eth0")])).unwrap();
    }
    let fixed = |last: usize| EndpointSpec { ip: Some(format!("10.9.0.{}", 50 + last)), ..EndpointSpec::default() };
    let each = |act: &dyn Fn(usize, &str)| networks.iter().enumerate().for_each(|(n, network)| act(n, network));
    let attach = |n: usize, network: &str| drop(a.attach_as(network, network, fixed(n)).unwrap());
    let detach = |_: usize, network: &str| drop(a.detach(network, network).unwrap());
    each(&attach);
    a.disconnect_store();
    each(&detach);
    each(&attach);
    a.restart();
    each(&detach);
    each(&attach);
    a.reconnect_store();
    until("the deferred writes are committed", || a.is_published());
    cluster.assert_claims();
    for _ in 0..2 {
        each(&detach);
        each(&attach);
    }
}

/// Containers that are re-created during an outage can swap names and addresses.
#[test]
fn endpoints_recreated_offline_survive_reconnect() {
    for restart in [false, true] {
        let cluster = Cluster::new(2);
        let [a, b] = &cluster.hosts[..] else { unreachable!() };
        cluster.overlay("n", NET, &[]);
        let names = ["t0", "t1", "t2", "t3", "t4"];
        let named = |name: &str| EndpointSpec { name: name.into(), ..EndpointSpec::default() };
        let before: Vec<_> = names.iter().map(|name| a.attach_as("n", name, named(name)).unwrap()).collect();
        cluster.converge("n");
        a.disconnect_store();
        for name in &names {
            drop(a.detach("n", name).unwrap());
        }
        // One endpoint gets its previous address, three swap addresses, and one uses a new name.
        let same = a.attach_as("n", "t2", named("t2")).unwrap();
        assert_eq!(same.addresses, before[2].addresses);
        for (name, previous) in [("t0", 3), ("t3", 1), ("t1", 0), ("new", 4)] {
            let ip = Some(before[previous].addresses[0].addr().to_string());
            a.attach_as("n", name, EndpointSpec { ip, ..named(name) }).unwrap();
        }
        // Meanwhile, host b takes the new name, which is still free in the store.
        b.attach_as("n", "elsewhere", named("new")).unwrap();
        let links = a.kernel.counts().links_deleted;
        let local = a.local_endpoints().len();
        if restart {
            a.restart();
        }
        a.reconnect_store();
        until("the deferred writes are committed", || a.is_published());
        cluster.converge("n");
        cluster.assert_claims();
        assert_eq!((a.kernel.counts().links_deleted, a.local_endpoints().len()), (links, local), "restart {restart}");
        let names = || -> std::collections::BTreeSet<String> {
            a.local_endpoints().into_iter().map(|e| e.name).filter(|name| !name.starts_with("ep-")).collect()
        };
        let kept = ["t0", "t1", "t2", "t3"].map(str::to_owned).into();
        until!("the endpoint with the conflicting name is renamed", names() == kept);
        until!("check reports no findings", a.findings().is_empty() && a.intents() == 0);
        // A name released during an outage can be reused immediately after reconnecting.
        a.disconnect_store();
        a.detach("n", "t1").unwrap();
        a.reconnect_store();
        a.attach_as("n", "again", named("t1")).unwrap();
        cluster.converge("n");
    }
}

/// After a power loss, Docker may start containers before the store is reachable. It deletes its old endpoints,
/// requests each address before identifying the endpoint, and does not retry.
#[test]
fn docker_starts_containers_during_outage() {
    const NETWORK: &str = "d0c0000000000000000000000000000000000000000000000000000000000001";
    let pool: PoolId = "10.9.0.0/24".parse().unwrap();
    let sandbox = Path::new("/run/netns/absent");
    for restart in [false, true] {
        let cluster = Cluster::new(2);
        let [a, b] = &cluster.hosts[..] else { unreachable!() };
        cluster.overlay("n", NET, &[]);
        let binding = RuntimeNetwork {
            id: NETWORK.into(),
            existing: Some("n".into()),
            spec: spec("overlay", "", NET, &[]),
            creation: None,
        };
        a.engine().runtimes().bind_network(&binding).unwrap();
        let start = |container: &str| {
            let address = a.engine().runtimes().request_address(&pool, None, false)?;
            if restart {
                a.restart();
            }
            let ipnet::IpNet::V4(addr) = address else { unreachable!() };
            let requested = RuntimeEndpoint { addr: Some(addr), ..RuntimeEndpoint::default() };
            a.engine().runtimes().create_endpoint(NETWORK, container, &requested)?;
            a.engine().runtimes().join_endpoint(container, sandbox)?;
            Ok::<_, Error>(address.addr())
        };
        let clean_up = |container: &str, address| {
            a.engine().runtimes().leave_endpoint(container).unwrap();
            a.engine().runtimes().delete_endpoint(container).unwrap();
            a.engine().runtimes().release_address(&pool, address).unwrap();
        };
        let previous = [start("first").unwrap(), start("second").unwrap()];
        cluster.converge("n");
        a.disconnect_store();
        for (container, address) in ["first", "second"].into_iter().zip(previous) {
            clean_up(container, address);
        }
        let current = [start("third").unwrap(), start("fourth").unwrap()];
        let sorted = |mut addresses: [IpAddr; 2]| {
            addresses.sort();
            addresses
        };
        assert_eq!(sorted(current), sorted(previous), "restart {restart}");
        assert_eq!(start("fifth").unwrap_err().kind(), Kind::Unavailable, "only two addresses are reusable offline");
        // An address that a runtime reserves and then releases unused becomes available to any local endpoint.
        clean_up("fourth", current[1]);
        let spare = a.engine().runtimes().request_address(&pool, None, false).unwrap();
        assert!(a.attach("n", "c").is_err(), "the address is reserved for Docker");
        a.engine().runtimes().release_address(&pool, spare.addr()).unwrap();
        assert_eq!(a.attach("n", "c").unwrap().addresses, [spare]);
        a.reconnect_store();
        until("the deferred writes are committed", || a.is_published());
        cluster.converge("n");
        cluster.assert_claims();
        assert_eq!(a.local_endpoints().len(), 2);
        until!("check reports no findings", a.findings().is_empty() && a.intents() == 0);
        a.detach("n", "c").unwrap();
        clean_up("third", current[0]);
        until!("all endpoints are released", b.engine().endpoints().is_empty());
        a.engine().runtimes().unbind_network(NETWORK).unwrap();
        b.engine().remove_network("n").unwrap();
        until("all hosts observe the removal", || !a.has_network("n"));
        cluster.assert_no_leaks();
    }
}

/// During an outage, an external device may take an address that this host still has a claim on.
#[test]
fn offline_reuse_skips_address_taken_by_external_device() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    a.engine().create_network(&spec("macvlan", "n", NET, &[("parent", "eth0")])).unwrap();
    let [c0, c1] = ["c0", "c1"].map(|container| a.attach("n", container).unwrap().addresses[0].addr());
    a.disconnect_store();
    a.detach("n", "c0").unwrap();
    a.detach("n", "c1").unwrap();
    a.kernel.add_neighbor(&"eth0".parse().unwrap(), c0, "02:00:00:00:00:05".parse().unwrap());
    let requested = EndpointSpec { ip: Some(c0.to_string()), ..EndpointSpec::default() };
    let error = a.attach_as("n", "c2", requested.clone()).unwrap_err();
    assert_error(&error, ErrorCode::AddressInUse, &["02:00:00:00:00:05"]);
    assert_eq!(a.attach("n", "c3").unwrap().addresses[0].addr(), c1);
    assert_eq!(a.attach("n", "c4").unwrap_err().kind(), Kind::Unavailable);
    a.kernel.remove_neighbor(&"eth0".parse().unwrap(), c0);
    assert_eq!(a.attach_as("n", "c2", requested).unwrap().addresses[0].addr(), c0);
}

/// The DHCP server offers a restarted Docker container its previous address, which must not count as a conflict.
#[test]
fn dhcp_address_is_reused_during_outage() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    let network = "d0c0".repeat(16);
    let pool = (100..104).map(|last| [192, 0, 2, last].into());
    let server = Arc::new(Mutex::new(dhcp::fake::Server::new("192.0.2.1/24".parse().unwrap(), pool)));
    let responder = Arc::clone(&server);
    a.kernel.add_machine(&"eth0".parse().unwrap(), move |frame| responder.lock().unwrap().respond(frame));
    let lan = spec("macvlan", "n", &[], &[("parent", "eth0"), ("dhcp", "true")]);
    a.engine()
        .runtimes()
        .bind_network(&RuntimeNetwork { id: network.clone(), existing: None, spec: lan, creation: None })
        .unwrap();
    let requested = RuntimeEndpoint { mac: "02:00:00:00:00:07".parse().ok(), ..RuntimeEndpoint::default() };
    let previous = a.engine().runtimes().create_endpoint(&network, "c", &requested).unwrap();
    let any = RuntimeEndpoint::default();
    let other = a.engine().runtimes().create_endpoint(&network, "d", &any).unwrap();
    a.disconnect_store();
    for restart in [false, true] {
        a.engine().runtimes().delete_endpoint("c").unwrap();
        if restart {
            a.restart();
        }
        assert_eq!(
            a.engine().runtimes().create_endpoint(&network, "c", &requested).unwrap(),
            previous,
            "restart {restart}"
        );
    }
    // Docker uses a new endpoint ID on every start and specifies no MAC address by default.
    a.engine().runtimes().delete_endpoint("d").unwrap();
    assert_eq!(a.engine().runtimes().create_endpoint(&network, "e", &any).unwrap(), other);
    assert!(!format!("{:?}", server.lock().unwrap().received).contains("Decline"));
}

/// A `docker run --ip` address stays reserved after a power loss regardless of container start order, both during the
/// store outage and immediately after it.
#[test]
fn static_address_stays_reserved_during_outage() {
    let network = "d0c0".repeat(16);
    let pool: PoolId = "10.9.0.0/24".parse().unwrap();
    for reconnect in [false, true] {
        let cluster = Cluster::new(1);
        let a = &cluster.hosts[0];
        cluster.overlay("n", NET, &[]);
        let binding = RuntimeNetwork {
            id: network.clone(),
            existing: Some("n".into()),
            spec: spec("overlay", "", NET, &[]),
            creation: None,
        };
        a.engine().runtimes().bind_network(&binding).unwrap();
        let start = |container: &str, ip: Option<&str>| {
            let address = a.engine().runtimes().request_address(&pool, ip.map(|ip| ip.parse().unwrap()), false)?;
            let ipnet::IpNet::V4(addr) = address else { unreachable!() };
            let requested = RuntimeEndpoint { addr: Some(addr), ..RuntimeEndpoint::default() };
            a.engine().runtimes().create_endpoint(&network, container, &requested)?;
            Ok::<_, Error>(address.addr().to_string())
        };
        let fixed = ["10.9.0.20", "10.9.0.21", "10.9.0.22"];
        let previous = start("any", None).unwrap();
        for ip in fixed {
            start(ip, Some(ip)).unwrap();
        }
        a.disconnect_store();
        for (container, ip) in fixed.iter().zip(fixed).chain([(&"any", previous.as_str())]) {
            a.engine().runtimes().delete_endpoint(container).unwrap();
            a.engine().runtimes().release_address(&pool, ip.parse().unwrap()).unwrap();
        }
        assert_eq!(start("new", None).unwrap(), previous);
        assert_eq!(start("another", None).unwrap_err().kind(), Kind::Unavailable);
        assert!(a.attach("n", "c").is_err());
        if reconnect {
            a.reconnect_store();
        }
        for ip in fixed {
            assert_eq!(start(&format!("new{ip}"), Some(ip)).unwrap(), ip, "reconnect {reconnect}");
        }
    }
}

/// The store commits an endpoint that reused an address offline, but the response is lost. That endpoint is then
/// detached, and a third one reuses the address.
#[test]
fn address_is_reused_again_after_lost_commit_response() {
    for (restart, loses_deletion) in [(false, false), (true, false), (false, true), (true, true)] {
        let cluster = Cluster::new(1);
        let a = &cluster.hosts[0];
        cluster.overlay("n", NET, &[]);
        let first = a.attach("n", "c0").unwrap();
        a.disconnect_store();
        a.detach("n", "c0").unwrap();
        a.attach("n", "c1").unwrap();
        if !loses_deletion {
            // Otherwise, the first transaction deletes the record of c0.
            cluster.server.delete(&["endpoint"]);
        }
        a.connection.lose_next_response(true);
        a.connection.set(Condition::Healthy);
        let second = || cluster.records().iter().map(|r| r.id != first.id).eq((!loses_deletion).then_some(true));
        until("the transaction commits and its response is lost", || second() && !a.store_reachable());
        a.detach("n", "c1").unwrap();
        if restart {
            a.restart();
        }
        let last = a.attach("n", "c2").unwrap();
        assert_eq!(last.addresses, first.addresses);
        a.reconnect_store();
        until("the deferred writes are committed", || a.is_published());
        cluster.converge("n");
        cluster.assert_claims();
        assert!(a.local_endpoints().iter().any(|e| e.id == last.id), "restart {restart}");
        assert!(a.links_in("c2").len() == 2, "restart {restart}");
        until!("check reports no findings", a.findings().is_empty() && a.intents() == 0);
    }
}

#[test]
fn lost_attach_or_detach_response_leaks_nothing() {
    for takes_effect in [false, true] {
        for detach in [false, true] {
            let case = format!("takes effect {takes_effect}, detach {detach}");
            let cluster = Cluster::new(2);
            let [a, b] = &cluster.hosts[..] else { unreachable!() };
            cluster.overlay("n", NET, &[]);
            b.attach("n", "d0").unwrap();
            if detach {
                a.attach("n", "c0").unwrap();
            }
            cluster.converge("n");
            a.connection.lose_next_response(takes_effect);
            if detach {
                a.detach("n", "c0").unwrap_or_else(|e| panic!("{case}: {e}"));
            } else {
                let error = a.attach("n", "c0").unwrap_err();
                assert_eq!(error.kind(), Kind::Unavailable, "{case}: {error}");
                assert_error(&error, ErrorCode::StoreUnreachable, &["network n:", "commit"]);
            }
            assert!(a.links_in("c0").is_empty(), "{case}");
            // The address must not be reused, because it may be unclaimed or belong to another host by now.
            assert!(a.attach("n", "c1").is_err(), "{case}");
            a.reconnect_store();
            until!("only d0 is left", cluster.records().len() == 1);
            cluster.converge("n");
            cluster.assert_claims();
            until!("check reports no findings", a.findings().is_empty() && a.intents() == 0);
            assert_eq!(a.namespaces(), 0, "{case}");
            a.attach("n", "c2").unwrap();
            cluster.converge("n");
        }
    }
}

#[test]
fn network_creation_rolls_back_after_lost_response() {
    for takes_effect in [false, true] {
        let cluster = Cluster::new(2);
        let [a, b] = &cluster.hosts[..] else { unreachable!() };
        a.connection.lose_next_response(takes_effect);
        a.engine().create_network(&spec("overlay", "n", NET, &[])).unwrap_err();
        a.reconnect_store();
        until("the creation is rolled back", || {
            a.intents() == 0 && cluster.server.keys().iter().all(|k| !k.starts_with("network"))
        });
        // Host b rejects the name until its watch has delivered the deletion.
        until!("the name is free", b.engine().create_network(&spec("overlay", "n", NET, &[])).is_ok());
        cluster.await_network("n");
        b.attach("n", "d0").unwrap();
        a.attach("n", "c0").unwrap();
        cluster.converge("n");
    }
}

#[test]
fn engine_starts_from_cached_snapshot_during_outage() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    a.attach("n", "c0").unwrap();
    a.attach("n", "c1").unwrap();
    let d0 = b.attach("n", "d0").unwrap();
    cluster.converge("n");
    a.detach("n", "c1").unwrap();
    // The cached snapshot is written asynchronously.
    until!("the cached snapshot is written", a.local.list("cache/endpoint/").unwrap().0.len() == 2);
    a.connection.set(Condition::Disconnected);
    let before = a.kernel.counts();
    a.restart();
    assert!(a.has_network("n"));
    assert!(a.local_endpoints().len() == 1);
    assert!(a.has_peer("n", &d0));
    assert!(a.links_in("c0").len() == 2);
    assert!(a.links_in("c1").is_empty());
    assert_eq!(a.kernel.counts().links_deleted, before.links_deleted);
    let d1 = b.attach("n", "d1").unwrap();
    assert!(!a.has_peer("n", &d1));
    a.reconnect_store();
    cluster.converge("n");
    assert!(a.has_peer("n", &d1));
    until!("check reports no findings", a.findings().is_empty());
}

#[test]
fn hung_store_does_not_block_local_operations() {
    let (cluster, d0) = Cluster::with_two_endpoints();
    let [a, _] = &cluster.hosts[..] else { unreachable!() };
    a.connection.set(Condition::Hangs(HANG));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| a.attach("n", "c1"));
        until!(a.connection.has_blocked_transaction());
        assert_eq!(a.engine().networks().len(), 1);
        assert_eq!(a.engine().endpoints().len(), 3 - 1);
        let overlay_netns = a.overlay_netns("n").unwrap();
        a.kernel.remove_peer_entry(&overlay_netns.id, &crate::fixture::cluster::neighbor_key(&d0));
        until("the deleted entry is restored", || a.has_peer("n", &d0));
        assert!(!waiting.is_finished());

        a.connection.set(Condition::Hangs(Duration::ZERO));
        let error = waiting.join().unwrap().unwrap_err();
        assert_error(&error, ErrorCode::StoreUnreachable, &["network n:", "timed out"]);
    });

    a.connection.set(Condition::Hangs(HANG));
    assert!(a.attach("n", "c1").is_err());
    a.detach("n", "c0").unwrap();
    assert!(!a.connection.has_outwaited_hang.load(Ordering::SeqCst), "an operation waited for a store that is down");
    a.connection.set(Condition::Slow(Duration::from_millis(20)));
    until!("the deferred detach is committed", cluster.records().len() == 1);
    a.attach("n", "c3").unwrap();
    cluster.converge("n");
    cluster.assert_claims();
    until!("check reports no findings", a.findings().is_empty() && a.intents() == 0);
}

#[test]
fn hosts_update_store_restored_from_backup() {
    let cluster = Cluster::new(3);
    let [a, b, c] = &cluster.hosts[..] else { unreachable!() };
    cluster.overlay("n", NET, &[]);
    cluster.overlay("old", &["10.10.0.0/24"], &[]);
    a.attach("n", "c0").unwrap();
    a.attach("n", "gone").unwrap();
    b.attach("n", "d0").unwrap();
    cluster.converge("n");
    let copy = cluster.server.snapshot();
    // After the backup, remove and add endpoints, and replace one network with another on the same subnet.
    a.detach("n", "gone").unwrap();
    c.engine().remove_network("old").unwrap();
    until("all hosts observe the removal", || cluster.hosts.iter().all(|h| !h.has_network("old")));
    // A network disappears from listings before its subnet is free.
    until!(a.engine().create_network(&spec("overlay", "new", &["10.10.0.0/24"], &[])).is_ok());
    cluster.await_network("new");
    b.attach("new", "d1").unwrap();
    c.attach("new", "e0").unwrap();
    c.attach("n", "e1").unwrap();
    for network in ["n", "new"] {
        cluster.converge(network);
    }
    let before = cluster.records().len();
    let peers: Vec<_> = cluster.hosts.iter().map(|h| h.peers("n")).collect();
    cluster.server.restore(&copy);
    until!("every host restores its records", cluster.records().len() == before);
    until("all hosts converge", || {
        cluster.server.keys().iter().filter(|k| k.starts_with("network/")).count() == 2
            && cluster.differences("n").is_empty()
            && cluster.differences("new").is_empty()
    });
    assert_eq!(cluster.hosts.iter().map(|h| h.peers("n")).collect::<Vec<_>>(), peers);
    cluster.assert_claims();
    until("all hosts are registered", || {
        cluster.hosts.iter().all(|h| h.engine().hosts().iter().all(|x| x.status == model::view::HostState::Alive))
    });
    b.attach("n", "d9").unwrap();
    a.attach("new", "c9").unwrap();
    for network in ["n", "new"] {
        cluster.converge(network);
    }
    for host in &cluster.hosts {
        until!("check reports no findings", host.findings().is_empty());
    }
}

#[test]
fn operations_fail_fast_when_store_is_unhealthy() {
    let cluster = Cluster::new(1);
    let a = &cluster.hosts[0];
    cluster.overlay("n", NET, &[]);
    a.attach("n", "c0").unwrap();
    a.connection.set(Condition::Hangs(HANG));
    a.connection.set_health_error(Some("192.168.56.2:2379: connection refused"));
    let attach = a.attach("n", "c1").unwrap_err();
    let create = a.engine().create_network(&spec("overlay", "m", &[], &[])).unwrap_err();
    for (name, error) in [("n", attach), ("m", create)] {
        assert_error(
            &error,
            ErrorCode::StoreUnreachable,
            &[&format!("network {name}:"), "192.168.56.2:2379: connection refused"],
        );
    }
    a.detach("n", "c0").unwrap();
    assert!(!a.connection.has_outwaited_hang.load(Ordering::SeqCst), "an operation waited for an unhealthy store");
    a.connection.set_health_error(None);
    a.connection.set(Condition::Healthy);
    until!("the deferred detach is committed", cluster.records().is_empty());
    until!("attach succeeds again", a.attach("n", "c1").is_ok());
    cluster.converge("n");
}
