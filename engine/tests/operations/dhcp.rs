//! Tests endpoints that get their addresses from a DHCP server on the parent's LAN.

use std::sync::{Arc, Mutex};

use dhcp::fake::Server;
use model::ErrorCode;
use model::request::EndpointSpec;
use model::view::EndpointView;
use trunkline_engine::{Error, Kind};

use crate::assert_error;
use crate::fixture::{TestEngine, spec};

pub(crate) const DHCP: &[(&str, &str)] = &[("parent", "eth0"), ("dhcp", "true")];

/// Creates a test engine with a fake DHCP server on the LAN of `eth0`.
pub(crate) fn with_dhcp_server() -> (TestEngine, Arc<Mutex<Server>>) {
    let fixture = TestEngine::new();
    let server = add_dhcp_server(&fixture);
    (fixture, server)
}

pub(crate) fn add_dhcp_server(fixture: &TestEngine) -> Arc<Mutex<Server>> {
    let pool = (100..104).map(|last| [192, 0, 2, last].into());
    let server = Arc::new(Mutex::new(Server::new("192.0.2.1/24".parse().unwrap(), pool)));
    let responder = Arc::clone(&server);
    fixture.kernel().add_machine(&"eth0".parse().unwrap(), move |frame| responder.lock().unwrap().respond(frame));
    server
}

pub(crate) fn join(fixture: &TestEngine, name: &str) -> Result<EndpointView, Error> {
    fixture.sandbox(name);
    fixture.connect("n", name, EndpointSpec { name: name.into(), ..EndpointSpec::default() })
}

fn leases(server: &Arc<Mutex<Server>>) -> usize {
    server.lock().unwrap().leases.len()
}

#[test]
fn lease_survives_restart_and_lasts_while_its_container_may_return() {
    let (mut fixture, server) = with_dhcp_server();
    let warnings = fixture.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    assert_eq!(warnings, ["using subnet 192.0.2.0/24 from DHCP server 192.0.2.1"]);
    let web = join(&fixture, "web").unwrap();
    let lease = web.lease.clone().unwrap();
    assert_eq!((web.addresses[0].to_string(), lease.server), ("192.0.2.100/24".into(), [192, 0, 2, 1].into()));
    assert_eq!((web.gateways[0].to_string(), lease.client.hostname), ("192.0.2.1".into(), Some("web".into())));
    assert_eq!((leases(&server), web.mac), (1, Some(lease.client.mac)));
    // The lease and its address claim survive a restart.
    fixture.reopen();
    assert_eq!(fixture.engine.endpoints()[0].lease, web.lease);
    assert!(fixture.findings().is_empty(), "{:?}", fixture.findings());
    let received = server.lock().unwrap().received.len();
    assert_eq!(join(&fixture, "db").unwrap().addresses[0].to_string(), "192.0.2.101/24");
    assert_eq!(server.lock().unwrap().received.len(), received + 2);
    fixture.disconnect("n", "web").unwrap();
    fixture.disconnect("n", "db").unwrap();
    assert_eq!(leases(&server), 1, "db has run only once, and no runtime can start it again");
    // A re-created container presents the same MAC address to the server.
    assert_eq!(join(&fixture, "web").unwrap().mac, web.mac);
    fixture.disconnect("n", "web").unwrap();
    fixture.engine.remove_network("n").unwrap();
    assert_eq!(leases(&server), 1, "the network may be recreated too");
    assert!(fixture.keys().is_empty(), "{:?}", fixture.keys());
    assert!(fixture.intents() == 0, "{:?}", fixture.keys());
}

#[test]
fn unresponsive_server_causes_error_without_leaks() {
    let (fixture, server) = with_dhcp_server();
    server.lock().unwrap().silent = true;
    let warnings = fixture.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    assert!(warnings.concat().contains("no DHCP offer"), "{warnings:?}");
    let keys = fixture.keys();
    let error = join(&fixture, "web").unwrap_err();
    assert_eq!(error.kind(), Kind::Unavailable);
    assert_error(&error, ErrorCode::DhcpNoLease, &["network n", "eth0"]);
    assert_eq!((fixture.keys(), fixture.intents()), (keys, 0));
    // An exhausted server pool produces the same error.
    server.lock().unwrap().silent = false;
    for name in ["a", "b", "c", "d"] {
        join(&fixture, name).unwrap();
    }
    assert_error(&join(&fixture, "e").unwrap_err(), ErrorCode::DhcpNoLease, &["eth0"]);
    assert_eq!(leases(&server), 4);
}

#[test]
fn returning_client_gets_previous_address_with_or_without_server() {
    let (mut fixture, server) = with_dhcp_server();
    fixture.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    let [_, first] = ["db", "web"].map(|name| join(&fixture, name).unwrap().addresses);
    // Containers that run through a restart of the daemon are services.
    fixture.reopen();
    for name in &["db", "web"] {
        drop(fixture.disconnect("n", name).unwrap());
    }
    assert_eq!(join(&fixture, "web").unwrap().addresses, first);
    fixture.disconnect("n", "web").unwrap();
    server.lock().unwrap().silent = true;
    fixture.reopen();
    assert_eq!(join(&fixture, "web").unwrap().addresses, first);
    assert!(fixture.findings().concat().contains("[dhcp_server_unreachable]"), "{:?}", fixture.findings());
    // Another device has taken the address of `db`.
    let mac = "02:00:00:00:00:02".parse().unwrap();
    fixture.kernel().add_neighbor(&"eth0".parse().unwrap(), [192, 0, 2, 100].into(), mac);
    assert_error(&join(&fixture, "db").unwrap_err(), ErrorCode::DhcpNoLease, &["eth0"]);
}

#[test]
fn host_masks_share_one_learned_subnet() {
    let (fixture, server) = with_dhcp_server();
    server.lock().unwrap().address = "192.0.2.1/32".parse().unwrap();
    fixture.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    let addresses = ["a", "b"].map(|name| join(&fixture, name).unwrap().addresses[0].to_string());
    assert_eq!(addresses, ["192.0.2.100/32", "192.0.2.101/32"]);
    assert_eq!(fixture.engine.network("n").unwrap().subnets.len(), 1);
}

#[test]
fn lease_may_be_in_any_subnet_of_network() {
    let (fixture, _) = with_dhcp_server();
    fixture.create(&spec("macvlan", "n", &["198.51.100.0/24", "192.0.2.0/24"], DHCP)).unwrap();
    assert_eq!(join(&fixture, "web").unwrap().addresses[0].to_string(), "192.0.2.100/24");
}

#[test]
fn addresses_in_use_are_declined() {
    let (fixture, server) = with_dhcp_server();
    let taken = |last: u8, mac: &str| {
        let address = [192, 0, 2, last].into();
        fixture.kernel().add_neighbor(&"eth0".parse().unwrap(), address, mac.parse().unwrap());
    };
    // An external device uses the first pool address, and an endpoint of another network uses the second.
    taken(100, "02:00:00:00:00:02");
    fixture.create(&spec("macvlan", "static", &["192.0.2.0/24"], &[("parent", "eth0")])).unwrap();
    fixture.sandbox("fixed");
    let fixed = EndpointSpec { ip: Some("192.0.2.101".into()), ..EndpointSpec::default() };
    fixture.connect("static", "fixed", fixed).unwrap();
    fixture.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    assert_eq!(join(&fixture, "web").unwrap().addresses[0].to_string(), "192.0.2.102/24");
    let declined = server.lock().unwrap().declined.clone();
    assert_eq!(declined.iter().map(ToString::to_string).collect::<Vec<_>>(), ["192.0.2.100", "192.0.2.101"]);
    taken(103, "02:00:00:00:00:02");
    assert!(join(&fixture, "db").is_err());
    assert_eq!(leases(&server), 1);
}

#[test]
fn requested_address_must_match_server_offer() {
    let (fixture, server) = with_dhcp_server();
    fixture.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    let request = |name: &str, ip: &str| {
        fixture.sandbox(name);
        let options = model::EndpointOptions::parse([("ip", ip)], &[]).unwrap();
        let requested = EndpointSpec { name: name.into(), options, ..EndpointSpec::default() };
        fixture.connect("n", name, requested).map(|view| view.addresses[0].addr().to_string())
    };
    assert_eq!(request("a", "192.0.2.102").unwrap(), "192.0.2.102");
    let error = request("b", "192.0.2.7").unwrap_err();
    assert_error(&error, ErrorCode::DhcpNoLease, &["server 192.0.2.1 ", "192.0.2.100", "192.0.2.7"]);
    assert_eq!(leases(&server), 1);
    // A duplicate name is rejected before any DHCP traffic, because the server would treat both as one client.
    let received = server.lock().unwrap().received.len();
    fixture.sandbox("other");
    let again = EndpointSpec { name: "a".into(), ..EndpointSpec::default() };
    assert_eq!(fixture.connect("n", "other", again).unwrap_err().kind(), Kind::Conflict);
    assert_eq!((leases(&server), server.lock().unwrap().received.len()), (1, received));
}

#[test]
fn requested_address_is_taken_from_a_stopped_container_but_never_replaced() {
    let (fixture, server) = with_dhcp_server();
    fixture.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    let request = |name: &str, ip: &str| {
        fixture.sandbox(name);
        let options = model::EndpointOptions::parse([("ip", ip)], &[]).unwrap();
        fixture.connect("n", name, EndpointSpec { name: name.into(), options, ..EndpointSpec::default() })
    };
    assert_eq!(join(&fixture, "web").unwrap().addresses[0].to_string(), "192.0.2.100/24");
    assert_error(&request("db", "192.0.2.100").unwrap_err(), ErrorCode::DhcpNoLease, &["instead of the requested"]);
    assert_eq!(leases(&server), 1);
    fixture.disconnect("n", "web").unwrap();
    assert_eq!(request("db", "192.0.2.100").unwrap().addresses[0].to_string(), "192.0.2.100/24");
    assert_eq!(join(&fixture, "web").unwrap().addresses[0].to_string(), "192.0.2.101/24");
}

#[test]
fn incompatible_options_are_rejected() {
    let (fixture, _) = with_dhcp_server();
    let create_error = |driver: &str, options: &[(&str, &str)]| {
        let mut all = vec![("dhcp", "true")];
        all.extend(options);
        fixture.create(&spec(driver, "n", &[], &all)).unwrap_err().to_string()
    };
    assert!(create_error("macvlan", &[]).contains("-o parent="));
    assert!(create_error("ipvlan", &[("parent", "eth0"), ("ipvlan_mode", "l3")]).contains("ipvlan_mode=l2"));
    assert!(create_error("macvlan", &[("parent", "eth0"), ("host_access", "true")]).contains("address on eth0"));
    assert!(create_error("ipvlan", &[("parent", "eth0"), ("host_access", "true")]).contains("macvlan driver"));
    assert!(create_error("macvlan", &[("parent", "eth0"), ("dhcp_servers", "router")]).contains("dhcp_servers"));
    let unused = spec("macvlan", "n", &["192.0.2.0/24"], &[("parent", "eth0"), ("dhcp_routes", "false")]);
    assert!(fixture.create(&unused).unwrap_err().to_string().contains("-o dhcp=true"));
    let mut ranged = spec("macvlan", "n", &["192.0.2.0/24"], DHCP);
    ranged.ip_ranges = vec!["192.0.2.64/27".into()];
    let error = fixture.create(&ranged).unwrap_err();
    assert!(error.code() == ErrorCode::InvalidOption, "{error}");
    assert!(error.to_string().contains("--ip-range"), "{error}");
}
