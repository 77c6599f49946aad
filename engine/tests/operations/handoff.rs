//! Tests the Docker-style request sequence, in which a runtime requests a pool, network, address and endpoint, and then
//! takes over the link.
//!
//! Failures and crashes are injected at every step of every request. A retry must succeed, and teardown must leak
//! nothing.

use std::path::Path;
use std::sync::mpsc::{self, TryRecvError};

use kernel::Kernel;
use model::request::EndpointSpec;
use plan::Route;
use testkit::until;
use trunkline_engine::{Error, PoolId, PoolRequest, RuntimeEndpoint, RuntimeNetwork};

use crate::fixture::faults::{Component, Fault, arm, count, disarm};
use crate::fixture::{TestEngine, spec};

const NETWORK: &str = "d0c0000000000000000000000000000000000000000000000000000000000001";
const ENDPOINT: &str = "e1d0000000000000000000000000000000000000000000000000000000000001";
const REQUEST_COUNT: usize = 12;

fn pool() -> PoolId {
    "10.1.0.0/24,10.1.0.128/25".parse().unwrap()
}

fn send_request(fixture: &TestEngine, driver: &str, request_index: usize) -> Result<(), Error> {
    let engine = &fixture.engine;
    let gateway = "10.1.0.1".parse().unwrap();
    let address = "10.1.0.140".parse().unwrap();
    let requested = RuntimeEndpoint { addr: "10.1.0.140/24".parse().ok(), ..RuntimeEndpoint::default() };
    let subnet = Some("10.1.0.0/24".into());
    let range = Some("10.1.0.128/25".into());
    let options: &[(&str, &str)] =
        if driver == "macvlan" { &[("parent", "eth0.7"), ("host_access", "true")] } else { &[] };
    let mut network = spec(driver, "", &["10.1.0.0/24"], options);
    network.gateways = vec!["10.1.0.1".into()];
    match request_index {
        0 => engine.runtimes().request_pool(&PoolRequest { subnet, range, ..PoolRequest::default() }).map(drop),
        1 => engine.runtimes().request_address(&pool(), Some(gateway), true).map(drop),
        2 => engine
            .runtimes()
            .bind_network(&RuntimeNetwork { id: NETWORK.into(), existing: None, spec: network, creation: None })
            .map(drop),
        3 => engine.runtimes().request_address(&pool(), Some(address), false).map(drop),
        4 => engine.runtimes().create_endpoint(NETWORK, ENDPOINT, &requested).map(drop),
        5 => engine.runtimes().join_endpoint(ENDPOINT, Path::new("/run/netns/absent")).map(drop),
        6 => engine.runtimes().leave_endpoint(ENDPOINT),
        7 => engine.runtimes().delete_endpoint(ENDPOINT),
        8 => engine.runtimes().release_address(&pool(), address),
        9 => engine.runtimes().unbind_network(NETWORK),
        10 => engine.runtimes().release_address(&pool(), gateway),
        _ => engine.runtimes().release_pool(&pool()),
    }
}

fn inject_fault(
    mut fixture: TestEngine,
    driver: &str,
    request_index: usize,
    part: Component,
    fault: Fault,
    step: usize,
) {
    let case = format!("{driver} request {request_index}, {part:?} step {step}: {fault:?}");
    for earlier in 0..request_index {
        send_request(&fixture, driver, earlier).unwrap();
    }
    arm(&fixture, part, fault, step);
    let result = send_request(&fixture, driver, request_index);
    // Step counts vary with background activity, so the fault may not have triggered.
    disarm(&fixture);
    if fault == Fault::Fail {
        until("the store is reachable", || fixture.store_reachable());
        until!("gc succeeds", fixture.engine.gc(false).is_ok());
    } else {
        fixture.reopen();
    }
    // Retry the request, as Docker does for 30 seconds.
    if result.is_err() || fault != Fault::Fail {
        send_request(&fixture, driver, request_index)
            .unwrap_or_else(|error| panic!("{case}: retry failed: {error}; first {result:?}"));
    }
    for later in request_index + 1..REQUEST_COUNT {
        send_request(&fixture, driver, later).unwrap_or_else(|error| panic!("{case}: then {later}: {error}"));
    }
    until!("check reports no findings", fixture.engine.gc(false).is_ok() && fixture.findings().is_empty());
    until(&format!("{case}: all records are removed"), || fixture.keys().is_empty());
    // The store watcher may still be finishing a removal that the fault interrupted. It clears the intent last.
    until(&format!("{case}: no operation is pending"), || fixture.intents() == 0);
    assert_eq!(fixture.host_links(), ["eth0", "eth1", "lo"], "{case}");
}

fn inject_all_faults(fixture: impl Fn() -> TestEngine, driver: &str) {
    let mut injected = 0;
    for request_index in 0..REQUEST_COUNT {
        let baseline = fixture();
        for earlier in 0..request_index {
            send_request(&baseline, driver, earlier).unwrap();
        }
        let before = Component::ALL.map(|part| count(&baseline, part));
        send_request(&baseline, driver, request_index).unwrap();
        let taken = Component::ALL.map(|part| count(&baseline, part));
        // Repeating a request must succeed.
        send_request(&baseline, driver, request_index).unwrap();
        drop(baseline);
        for (at, part) in Component::ALL.into_iter().enumerate() {
            for fault in Fault::ALL {
                let steps = taken[at] - before[at];
                for step in 1..=steps {
                    inject_fault(fixture(), driver, request_index, part, fault, step);
                }
                injected += steps;
            }
        }
    }
    assert!(injected > 0, "{driver}: no faults were injected");
}

#[test]
fn macvlan_requests_are_retryable_with_local_store() {
    inject_all_faults(TestEngine::new, "macvlan");
}

#[test]
fn overlay_requests_are_retryable_with_local_store() {
    inject_all_faults(TestEngine::new, "overlay");
}

#[test]
fn overlay_requests_are_retryable_with_shared_store() {
    inject_all_faults(TestEngine::shared, "overlay");
}

/// Docker 29 forgets a container's network if `Join` fails, but not if `CreateEndpoint` does.
#[test]
fn missing_parent_is_reported_before_the_join() {
    let fixture = TestEngine::new();
    let spec = spec("macvlan", "", &["10.1.0.0/24"], &[("parent", "eth0")]);
    fixture
        .engine
        .runtimes()
        .bind_network(&RuntimeNetwork { id: NETWORK.into(), existing: None, spec, creation: None })
        .unwrap();
    fixture.kernel().remove_host_link("eth0");
    let error = fixture.engine.runtimes().create_endpoint(NETWORK, ENDPOINT, &RuntimeEndpoint::default()).unwrap_err();
    assert_eq!(error.code(), model::ErrorCode::ParentNotFound);
}

/// The periodic audit runs the same collection as `gc`, and can start between any two steps of a request.
#[test]
fn gc_leaves_the_reservations_of_running_requests() {
    for (fixture, driver) in
        [(TestEngine::new(), "macvlan"), (TestEngine::new(), "overlay"), (TestEngine::shared(), "overlay")]
    {
        for request_index in 0..3 {
            send_request(&fixture, driver, request_index).unwrap();
        }
        let start_and_stop = || (3..=8).try_for_each(|request_index| send_request(&fixture, driver, request_index));
        let engine = &fixture.engine;
        let (running, finished) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                while finished.try_recv() == Err(TryRecvError::Empty) {
                    engine.gc(false).unwrap();
                }
            });
            let _running = running;
            for round in 0..100 {
                start_and_stop().unwrap_or_else(|error| panic!("{driver} {round}: {error}"));
            }
        });
    }
}

/// If a runtime dies partway through the sequence, `gc` removes its reservations after the grace period.
#[test]
fn gc_removes_abandoned_reservations_after_grace_period() {
    for shared in [false, true] {
        for sent in 1..=7 {
            let mut fixture = if shared { TestEngine::shared() } else { TestEngine::new() };
            for request_index in 0..sent {
                send_request(&fixture, "overlay", request_index).unwrap();
            }
            if sent > 3 {
                fixture.engine.runtimes().request_address(&pool(), None, false).unwrap();
            }
            assert_eq!(fixture.engine.gc(false).unwrap(), [], "{sent}: collected during the grace period");
            assert_eq!(fixture.findings(), [""; 0], "{sent}");
            fixture.reopen_without_grace();
            until("the store is reachable", || fixture.store_reachable());
            until("gc removes the reservations", || {
                fixture.engine.gc(false).unwrap();
                let left = fixture.keys();
                let count = |kind: &str| left.iter().filter(|key| key.starts_with(&format!("{kind}/"))).count();
                // The container's address is kept for it.
                let retained = count("address");
                let permanent: usize = ["network", "network-name", "vni", "sticky"].map(count).iter().sum();
                count("claim") == retained && left.len() == permanent + 2 * retained
            });
            // Only the runtime or an operator may remove the network itself.
            let networks: Vec<_> = fixture.engine.networks().into_iter().map(|n| n.name).collect();
            assert_eq!(networks.len(), usize::from(sent > 2));
            for name in &networks {
                drop(fixture.engine.force_remove_network(name).unwrap());
            }
            assert!(fixture.keys().is_empty(), "{:?}", fixture.keys());
            assert!(fixture.findings().is_empty(), "{:?}", fixture.keys());
        }
    }
}

/// A link that awaits handoff in the host namespace survives a restart and is deleted with its endpoint.
#[test]
fn pending_link_survives_restart() {
    let mut fixture = TestEngine::new();
    for request_index in 0..6 {
        send_request(&fixture, "macvlan", request_index).unwrap();
    }
    let waiting =
        |fixture: &TestEngine| fixture.host_links().into_iter().find(|l| l.len() == 14 && l.starts_with("tl")).unwrap();
    let link = waiting(&fixture);
    let info = fixture.kernel().host_link(&link.parse().unwrap()).unwrap().unwrap();
    assert!(!info.up, "{info:?}");
    assert!(info.mac.is_some_and(|m| m.to_string() == "02:42:0a:01:00:8c"), "{info:?}");
    fixture.reopen();
    assert_eq!(waiting(&fixture), link);
    let handoff = fixture.engine.runtimes().join_endpoint(ENDPOINT, Path::new("/run/netns/other")).unwrap();
    assert_eq!((handoff.link, handoff.routes.len(), handoff.allows_runtime_gateway), (link, 1, false));
    for request_index in 7..REQUEST_COUNT {
        send_request(&fixture, "macvlan", request_index).unwrap();
    }
    assert!(fixture.keys().is_empty());
}

/// Before creating a network, Docker reserves the gateway and auxiliary addresses. This must succeed even though
/// external devices use them.
#[test]
fn pool_reserves_gateway_and_auxiliary_addresses_in_use_on_lan() {
    let mut fixture = TestEngine::new();
    let via = |to: &str, via: &str| Route::new(to.parse().unwrap(), via.parse().ok());
    fixture.kernel().add_host_route("eth0", via("10.9.0.0/16", "192.168.1.7"));
    fixture.kernel().add_host_route("eth0", via("0.0.0.0/0", "192.168.1.254"));
    fixture.reopen();
    let eth0 = "eth0".parse().unwrap();
    let mac = "02:00:00:00:00:20".parse().unwrap();
    fixture.kernel().add_neighbor(&eth0, "192.168.1.20".parse().unwrap(), mac);
    fixture.create(&spec("macvlan", "lan", &["192.168.1.0/24"], &[("parent", "eth0")])).unwrap();
    fixture.sandbox("c");
    let taken = EndpointSpec { ip: Some("192.168.1.20".into()), ..EndpointSpec::default() };
    fixture.connect("lan", "c", taken).unwrap_err();

    let subnet = Some("192.168.1.0/24".into());
    let range = Some("192.168.1.240/29".into());
    let pool =
        fixture.engine.runtimes().request_pool(&PoolRequest { subnet, range, ..PoolRequest::default() }).unwrap().id;
    let send_request = |address: Option<&str>, gateway| {
        let address = address.map(|text| text.parse().unwrap());
        fixture.engine.runtimes().request_address(&pool, address, gateway).map(|found| found.to_string())
    };
    for _ in 0..2 {
        assert_eq!(send_request(None, true).unwrap(), "192.168.1.254/24", "expected the host's default gateway");
        assert_eq!(send_request(Some("192.168.1.20"), false).unwrap(), "192.168.1.20/24", "an auxiliary address");
    }
}

/// Networks on one LAN share address claims. After a restart, only the runtime knows which network it reserved an
/// address for.
#[test]
fn reserved_address_is_usable_by_any_network_on_lan_after_restart() {
    let mut fixture = TestEngine::shared();
    let pools = ["10.1.0.0/24", "10.1.0.0/24,10.1.0.128/25"].map(|pool| pool.parse::<PoolId>().unwrap());
    let networks = ["1", "2"].map(|digit| digit.repeat(64));
    for (pool, id) in pools.iter().zip(&networks) {
        let mut network = spec("macvlan", "", &["10.1.0.0/24"], &[("parent", "eth0")]);
        network.ip_ranges = pool.range.iter().map(ToString::to_string).collect();
        fixture
            .engine
            .runtimes()
            .bind_network(&RuntimeNetwork { id: id.clone(), existing: None, spec: network, creation: None })
            .unwrap();
    }
    let addresses = ["10.1.0.22", "10.1.0.140"];
    for (pool, address) in pools.iter().zip(addresses) {
        fixture.engine.runtimes().request_address(pool, address.parse().ok(), false).unwrap();
    }
    fixture.reopen();
    until("the store is reachable", || fixture.store_reachable());
    // Each round simulates starting and stopping a container.
    for round in 0..2 {
        for ((pool, network), address) in pools.iter().zip(&networks).zip(addresses) {
            let requested =
                RuntimeEndpoint { addr: format!("{address}/24").parse().ok(), ..RuntimeEndpoint::default() };
            let again = fixture.engine.runtimes().request_address(pool, address.parse().ok(), false);
            again.unwrap_or_else(|error| panic!("round {round}: {error}"));
            fixture.engine.runtimes().create_endpoint(network, ENDPOINT, &requested).unwrap();
            fixture.engine.runtimes().delete_endpoint(ENDPOINT).unwrap();
            fixture.engine.runtimes().release_address(pool, address.parse().unwrap()).unwrap();
        }
    }
    assert_eq!(fixture.findings(), [""; 0]);
}
