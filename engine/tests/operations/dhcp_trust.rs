//! Tests the limits on what a DHCP server can do to a container's other networks and to the address space.

use std::sync::{Arc, Mutex};

use dhcp::fake::{DhcpOption, Server};
use kernel::{Kernel, Netns, SandboxPath};
use model::request::EndpointSpec;
use model::{ErrorCode, FindingCode};
use testkit::until;
use trunkline_engine::{RuntimeEndpoint, RuntimeNetwork};

use crate::assert_error;
use crate::dhcp::{DHCP, join, with_dhcp_server};
use crate::fixture::{TestEngine, spec};

const PEER: &str = "10.9.0.12/32";
const OFFICE: &str = "198.51.100.0/24";

/// Creates an overlay `back` and a DHCP network `n`, whose server has routes to an overlay peer and to an office.
fn with_capturing_server(options: &[(&str, &str)]) -> TestEngine {
    let (fixture, server) = with_dhcp_server();
    let routes = vec![(PEER.parse().unwrap(), [192, 0, 2, 1].into()), (OFFICE.parse().unwrap(), [0; 4].into())];
    server.lock().unwrap().options.push(DhcpOption::ClasslessStaticRoute(routes));
    fixture.create(&spec("overlay", "back", &["10.9.0.0/24"], &[])).unwrap();
    fixture.create(&spec("macvlan", "n", &["192.0.2.0/24"], &[DHCP, options].concat())).unwrap();
    fixture
}

fn route(fixture: &TestEngine, sandbox: &SandboxPath, destination: &str) -> Option<plan::Route> {
    let links = fixture.kernel().observe(&Netns::Sandbox(sandbox.clone()), None).unwrap();
    links.into_iter().flat_map(|link| link.routes).find(|route| route.destination.to_string() == destination)
}

fn subnets(fixture: &TestEngine) -> Vec<String> {
    fixture.engine.network("n").unwrap().subnets.iter().map(|used| used.subnet.prefix.to_string()).collect()
}

fn replace_server(server: &Arc<Mutex<Server>>, subnet: &str, address: &str) {
    *server.lock().unwrap() = Server::new(subnet.parse().unwrap(), [address.parse().unwrap()]);
}

#[test]
fn server_is_unreachable_only_after_a_long_silence_and_until_any_offer_arrives() {
    for (timeout, is_reported) in [("4", false), ("10", true)] {
        let (fixture, server) = with_dhcp_server();
        let options = [DHCP, &[("dhcp_servers", "192.0.2.2"), ("dhcp_timeout", timeout)]].concat();
        fixture.create(&spec("macvlan", "n", &["192.0.2.0/24"], &options)).unwrap();
        let has_finding = || fixture.findings().concat().contains("[dhcp_server_unreachable]");

        server.lock().unwrap().silent = true;
        assert_error(&join(&fixture, "web").unwrap_err(), ErrorCode::DhcpNoLease, &["no DHCP offer"]);
        assert_eq!(has_finding(), is_reported, "after {timeout} seconds");

        server.lock().unwrap().silent = false;
        assert_error(&join(&fixture, "db").unwrap_err(), ErrorCode::DhcpNoLease, &["dhcp_servers"]);
        assert!(!has_finding());
    }
}

#[test]
fn leased_routes_into_other_networks_are_dropped_in_either_attach_order() {
    for (networks, has_peer_route) in [(&["n"][..], true), (&["back", "n"], false), (&["n", "back"], false)] {
        let fixture = with_capturing_server(&[]);
        let sandbox = fixture.sandbox("app");
        for network in networks {
            fixture.connect(network, "app", EndpointSpec::default()).unwrap();
        }
        until!(route(&fixture, &sandbox, PEER).is_some() == has_peer_route);
        assert_eq!(route(&fixture, &sandbox, OFFICE).unwrap().via, None, "the route is on-link");
        until!(fixture.findings().is_empty());
    }
}

#[test]
fn docker_gets_no_leased_routes_into_other_networks() {
    let fixture = with_capturing_server(&[]);
    let engine = &fixture.engine;
    let endpoint = "e".repeat(64);
    let network = RuntimeNetwork {
        id: "d".repeat(64),
        existing: Some("n".into()),
        spec: spec("macvlan", "", &[], &[]),
        creation: None,
    };
    engine.runtimes().bind_network(&network).unwrap();
    engine.runtimes().create_endpoint(&network.id, &endpoint, &RuntimeEndpoint::default()).unwrap();
    let joined = engine.runtimes().join_endpoint(&endpoint, &fixture.sandbox("app").path).unwrap();
    let destinations: Vec<String> = joined.routes.iter().map(|route| route.destination.to_string()).collect();
    assert_eq!(destinations, [OFFICE, "0.0.0.0/0"]);
}

#[test]
fn dhcp_routes_option_leaves_only_default_route() {
    let fixture = with_capturing_server(&[("dhcp_routes", "false")]);
    let sandbox = fixture.sandbox("app");
    fixture.connect("n", "app", EndpointSpec::default()).unwrap();
    assert_eq!([PEER, OFFICE, "0.0.0.0/0"].map(|to| route(&fixture, &sandbox, to).is_some()), [false, false, true]);
}

#[test]
fn dhcp_servers_option_excludes_other_servers() {
    let (fixture, _) = with_dhcp_server();
    let restricted = spec("macvlan", "n", &[], &[DHCP, &[("dhcp_servers", "192.0.2.2,192.0.2.3")]].concat());
    assert!(fixture.create(&restricted).unwrap().concat().contains("dhcp_servers"));
    assert_error(&join(&fixture, "web").unwrap_err(), ErrorCode::DhcpNoLease, &["192.0.2.1", "dhcp_servers"]);
    let mut allowed = Server::new("192.0.2.3/24".parse().unwrap(), [[192, 0, 2, 200].into()]);
    fixture.kernel().add_machine(&"eth0".parse().unwrap(), move |frame| allowed.respond(frame));
    assert_eq!(join(&fixture, "web").unwrap().addresses[0].to_string(), "192.0.2.200/24");
}

#[test]
fn learned_subnet_is_limited_and_removed_when_unused() {
    for fixture in [TestEngine::new(), TestEngine::shared()] {
        let server = crate::dhcp::add_dhcp_server(&fixture);
        fixture.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
        replace_server(&server, "10.7.0.1/8", "10.7.0.100");
        join(&fixture, "web").unwrap();
        fixture.engine.gc(false).unwrap();
        assert_eq!(subnets(&fixture), ["10.7.0.0/16", "192.0.2.0/24"]);
        fixture.disconnect("n", "web").unwrap();
        until!(fixture.engine.gc(true).unwrap().iter().any(|finding| finding.code == FindingCode::UnusedResource));
        fixture.engine.gc(false).unwrap();
        until!(subnets(&fixture) == ["192.0.2.0/24"]);
        fixture.create(&spec("overlay", "back", &["10.7.0.0/24"], &[])).unwrap();
        // The same lease would now capture the overlay's traffic.
        assert_error(&join(&fixture, "web").unwrap_err(), ErrorCode::DhcpNoLease, &["overlay network back"]);
    }
}
