//! Tests DHCP through Docker's IPAM driver, which must answer before the endpoint is created.

use std::sync::{Arc, Mutex};

use dhcp::fake::Server;
use ipnet::Ipv4Net;
use model::{Container, ErrorCode, MacAddr};
use testkit::until;
use trunkline_engine::{Engine, Error, PoolRequest, RuntimeEndpoint, RuntimeNetwork};

use crate::assert_error;
use crate::dhcp::{DHCP, with_dhcp_server};
use crate::fixture::cluster::{Cluster, Condition};
use crate::fixture::spec;

const MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 7]);

/// Creates the Docker network `id`, which is called `lan`.
fn create(engine: &Engine, id: &str, driver: &str, subnet: Option<&str>) {
    let pool = engine
        .runtimes()
        .request_pool(&PoolRequest { subnet: subnet.map(Into::into), ..PoolRequest::default() })
        .unwrap();
    let spec = spec(driver, "", &[&pool.id.subnet.to_string()], DHCP);
    engine.runtimes().bind_network(&RuntimeNetwork { id: id.into(), existing: None, spec, creation: None }).unwrap();
    engine.runtimes().name_network(id, &Container::field("lan").unwrap()).unwrap();
}

fn container(name: &str) -> Container {
    Container { name: Container::field(name), ..Container::default() }
}

/// Returns a request of Docker 29.
fn named(name: &str) -> RuntimeEndpoint {
    RuntimeEndpoint { candidates: vec![container(name)], is_named: true, ..RuntimeEndpoint::default() }
}

/// Starts the container `name`. `early` is what Docker's request for an address reveals.
fn start_with(
    engine: &Engine,
    name: &str,
    early: &RuntimeEndpoint,
    request: RuntimeEndpoint,
) -> Result<(Ipv4Net, Option<MacAddr>), Error> {
    let id = engine.bound_networks().remove(0).id;
    let address = engine.runtimes().lease_address(&id, early)?;
    let interface =
        engine.runtimes().create_endpoint(&id, name, &RuntimeEndpoint { addr: Some(address), ..request })?;
    engine.runtimes().name_endpoint(name, &container(name), &[], None)?;
    assert_eq!(interface.addr, Some(address));
    Ok((address, interface.mac))
}

fn start(engine: &Engine, name: &str) -> (Ipv4Net, Option<MacAddr>) {
    start_with(engine, name, &named(name), named(name)).unwrap()
}

fn leases(server: &Mutex<Server>) -> usize {
    server.lock().unwrap().leases.len()
}

#[test]
fn named_containers_keep_their_addresses_without_the_server_and_on_a_recreated_network() {
    for (driver, subnet) in [("macvlan", None), ("ipvlan", Some("192.0.2.0/24"))] {
        let (mut fixture, server) = with_dhcp_server();
        create(&fixture.engine, "one", driver, subnet);
        let [a, b] = ["a", "b"].map(|name| start(&fixture.engine, name));
        assert_eq!((fixture.findings(), fixture.engine.warnings()), (vec![], vec![]));
        for (is_silent, is_recreated) in [(false, false), (true, false), (false, true), (true, true)] {
            for name in &["a", "b"] {
                fixture.engine.runtimes().delete_endpoint(name).unwrap();
            }
            server.lock().unwrap().silent = is_silent;
            if is_recreated {
                fixture.engine.runtimes().unbind_network(&fixture.engine.bound_networks()[0].id).unwrap();
                create(&fixture.engine, &format!("silent-{is_silent}"), driver, subnet);
            }
            fixture.reopen();
            assert_eq!(leases(&server), 2);
            assert_eq!(["b", "a"].map(|name| start(&fixture.engine, name)), [b, a], "{driver} {is_silent}");
        }
    }
}

#[test]
fn lease_ends_if_no_endpoint_follows() {
    let (mut fixture, server) = with_dhcp_server();
    create(&fixture.engine, "one", "macvlan", None);
    let keys = fixture.keys();
    for end in ["release", "crash", "timeout"] {
        // A repeated request replaces the first one.
        let [_, address] = ["a", "b"].map(|name| fixture.engine.runtimes().lease_address("one", &named(name)).unwrap());
        assert_eq!(leases(&server), 1);
        match end {
            "release" => fixture.engine.runtimes().cancel_lease("one", address.addr().into()),
            "crash" => fixture.reopen_without_grace(),
            _ => until!(fixture.engine.gc(false).is_ok() && leases(&server) == 0),
        }
        assert_eq!((leases(&server), &fixture.keys()), (0, &keys), "{end}");
    }
}

#[test]
fn endpoint_gets_its_lease_after_a_crash_between_the_requests() {
    let (mut fixture, server) = with_dhcp_server();
    create(&fixture.engine, "one", "macvlan", None);
    let (_, mac) = start(&fixture.engine, "old");
    fixture.engine.runtimes().delete_endpoint("old").unwrap();
    for name in ["old", "new"] {
        let addr = fixture.engine.runtimes().lease_address("one", &named(name)).ok();
        fixture.reopen();
        let created =
            fixture.engine.runtimes().create_endpoint("one", name, &RuntimeEndpoint { addr, ..named(name) }).unwrap();
        assert_eq!((created.addr, created.mac == mac), (addr, name == "old"));
    }
    assert_eq!((leases(&server), fixture.findings()), (2, vec![]));
}

/// The relay has died with `DeleteEndpoint`, or with the response to `CreateEndpoint`.
#[test]
fn endpoint_that_docker_has_forgotten_does_not_move_its_container() {
    let (fixture, server) = with_dhcp_server();
    create(&fixture.engine, "one", "macvlan", None);
    let before = start(&fixture.engine, "web");
    start(&fixture.engine, "other");

    fixture.engine.runtimes().delete_superseded_endpoints("one", &container("web")).unwrap();
    assert_eq!(start(&fixture.engine, "web"), before);
    assert_eq!((fixture.engine.endpoints().len(), leases(&server)), (2, 2));
}

#[test]
fn static_address_needs_no_server_and_survives_a_crash_between_the_requests() {
    let (mut fixture, server) = with_dhcp_server();
    create(&fixture.engine, "one", "macvlan", None);
    server.lock().unwrap().silent = true;
    let address = fixture.engine.runtimes().request_static_address("one", [192, 0, 2, 100].into()).unwrap();
    fixture.reopen();
    let request = RuntimeEndpoint { addr: address.to_string().parse().ok(), ..named("dns") };
    fixture.engine.runtimes().create_endpoint("one", "dns", &request).unwrap();
    let container = Container { id: Container::field("1234"), ..container("dns") };
    fixture.engine.runtimes().name_endpoint("dns", &container, &[], None).unwrap();
    assert_eq!(fixture.engine.endpoints()[0].lease, None);

    // The address is the first in the server's pool.
    fixture.engine.runtimes().delete_endpoint("dns").unwrap();
    fixture.engine.runtimes().cancel_lease("one", address.addr());
    server.lock().unwrap().silent = false;
    assert_eq!(start(&fixture.engine, "web").0.to_string(), "192.0.2.101/24");
}

#[test]
fn older_docker_needs_an_address_with_a_mac_address_and_is_warned_of_swaps() {
    let (fixture, server) = with_dhcp_server();
    let engine = &fixture.engine;
    let unknown = RuntimeEndpoint::default();
    create(engine, "one", "macvlan", Some("192.0.2.0/24"));
    let with_mac = |mac| RuntimeEndpoint { mac, ..RuntimeEndpoint::default() };
    let error = start_with(engine, "a", &unknown, with_mac(Some(MAC))).unwrap_err();
    assert_error(&error, ErrorCode::Unsupported, &["`ipam: {driver: \"null\"}`"]);
    assert_eq!(leases(&server), 0);

    let [_, (_, mac)] = ["a", "b"].map(|name| start_with(engine, name, &unknown, with_mac(None)).unwrap());
    let warnings = engine.warnings();
    assert_eq!(Vec::from_iter(warnings.iter().map(|warning| warning.name.as_str())), ["a", "b"]);
    let hint = warnings[1].message();
    assert!(hint.contains("[address_not_pinned]"), "{hint}");
    assert!(hint.contains("ipv4_address"), "{hint}");
    assert!(!hint.contains("--subnet"), "{hint}");
    for name in &["a", "b"] {
        engine.runtimes().delete_endpoint(name).unwrap();
    }
    let addr =
        engine.runtimes().request_static_address("one", [192, 0, 2, 53].into()).unwrap().to_string().parse().ok();
    let pinned =
        engine.runtimes().create_endpoint("one", "a", &RuntimeEndpoint { addr, ..with_mac(Some(MAC)) }).unwrap();
    assert_eq!((pinned.addr, pinned.mac), (addr, Some(MAC)));
    // A tool has recreated `b` with the MAC address that it had.
    assert_eq!(start_with(engine, "b", &unknown, with_mac(mac)).unwrap().1, mac);
    assert_eq!(engine.warnings(), []);
}

#[test]
fn network_is_created_before_its_server_and_its_host_boots_without_the_store() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    create(&host.engine(), "one", "macvlan", None);
    assert!(host.findings().concat().contains("no DHCP server responds"), "{:?}", host.findings());
    let pool = (100..104).map(|last| [10, 9, 0, last].into());
    let server = Arc::new(Mutex::new(Server::new("10.9.0.1/24".parse().unwrap(), pool)));
    host.kernel.add_machine(&"eth0".parse().unwrap(), move |frame| server.lock().unwrap().respond(frame));
    let [a, b] = ["a", "b"].map(|name| start(&host.engine(), name));
    until!(host.findings().is_empty());
    for name in &["a", "b"] {
        host.engine().runtimes().delete_endpoint(name).unwrap();
    }
    host.power_off();
    host.connection.set(Condition::Disconnected);
    host.start();
    assert_eq!(["b", "a"].map(|name| start(&host.engine(), name)), [b, a]);
}

#[test]
fn pool_of_a_network_that_waits_for_its_dhcp_server_goes_to_no_other_network() {
    let (fixture, _server) = with_dhcp_server();
    let engine = &fixture.engine;
    let (is_waiting, waiting) = std::sync::mpsc::channel();
    let (resume, resumed) = std::sync::mpsc::channel::<()>();
    fixture.kernel().add_machine(&"eth0".parse().unwrap(), move |_| {
        let _ = is_waiting.send(());
        let _ = resumed.recv();
        None
    });

    let first = engine.runtimes().request_pool(&PoolRequest::default()).unwrap().id;
    let spec = spec("macvlan", "", &[&first.subnet.to_string()], DHCP);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            engine
                .runtimes()
                .bind_network(&RuntimeNetwork { id: "one".into(), existing: None, spec, creation: None })
                .unwrap()
        });
        waiting.recv().unwrap();
        let second = engine.runtimes().request_pool(&PoolRequest::default()).map(|pool| pool.id.subnet);
        drop(resume);
        assert_ne!(second.unwrap(), first.subnet);
    });
}
