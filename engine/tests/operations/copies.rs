//! Tests a host whose records are a copy of those of another host on the same LAN.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use dhcp::fake::{MessageType, Server};
use model::request::EndpointSpec;
use model::view::{EndpointView, Health};
use model::{Container, ErrorCode, LinkName, MacAddr, Owner, Runtime};
use testkit::until;
use trunkline_engine::Error;

use crate::assert_error;
use crate::dhcp::{DHCP, with_dhcp_server};
use crate::fixture::{TestEngine, spec};

fn eth0() -> LinkName {
    "eth0".parse().unwrap()
}

/// Starts Podman's container `name`, which keeps its lease while it is stopped.
fn join(fixture: &TestEngine, name: &str) -> Result<EndpointView, Error> {
    fixture.sandbox(name);
    let owner = Some(Owner { runtime: Runtime::Podman, container: name.into(), ifname: "eth0".into() });
    let container = Container { id: Container::field(name), name: Container::field(name), ..Container::default() };
    fixture.connect("n", name, EndpointSpec { owner, container, ..EndpointSpec::default() })
}

/// Returns a host that has booted with the records of the container `web`, and that container's addresses.
fn boot_with_lease() -> (TestEngine, Arc<Mutex<Server>>, IpAddr, MacAddr) {
    let (mut fixture, server) = with_dhcp_server();
    fixture.create(&spec("macvlan", "n", &["192.0.2.0/24"], DHCP)).unwrap();
    let web = join(&fixture, "web").unwrap();
    fixture.disconnect("n", "web").unwrap();
    // The start of a lease is known to the millisecond.
    std::thread::sleep(std::time::Duration::from_millis(2));
    fixture.reopen();
    server.lock().unwrap().received.clear();
    (fixture, server, web.addresses[0].addr(), web.mac.unwrap())
}

#[test]
fn copy_sends_nothing_about_the_lease_of_the_original() {
    let (fixture, server, address, mac) = boot_with_lease();
    fixture.kernel().add_neighbor(&eth0(), address, mac);

    assert_error(&join(&fixture, "web").unwrap_err(), ErrorCode::MacInUse, &["probably a copy"]);
    assert_eq!(fixture.engine.diagnosis().duplicate_macs().len(), 1);
    fixture.engine.gc(false).unwrap();
    assert_eq!(server.lock().unwrap().received, []);

    fixture.kernel().remove_neighbor(&eth0(), address);
    assert_eq!(join(&fixture, "web").unwrap().addresses[0].addr(), address);
    assert_eq!(fixture.engine.diagnosis().duplicate_macs(), []);
}

#[test]
fn removing_a_container_on_a_copy_releases_nothing() {
    for is_copy in [false, true] {
        let (fixture, server, address, mac) = boot_with_lease();
        if is_copy {
            fixture.kernel().add_neighbor(&eth0(), address, mac);
        }
        fixture.engine.container_removed("web", true);
        fixture.engine.stop();
        assert_eq!(server.lock().unwrap().received.contains(&MessageType::Release), !is_copy);
    }
}

#[test]
fn answer_for_a_running_container_proves_a_copy_unless_the_switch_reflects_frames() {
    for is_reflecting in [false, true] {
        let (fixture, _server, address, mac) = boot_with_lease();
        if is_reflecting {
            fixture.kernel().reflect_frames(&eth0());
        }
        assert_eq!(join(&fixture, "web").unwrap().addresses[0].addr(), address);

        fixture.kernel().add_neighbor(&eth0(), address, mac);
        let findings = fixture.findings();
        assert_eq!(findings.is_empty(), is_reflecting, "{findings:?}");
        assert_eq!(fixture.engine.diagnosis().duplicate_macs().is_empty(), is_reflecting);
    }
}

#[test]
fn only_a_copy_gives_way_when_its_cable_is_plugged_in() {
    for is_copy in [false, true] {
        let (mut fixture, server, address, mac) = boot_with_lease();
        if is_copy {
            for (name, last) in [("eth0", 1), ("eth1", 2)] {
                fixture.kernel().change_host_link(name, |link| link.mac = Some(MacAddr([2, 9, 9, 9, 9, last])));
            }
            fixture.reopen();
        }
        let web = join(&fixture, "web").unwrap();
        assert_eq!(web.addresses[0].addr(), address, "a disk that has moved keeps its addresses");

        fixture.kernel().change_host_link("eth0", |link| link.carrier = false);
        // The engine merges the events that are queued for one link, and would then see no change.
        until!(fixture.engine.network("n").unwrap().health != Health::Ready);
        fixture.kernel().add_neighbor(&eth0(), address, mac);
        server.lock().unwrap().received.clear();
        fixture.kernel().change_host_link("eth0", |link| link.carrier = true);

        let is_connected = || fixture.engine.network("n").unwrap().endpoints.len() == 1;
        if is_copy {
            until!(!is_connected());
        } else {
            until!(fixture.engine.network("n").unwrap().endpoints[0].lease != web.lease);
            assert!(is_connected());
        }
        assert!(!server.lock().unwrap().received.contains(&MessageType::Release));
    }
}
