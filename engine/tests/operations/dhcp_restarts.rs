//! Tests what happens to leases when containers stop, are removed, or start without a DHCP server.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dhcp::fake::{MessageType, Server};
use model::Runtime::{Cni, Docker, Podman};
use model::request::EndpointSpec;
use model::{Container, ErrorCode, Owner, Runtime};
use serde_json::{Value, json};
use store::{Store as _, Txn};
use testkit::until;
use trunkline_engine::{RuntimeEndpoint, RuntimeNetwork};

use crate::assert_error;
use crate::dhcp::{DHCP, join, with_dhcp_server};
use crate::fixture::{TestEngine, spec};

const YEAR_MS: i64 = 365 * 24 * 3600 * 1000;

/// Creates the DHCP network `n`, on a LAN whose server has `size` addresses.
fn lan(driver: &str, size: u8) -> (TestEngine, Arc<Mutex<Server>>) {
    let (fixture, server) = with_dhcp_server();
    server.lock().unwrap().pool = (100..100 + size).map(|last| [192, 0, 2, last].into()).collect();
    fixture.create(&spec(driver, "n", &["192.0.2.0/24"], DHCP)).unwrap();
    let docker = RuntimeNetwork {
        id: "d".repeat(64),
        existing: Some("n".into()),
        spec: spec(driver, "", &[], &[]),
        creation: None,
    };
    fixture.engine.runtimes().bind_network(&docker).unwrap();
    (fixture, server)
}

/// Returns the container `name`, whose ID is its name too.
fn container(name: &str) -> Container {
    Container { id: Container::field(name), name: Container::field(name), ..Container::default() }
}

/// Starts the container `name`, and returns its address.
fn start(fixture: &TestEngine, runtime: Runtime, name: &str) -> String {
    start_with_mac(fixture, runtime, name, None)
}

fn start_with_mac(fixture: &TestEngine, runtime: Runtime, name: &str, mac: Option<model::MacAddr>) -> String {
    let container = container(name);
    if runtime == Docker {
        let request =
            RuntimeEndpoint { candidates: vec![container], fingerprint: 1, mac, ..RuntimeEndpoint::default() };
        let interface = fixture.engine.runtimes().create_endpoint(&"d".repeat(64), name, &request).unwrap();
        return interface.addr.unwrap().to_string();
    }
    fixture.sandbox(name);
    let owner = Some(Owner { runtime, container: name.into(), ifname: "eth0".into() });
    let mac_address = mac.map(|mac| mac.to_string());
    let endpoint = EndpointSpec { owner, container, mac_address, ..EndpointSpec::default() };
    fixture.connect("n", name, endpoint).unwrap().addresses[0].to_string()
}

fn stop(fixture: &TestEngine, runtime: Runtime, name: &str) {
    match runtime {
        Docker => fixture.engine.runtimes().delete_endpoint(name).unwrap(),
        _ => drop(fixture.disconnect("n", name).unwrap()),
    }
}

fn leases(server: &Mutex<Server>) -> usize {
    server.lock().unwrap().leases.len()
}

/// Moves the start of all kept leases, which is equivalent to setting the clock the other way. It takes a restart.
fn shift_leases(fixture: &TestEngine, millis: i64) {
    let (entries, _) = fixture.process.store.list("address/").unwrap();
    assert!(!entries.is_empty());
    for entry in entries {
        let mut record: Value = serde_json::from_slice(&entry.value).unwrap();
        let field = record.pointer_mut("/leases/leases/v4/since").unwrap();
        let since: model::Timestamp = serde_json::from_value(field.take()).unwrap();
        *field = json!(model::Timestamp(since.0.saturating_add_signed(millis)));
        fixture.process.store.commit(Txn::new().put(entry.key, record.to_string())).unwrap();
    }
}

/// Counts the frames that this thread sends, which are those of attaches.
fn count_requests(fixture: &TestEngine) -> impl Fn() -> usize + use<> {
    let requests = Arc::new(Mutex::new(0));
    let thread = std::thread::current().id();
    let counter = Arc::clone(&requests);
    fixture.kernel().add_machine(&"eth0".parse().unwrap(), move |frame| {
        let is_dhcp = packet::udp_payload(frame, dhcp::SERVER_PORT).is_some();
        *counter.lock().unwrap() += usize::from(is_dhcp && std::thread::current().id() == thread);
        None
    });
    move || std::mem::take(&mut *requests.lock().unwrap())
}

#[test]
fn stopped_container_keeps_its_lease_under_every_runtime() {
    for (driver, runtime) in ["macvlan", "ipvlan"].into_iter().flat_map(|d| [Docker, Podman, Cni].map(|r| (d, r))) {
        let (mut fixture, server) = lan(driver, 4);
        let address = start(&fixture, runtime, "web");
        stop(&fixture, runtime, "web");
        fixture.reopen();
        fixture.engine.gc(false).unwrap();
        assert_eq!(leases(&server), 1, "{driver} {runtime}");
        assert_ne!(start(&fixture, runtime, "other"), address, "{driver} {runtime}");
        assert_eq!(start(&fixture, runtime, "web"), address, "{driver} {runtime}");
        assert!(!server.lock().unwrap().received.contains(&MessageType::Release), "{driver} {runtime}");
    }
}

#[test]
fn removed_container_keeps_its_lease_unless_it_was_a_job() {
    for driver in ["macvlan", "ipvlan"] {
        let (mut fixture, server) = lan(driver, 4);
        let names = ["removed", "service", "job"];
        let before = names.map(|name| start(&fixture, Docker, name));
        for name in names {
            stop(&fixture, Docker, name);
        }
        start(&fixture, Docker, "service");
        stop(&fixture, Docker, "service");
        fixture.reopen();

        fixture.engine.runtimes().container_removed("removed", false);
        fixture.engine.runtimes().container_removed("service", true);
        assert_eq!(leases(&server), 3, "{driver}");
        fixture.engine.runtimes().container_removed("job", true);
        assert_eq!(leases(&server), 2, "{driver}");

        // The server assigns its lowest free address, and confirms a lease with one message.
        fixture.reopen();
        assert_eq!(start(&fixture, Docker, "phone"), before[2], "{driver}");
        let requests = count_requests(&fixture);
        for (name, address) in names.iter().zip(&before).take(2) {
            assert_eq!((&start(&fixture, Docker, name), requests()), (address, 1), "{driver} {name}");
        }
    }
}

#[test]
fn new_mac_address_gets_the_reservation_that_its_name_had_leased() {
    for runtime in [Docker, Podman] {
        let (fixture, server) = lan("macvlan", 4);
        let address = start(&fixture, runtime, "web");
        stop(&fixture, runtime, "web");
        fixture.engine.runtimes().container_removed("web", false);

        let mac: model::MacAddr = "02:00:00:00:09:09".parse().unwrap();
        assert_eq!(start_with_mac(&fixture, runtime, "web", Some(mac)), address, "{runtime}");
        let clients: Vec<Vec<u8>> = server.lock().unwrap().leases.keys().cloned().collect();
        assert!(matches!(&clients[..], [client] if client.ends_with(&mac.0)), "{runtime}: {clients:?}");
    }
}

#[test]
fn job_gives_way_in_a_pool_that_is_smaller_than_the_margin() {
    for runtime in [Docker, Podman] {
        let (fixture, _server) = lan("macvlan", 2);
        for _ in 0..2 {
            start(&fixture, runtime, "web");
            stop(&fixture, runtime, "web");
        }
        for name in ["a", "b", "c"] {
            assert_eq!(start(&fixture, runtime, name), "192.0.2.101/24", "{runtime}");
            stop(&fixture, runtime, name);
        }
    }
}

#[test]
fn project_that_ran_once_gives_way_only_if_the_pool_is_proven_full() {
    let (fixture, server) = lan("macvlan", 1);
    let address = start(&fixture, Docker, "tried");
    let labels = [("com.docker.compose.oneoff".to_owned(), "False".to_owned())].into();
    fixture.engine.runtimes().name_endpoint("tried", &container("tried"), &[], Some(&labels)).unwrap();
    stop(&fixture, Docker, "tried");
    fixture.engine.runtimes().container_removed("tried", false);

    server.lock().unwrap().silent = true;
    join(&fixture, "early").unwrap_err();
    server.lock().unwrap().silent = false;
    assert_eq!(leases(&server), 1);
    assert_eq!(start(&fixture, Docker, "new"), address);
}

#[test]
fn late_removal_of_a_job_leaves_the_lease_of_its_successor_alone() {
    let (fixture, server) = lan("macvlan", 4);
    start(&fixture, Docker, "job");
    stop(&fixture, Docker, "job");
    let request = RuntimeEndpoint { candidates: vec![container("job")], is_named: true, ..RuntimeEndpoint::default() };
    fixture.engine.runtimes().lease_address(&"d".repeat(64), &request).unwrap();
    fixture.engine.runtimes().container_removed("job", true);
    assert_eq!(leases(&server), 1);
}

#[test]
fn throwaway_containers_do_not_drain_the_pool() {
    for runtime in [Docker, Podman, Cni] {
        let (fixture, server) = lan("macvlan", 7);
        let address = start(&fixture, runtime, "web");
        stop(&fixture, runtime, "web");
        start(&fixture, runtime, "web");
        stop(&fixture, runtime, "web");
        for name in (0..12).map(|n| format!("job{n}")) {
            assert_ne!(start(&fixture, runtime, &name), address, "{runtime}");
            stop(&fixture, runtime, &name);
            fixture.engine.runtimes().container_removed(&name, true);
        }
        // Nothing could recognize a namespace without a name.
        let before = leases(&server);
        fixture.sandbox("unnamed");
        fixture.connect("n", "unnamed", EndpointSpec::default()).unwrap();
        fixture.disconnect("n", "unnamed").unwrap();
        assert!(leases(&server) <= before, "{runtime}");
    }
}

#[test]
fn containers_start_without_server_whatever_the_clock_says() {
    for shift in [0, -5 * YEAR_MS, 50 * YEAR_MS] {
        let (mut fixture, server) = lan("macvlan", 4);
        let containers = [(Docker, "a"), (Podman, "b"), (Cni, "c")];
        let before = containers.map(|(runtime, name)| start(&fixture, runtime, name));
        for (runtime, name) in &containers {
            stop(&fixture, *runtime, name);
        }
        shift_leases(&fixture, shift);
        server.lock().unwrap().silent = true;
        fixture.kernel().change_host_link("eth0", |link| link.carrier = false);
        fixture.reopen();
        fixture.engine.gc(false).unwrap();
        assert_eq!(containers.map(|(runtime, name)| start(&fixture, runtime, name)), before, "{shift}");
    }
}

#[test]
fn only_the_first_container_waits_for_a_silent_server_and_all_converge() {
    let (mut fixture, server) = lan("macvlan", 4);
    let names = ["a", "b", "c"];
    let before = names.map(|name| start(&fixture, Podman, name));
    for name in &names {
        stop(&fixture, Podman, name);
    }
    server.lock().unwrap().silent = true;
    fixture.reopen();
    let requests = count_requests(&fixture);
    let sent = names.map(|name| (start(&fixture, Podman, name), requests()));
    assert_eq!(sent.clone().map(|(address, _)| address), before);
    assert_eq!(sent.map(|(_, count)| count)[1..], [1, 1]);
    // The router has lost its leases, and has given the address of `a` to another device.
    let mut router = server.lock().unwrap();
    (router.leases, router.silent) = ([(vec![1], [192, 0, 2, 100].into())].into(), false);
    router.pool.reverse();
    drop(router);
    until("the clients have retried, and none has the address of the other device", || {
        fixture.advance_clock(Duration::from_secs(1));
        let has_moved = fixture.engine.endpoints().iter().all(|it| it.addresses[0].to_string() != before[0]);
        has_moved && leases(&server) == 4 && fixture.findings().is_empty()
    });
}

#[test]
fn only_the_first_new_container_waits_for_the_whole_timeout() {
    let (fixture, server) = lan("macvlan", 4);
    server.lock().unwrap().silent = true;
    let requests = count_requests(&fixture);
    let [first, second] = ["a", "b"].map(|name| {
        assert_error(&join(&fixture, name).unwrap_err(), ErrorCode::DhcpNoLease, &["eth0"]);
        requests()
    });
    assert!(first > 10, "{first}");
    assert_eq!(second, 3);

    server.lock().unwrap().silent = false;
    join(&fixture, "c").unwrap();
}

#[test]
fn address_that_was_leased_to_another_container_is_not_resumed() {
    let (fixture, server) = lan("macvlan", 1);
    for name in ["old", "new"] {
        server.lock().unwrap().leases.clear();
        start(&fixture, Docker, name);
        stop(&fixture, Docker, name);
    }
    server.lock().unwrap().silent = true;
    let request = RuntimeEndpoint { candidates: vec![container("old")], ..RuntimeEndpoint::default() };
    assert_error(
        &fixture.engine.runtimes().lease_address(&"d".repeat(64), &request).unwrap_err(),
        ErrorCode::DhcpNoLease,
        &["eth0"],
    );
    start(&fixture, Docker, "new");
}

#[test]
fn no_container_waits_for_a_server_that_is_a_stopped_container() {
    let (fixture, server) = lan("macvlan", 8);
    server.lock().unwrap().address = "192.0.2.53/24".parse().unwrap();
    let docker = "d".repeat(64);
    let addr = fixture
        .engine
        .runtimes()
        .request_static_address(&docker, [192, 0, 2, 53].into())
        .unwrap()
        .to_string()
        .parse()
        .ok();
    let request = |name| RuntimeEndpoint { candidates: vec![container(name)], ..RuntimeEndpoint::default() };
    fixture
        .engine
        .runtimes()
        .create_endpoint(&docker, "pihole", &RuntimeEndpoint { addr, ..request("pihole") })
        .unwrap();
    let address = start(&fixture, Docker, "web");
    assert_eq!(fixture.engine.runtimes().stopped_dhcp_server(&docker), None);

    server.lock().unwrap().silent = true;
    for name in ["pihole", "web"] {
        stop(&fixture, Docker, name);
        fixture.engine.runtimes().container_removed(name, false);
    }
    let requests = count_requests(&fixture);
    assert_eq!((start(&fixture, Docker, "web"), requests()), (address, 1));
    let error = fixture.engine.runtimes().lease_address(&docker, &request("new")).unwrap_err();
    assert_error(&error, ErrorCode::DhcpNoLease, &["192.0.2.53", "container pihole"]);
    assert_eq!(requests(), 3);

    // Docker has queued the server behind the new container, whose address the server then grants.
    fixture.kernel().add_neighbor(
        &"eth0".parse().unwrap(),
        [192, 0, 2, 101].into(),
        "02:00:00:00:00:02".parse().unwrap(),
    );
    let addr = fixture
        .engine
        .runtimes()
        .lease_address(&docker, &RuntimeEndpoint { precedes_dhcp_server: true, ..request("new") });
    assert_eq!((addr.as_ref().unwrap().to_string(), requests()), ("192.0.2.102/24".into(), 0));
    fixture
        .engine
        .runtimes()
        .create_endpoint(&docker, "new", &RuntimeEndpoint { addr: addr.ok(), ..request("new") })
        .unwrap();
    server.lock().unwrap().silent = false;
    until!(server.lock().unwrap().leases.values().any(|leased| leased.octets()[3] == 102));
}
