//! Tests a host whose records are a copy of those of another host on the same LAN.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dhcp::fake::{MessageType, Server};
use kernel::Kernel;
use model::request::EndpointSpec;
use model::view::{EndpointView, Health};
use model::{Container, ErrorCode, LinkName, MacAddr, Owner, Runtime};
use testkit::until;
use trunkline_engine::Error;

use crate::assert_error;
use crate::dhcp::{DHCP, with_dhcp_server};
use crate::fixture::{TestEngine, spec};
use crate::network_update::update;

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

/// Restarts the daemon, which then has only leases from an earlier run.
fn reboot(fixture: &mut TestEngine) {
    fixture.reopen();
}

/// Returns a host that has booted with the records of the container `web`, and that container's addresses.
fn boot_with_lease() -> (TestEngine, Arc<Mutex<Server>>, IpAddr, MacAddr) {
    let (mut fixture, server) = with_dhcp_server();
    fixture.create(&spec("macvlan", "n", &["192.0.2.0/24"], DHCP)).unwrap();
    let web = join(&fixture, "web").unwrap();
    fixture.disconnect("n", "web").unwrap();
    reboot(&mut fixture);
    server.lock().unwrap().received.clear();
    (fixture, server, web.addresses[0].addr(), web.mac.unwrap())
}

/// Boots the host with NICs whose MAC addresses contain `machine`, as a copy or a moved disk does.
fn boot_on_machine(fixture: &mut TestEngine, machine: u8) {
    for (name, last) in [("eth0", 1), ("eth1", 2)] {
        fixture.kernel().change_host_link(name, |link| link.mac = Some(MacAddr([2, 9, 9, 9, machine, last])));
    }
    reboot(fixture);
}

/// Starts and stops `web`, which must get `address`.
#[track_caller]
fn assert_starts(fixture: &TestEngine, address: IpAddr) {
    assert_eq!(join(fixture, "web").unwrap().addresses[0].addr(), address);
    fixture.disconnect("n", "web").unwrap();
}

#[test]
fn copy_sends_nothing_about_the_lease_of_the_original() {
    let (mut fixture, server, address, mac) = boot_with_lease();
    boot_on_machine(&mut fixture, 1);
    fixture.kernel().add_neighbor(&eth0(), address, mac);

    assert_error(&join(&fixture, "web").unwrap_err(), ErrorCode::MacInUse, &["probably a copy"]);
    assert_eq!(fixture.engine.diagnosis().duplicate_macs().len(), 1);
    fixture.engine.gc(false).unwrap();

    // The original may only be rebooting.
    fixture.kernel().remove_neighbor(&eth0(), address);
    assert_eq!(fixture.engine.diagnosis().duplicate_macs(), []);
    reboot(&mut fixture);
    assert_error(&join(&fixture, "web").unwrap_err(), ErrorCode::MacInUse, &["probably a copy"]);
    assert_eq!(server.lock().unwrap().received, []);

    fixture.engine.gc(false).unwrap();
    assert_starts(&fixture, address);
}

#[test]
fn host_with_its_own_hardware_keeps_its_addresses_and_reports_the_other_machine() {
    let (mut fixture, server, address, mac) = boot_with_lease();
    fixture.kernel().add_neighbor(&eth0(), address, mac);

    for _ in 0..2 {
        assert_starts(&fixture, address);
        assert_eq!(join(&fixture, "web").unwrap().addresses[0].addr(), address);
        assert!(!fixture.findings().is_empty());
        assert_eq!(fixture.engine.diagnosis().duplicate_macs().len(), 1);
        fixture.disconnect("n", "web").unwrap();
        assert_starts(&fixture, address);
        reboot(&mut fixture);
    }
    assert!(!server.lock().unwrap().received.contains(&MessageType::Decline));
}

#[test]
fn stray_replies_refuse_no_container_on_a_moved_disk() {
    for replies in 1..=2 {
        let (mut fixture, server, address, mac) = boot_with_lease();
        boot_on_machine(&mut fixture, 1);
        for _ in 0..replies {
            fixture.kernel().add_stray_reply(&eth0(), address, mac);
        }
        assert_starts(&fixture, address);
        assert_eq!(fixture.engine.diagnosis().proof_of_copy(), None);
        assert!(!server.lock().unwrap().received.contains(&MessageType::Decline));
    }
}

#[test]
fn check_never_changes_what_may_start() {
    let (mut fixture, _server, address, mac) = boot_with_lease();
    boot_on_machine(&mut fixture, 1);
    join(&fixture, "web").unwrap();
    fixture.kernel().add_neighbor(&eth0(), address, mac);
    assert!(!fixture.findings().is_empty());
    fixture.disconnect("n", "web").unwrap();

    // This daemon has used the address itself, so it does not ask the LAN again.
    assert_starts(&fixture, address);
    fixture.kernel().remove_neighbor(&eth0(), address);
    reboot(&mut fixture);
    assert_starts(&fixture, address);
}

#[test]
fn turning_the_probes_off_ends_a_refusal() {
    let (mut fixture, _server, address, mac) = boot_with_lease();
    boot_on_machine(&mut fixture, 1);
    fixture.kernel().add_neighbor(&eth0(), address, mac);
    join(&fixture, "web").unwrap_err();

    update(&fixture.engine, "opt:probe=false").unwrap();
    assert_starts(&fixture, address);
    assert_eq!(fixture.engine.diagnosis().proof_of_copy(), None);
    assert_eq!(fixture.engine.diagnosis().duplicate_macs(), []);
}

#[test]
fn refusal_is_forgotten_when_the_disk_returns_to_its_own_machine() {
    let (mut fixture, _server, address, mac) = boot_with_lease();
    let own = fixture.kernel().host_link(&eth0()).unwrap().unwrap().mac;
    boot_on_machine(&mut fixture, 1);
    fixture.kernel().add_neighbor(&eth0(), address, mac);
    join(&fixture, "web").unwrap_err();
    fixture.kernel().remove_neighbor(&eth0(), address);

    fixture.kernel().change_host_link("eth0", |link| link.mac = own);
    reboot(&mut fixture);
    boot_on_machine(&mut fixture, 2);
    assert_starts(&fixture, address);
}

#[test]
fn removing_a_container_on_a_copy_releases_nothing() {
    for is_copy in [false, true] {
        let (fixture, server, address, mac) = boot_with_lease();
        if is_copy {
            fixture.kernel().add_neighbor(&eth0(), address, mac);
        }
        fixture.engine.runtimes().container_removed("web", true);
        fixture.engine.stop();
        assert_eq!(server.lock().unwrap().received.contains(&MessageType::Release), !is_copy);
    }
}

#[test]
fn answer_for_a_running_container_is_reported_unless_the_switch_reflects_frames() {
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
fn running_container_of_a_copy_stays_connected_when_its_cable_is_plugged_in() {
    let (mut fixture, server, address, mac) = boot_with_lease();
    boot_on_machine(&mut fixture, 1);
    let web = join(&fixture, "web").unwrap();
    assert_eq!(web.addresses[0].addr(), address, "a disk that has moved keeps its addresses");

    fixture.kernel().change_host_link("eth0", |link| link.carrier = false);
    // The engine merges the events that are queued for one link, and would then see no change.
    until!(fixture.engine.network("n").unwrap().health != Health::Ready);
    fixture.kernel().add_neighbor(&eth0(), address, mac);
    server.lock().unwrap().received.clear();
    // A lease that was just granted is not confirmed at once.
    fixture.advance_clock(Duration::from_secs(60));
    fixture.kernel().change_host_link("eth0", |link| link.carrier = true);

    let lease = || fixture.engine.network("n").unwrap().endpoints.pop().map(|endpoint| endpoint.lease);
    until!(lease() != Some(web.lease.clone()));
    assert!(lease().is_some());
    assert!(!fixture.findings().is_empty());
    assert!(!server.lock().unwrap().received.contains(&MessageType::Release));
}
