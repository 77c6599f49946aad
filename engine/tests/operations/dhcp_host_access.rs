//! Tests host access on DHCP networks, where the host uses the parent's address.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use dhcp::fake::Server;
use kernel::{Kernel, Netns};
use model::FindingCode;
use testkit::until;

use crate::dhcp::{DHCP, add_dhcp_server, join};
use crate::fixture::audit::audit;
use crate::fixture::{TestEngine, spec};

fn with_host_access(fixture: &TestEngine) -> Arc<Mutex<Server>> {
    let server = add_dhcp_server(fixture);
    fixture.kernel().add_host_address("eth0", "192.0.2.10/24".parse().unwrap());
    let options = [DHCP, &[("host_access", "true"), ("probe", "false")]].concat();
    fixture.create(&spec("macvlan", "n", &[], &options)).unwrap();
    server
}

/// Returns the destination and source of each route through a host-access interface.
fn routes(fixture: &TestEngine) -> Vec<String> {
    let mut routes = Vec::new();
    for link in fixture.kernel().observe(&Netns::Host, None).unwrap().iter().filter(|it| it.info.is_host_access()) {
        assert_eq!(link.addresses, []);
        for route in &link.routes {
            assert!(link.neighbors.iter().any(|neighbor| neighbor.address == route.destination.addr()), "{link:?}");
            routes.push(format!("{} from {}", route.destination.addr(), route.source.unwrap()));
        }
    }
    routes.sort();
    routes
}

fn codes(fixture: &TestEngine) -> Vec<FindingCode> {
    audit(&fixture.engine).iter().map(|finding| finding.code).collect()
}

#[test]
fn routes_follow_endpoints_and_the_address_of_the_parent() {
    for mut fixture in [TestEngine::new(), TestEngine::shared()] {
        let _server = with_host_access(&fixture);
        for name in ["web", "db"] {
            join(&fixture, name).unwrap();
        }
        assert_eq!(routes(&fixture), ["192.0.2.100 from 192.0.2.10", "192.0.2.101 from 192.0.2.10"]);
        assert_eq!(fixture.engine.network("n").unwrap().host_addresses[0].to_string(), "192.0.2.10");
        fixture.disconnect("n", "web").unwrap();
        assert_eq!(routes(&fixture), ["192.0.2.101 from 192.0.2.10"]);

        // As at boot, the daemon and a container start before the parent has an address.
        fixture.kernel().flush_host_addresses("eth0");
        fixture.reopen();
        join(&fixture, "web").unwrap();
        until!(routes(&fixture).is_empty() && codes(&fixture) == [FindingCode::HostAccessUnavailable; 2]);
        fixture.kernel().add_host_address("eth0", "192.0.2.11/24".parse().unwrap());
        until!(routes(&fixture) == ["192.0.2.100 from 192.0.2.11", "192.0.2.101 from 192.0.2.11"]);
        until!(codes(&fixture).is_empty());

        for name in ["web", "db"] {
            fixture.disconnect("n", name).unwrap();
        }
        join(&fixture, "web").unwrap();
        fixture.disconnect("n", "web").unwrap();
        assert_eq!(routes(&fixture), [""; 0]);
        fixture.engine.remove_network("n").unwrap();
        assert!(fixture.host_links().iter().all(|name| !name.starts_with("tl-")));
    }
}

#[test]
fn rogue_lease_cannot_divert_the_traffic_of_the_host() {
    let mut fixture = TestEngine::new();
    let server = with_host_access(&fixture);
    let router = plan::Route::new("0.0.0.0/0".parse().unwrap(), Some([192, 0, 2, 254].into()));
    fixture.kernel().add_host_route("eth0", router);
    fixture.reopen();
    for (name, subnet, address) in [("gateway", "192.0.2.1/24", "192.0.2.254"), ("remote", "8.8.8.1/24", "8.8.8.8")] {
        *server.lock().unwrap() = Server::new(subnet.parse().unwrap(), [address.parse().unwrap()]);
        join(&fixture, name).unwrap();
        assert_eq!((routes(&fixture), codes(&fixture)), (vec![], vec![FindingCode::HostAccessUnavailable]));
        fixture.disconnect("n", name).unwrap();
    }
    *server.lock().unwrap() = Server::new("192.0.2.1/24".parse().unwrap(), [[192, 0, 2, 10].into()]);
    join(&fixture, "host").unwrap_err();
    assert_eq!(routes(&fixture), [""; 0]);

    // Once the host has moved, its old address is like any other.
    fixture.kernel().flush_host_addresses("eth0");
    fixture.kernel().add_host_address("eth0", "192.0.2.11/24".parse().unwrap());
    until!(fixture.engine.network("n").unwrap().host_addresses == [IpAddr::from([192, 0, 2, 11])]);
    *server.lock().unwrap() = Server::new("192.0.2.1/24".parse().unwrap(), [[192, 0, 2, 10].into()]);
    join(&fixture, "web").unwrap();
    assert_eq!(routes(&fixture), ["192.0.2.10 from 192.0.2.11"]);
}

#[test]
fn interface_exists_only_while_a_container_runs() {
    let has_link = |fixture: &TestEngine| fixture.host_links().iter().any(|name| name.starts_with("tl-"));
    for mut fixture in [TestEngine::new(), TestEngine::shared()] {
        let _server = with_host_access(&fixture);
        // On this network, the host has an address of its own.
        let options = [("parent", "eth0"), ("host_access", "true")];
        fixture.create(&spec("macvlan", "own", &["10.9.0.0/24"], &options)).unwrap();
        assert!(!has_link(&fixture));

        for network in ["n", "own"] {
            fixture.sandbox(network);
            fixture.connect(network, network, Default::default()).unwrap();
            assert!(has_link(&fixture));
            let addresses = fixture.engine.network(network).unwrap().host_addresses;
            fixture.disconnect(network, network).unwrap();
            assert!(!has_link(&fixture));

            fixture.reopen();
            assert_eq!(codes(&fixture), []);
            assert!(!has_link(&fixture));
            assert_eq!(fixture.engine.network(network).unwrap().host_addresses, addresses);
        }
    }
}
