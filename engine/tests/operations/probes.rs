//! Tests that addresses used by external devices on the LAN are detected and never allocated.

use std::time::Duration;

use model::ErrorCode;
use model::request::EndpointSpec;
use testkit::until;
use trunkline_engine::{Error, Kind, RuntimeEndpoint, RuntimeNetwork};

use crate::assert_error;
use crate::fixture::{TestEngine, spec};

const NET: &[&str] = &["192.0.2.0/24"];
const LAN: &[(&str, &str)] = &[("parent", "eth0")];

fn eth0() -> model::LinkName {
    "eth0".parse().unwrap()
}

/// Binds a Docker network to the existing network `n` and returns the Docker network ID.
fn bind_docker(fixture: &TestEngine, subnets: &[&str]) -> String {
    let network = RuntimeNetwork {
        id: "d0c0".repeat(16),
        existing: Some("n".into()),
        spec: spec("macvlan", "", subnets, LAN),
        creation: None,
    };
    fixture.engine.runtimes().bind_network(&network).unwrap();
    network.id
}

fn add_device(fixture: &TestEngine, address: &str, mac: &str) {
    fixture.kernel().add_neighbor(&eth0(), address.parse().unwrap(), mac.parse().unwrap());
}

fn join(fixture: &TestEngine, network: &str, ip: Option<&str>) -> Result<String, Error> {
    let sandbox = format!("c{}", fixture.engine.endpoints().len());
    fixture.sandbox(&sandbox);
    let endpoint = EndpointSpec { ip: ip.map(str::to_owned), ..EndpointSpec::default() };
    fixture.connect(network, &sandbox, endpoint).map(|view| view.addresses[0].addr().to_string())
}

#[test]
fn allocation_skips_addresses_of_external_devices() {
    let mut fixture = TestEngine::new();
    add_device(&fixture, "192.0.2.2", "02:00:00:00:00:02");
    add_device(&fixture, "192.0.2.4", "02:00:00:00:00:04");
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.3");
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.5");
    let error = join(&fixture, "n", Some("192.0.2.4")).unwrap_err();
    assert_eq!(error.kind(), Kind::Conflict);
    assert_error(&error, ErrorCode::AddressInUse, &["02:00:00:00:00:04", "eth0"]);
    // After a restart, the LAN is probed again before the first attach.
    fixture.reopen();
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.6");
    // A device that later takes an endpoint's address is reported as a conflict.
    add_device(&fixture, "192.0.2.3", "02:00:00:00:00:33");
    let findings = fixture.findings();
    let is_conflict = |text: &str, ip, mac| ["[address_conflict]", ip, mac].iter().all(|part| text.contains(part));
    assert!(findings.len() == 1, "{findings:?}");
    assert!(is_conflict(&findings[0], "192.0.2.3", "02:00:00:00:00:33"), "{findings:?}");
    // A container from another cluster is also a conflict, even though it has the same derived MAC address.
    add_device(&fixture, "192.0.2.5", "02:42:c0:00:02:05");
    let findings = fixture.findings();
    assert!(findings.len() == 2, "{findings:?}");
    assert!(findings.iter().any(|t| is_conflict(t, "192.0.2.5", "02:42:c0:00:02:05")), "{findings:?}");
}

/// The device sends no announcement, so only the final probe during the attach can detect it.
#[test]
fn device_appearing_between_attaches_is_detected() {
    for fixture in [TestEngine::new(), TestEngine::shared()] {
        fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
        assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.2");
        add_device(&fixture, "192.0.2.3", "02:00:00:00:00:03");
        assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.4");
        // Docker on another host derives the same MAC address from an IP address as Trunkline does.
        add_device(&fixture, "192.0.2.5", "02:42:c0:00:02:05");
        assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.6");
        let announced: Vec<_> = fixture.kernel().announced().iter().map(|a| a.addresses[0].to_string()).collect();
        assert_eq!(announced, ["192.0.2.2", "192.0.2.4", "192.0.2.6"]);
        assert_eq!(fixture.keys().iter().filter(|key| key.starts_with("claim/")).count(), 3);
    }
}

#[test]
fn attach_after_idle_period_does_not_wait_for_probe() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    join(&fixture, "n", None).unwrap();
    let waited = fixture.kernel().waited_for_lan(&eth0());
    std::thread::sleep(Duration::from_millis(1500));
    join(&fixture, "n", None).unwrap();
    assert_eq!(fixture.kernel().waited_for_lan(&eth0()), waited);
    join(&fixture, "n", Some("192.0.2.200")).unwrap();
    assert!(fixture.kernel().waited_for_lan(&eth0()) > waited, "a static address cannot be probed in advance");
}

#[test]
fn slow_device_is_remembered_once_detected() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.2");
    let address = "192.0.2.3".parse().unwrap();
    let mac = "02:00:00:00:00:03".parse().unwrap();
    fixture.kernel().add_slow_neighbor(&eth0(), address, mac, Duration::from_millis(300));
    assert_eq!(join(&fixture, "n", Some("192.0.2.3")).unwrap_err().kind(), Kind::Conflict);
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.4");
    assert_eq!(join(&fixture, "n", Some("192.0.2.3")).unwrap_err().kind(), Kind::Conflict);
}

#[test]
fn host_access_skips_addresses_of_external_devices() {
    for fixture in [TestEngine::new(), TestEngine::shared()] {
        add_device(&fixture, "192.0.2.2", "02:00:00:00:00:02");
        fixture.create(&spec("macvlan", "n", NET, &[("parent", "eth0"), ("host_access", "true")])).unwrap();
        join(&fixture, "n", Some("192.0.2.99")).unwrap();
        let claims: Vec<_> = fixture.keys().into_iter().filter(|key| key.starts_with("claim/")).collect();
        assert_eq!(claims, ["claim/192.0.2.0_24/192.0.2.3/", "claim/192.0.2.0_24/192.0.2.99/"]);
    }
}

#[test]
fn prober_stops_with_last_network_on_parent() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    fixture.create(&spec("macvlan", "m", &["198.51.100.0/24"], LAN)).unwrap();
    until!(fixture.kernel().probers(&eth0()) == 1);
    fixture.engine.remove_network("n").unwrap();
    assert_eq!(fixture.kernel().probers(&eth0()), 1);
    fixture.engine.remove_network("m").unwrap();
    until!(fixture.kernel().probers(&eth0()) == 0);
}

/// Covers Docker with Trunkline's IPAM driver, with no IPAM driver, and with its built-in one.
#[test]
fn docker_avoids_external_addresses_with_any_ipam_driver() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.2");
    let network = bind_docker(&fixture, NET);
    add_device(&fixture, "192.0.2.3", "02:00:00:00:00:03");
    let reserved = fixture.engine.runtimes().request_address(&NET[0].parse().unwrap(), None, false);
    assert_eq!(reserved.unwrap().to_string(), "192.0.2.4/24");
    add_device(&fixture, "192.0.2.5", "02:00:00:00:00:05");
    let created = fixture.engine.runtimes().create_endpoint(&network, "e1", &RuntimeEndpoint::default());
    assert_eq!(created.unwrap().addr, "192.0.2.6/24".parse().ok());
    add_device(&fixture, "192.0.2.200", "02:00:00:00:00:c8");
    let local = RuntimeEndpoint { addr: "192.0.2.200/24".parse().ok(), ..RuntimeEndpoint::default() };
    let error = fixture.engine.runtimes().create_endpoint(&network, "e2", &local).unwrap_err();
    assert_error(&error, ErrorCode::AddressInUse, &["02:00:00:00:00:c8", "--ipam-driver trunkline"]);
}

#[test]
fn exhausted_pool_recovers_when_device_leaves() {
    let fixture = TestEngine::new();
    let small = &["192.0.2.0/29"];
    for last in 2..=6 {
        add_device(&fixture, &format!("192.0.2.{last}"), &format!("02:00:00:00:00:0{last}"));
    }
    fixture.create(&spec("macvlan", "n", small, LAN)).unwrap();
    bind_docker(&fixture, small);
    let request_address = || fixture.engine.runtimes().request_address(&small[0].parse().unwrap(), None, false);
    assert_eq!(request_address().unwrap_err().code(), ErrorCode::PoolExhausted);
    fixture.kernel().remove_neighbor(&eth0(), "192.0.2.4".parse().unwrap());
    assert_eq!(request_address().unwrap().to_string(), "192.0.2.4/29");
    fixture.kernel().remove_neighbor(&eth0(), "192.0.2.6".parse().unwrap());
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.6");
}

/// The ipvlan containers of another host share one MAC address, which must not be mistaken for proxy ARP.
#[test]
fn device_with_many_addresses_is_not_treated_as_proxy_arp() {
    let fixture = TestEngine::new();
    for last in 2..=49 {
        add_device(&fixture, &format!("192.0.2.{last}"), "02:00:00:00:00:01");
    }
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.50");
}

#[test]
fn proxy_arp_does_not_exhaust_small_range() {
    let fixture = TestEngine::new();
    for last in 1..=254 {
        add_device(&fixture, &format!("192.0.2.{last}"), "02:00:00:00:00:01");
    }
    fixture
        .create(&model::NetworkSpec { ip_ranges: vec!["192.0.2.16/30".into()], ..spec("macvlan", "n", NET, LAN) })
        .unwrap();
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.16");
    assert_eq!(fixture.findings(), [""; 0]);
}

/// For `docker run --ip`, the address request itself must probe again, because there may be no other attach to do so.
#[test]
fn static_address_is_available_after_device_leaves() {
    let fixture = TestEngine::new();
    add_device(&fixture, "192.0.2.2", "02:00:00:00:00:02");
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.3");
    bind_docker(&fixture, NET);
    let request_address =
        || fixture.engine.runtimes().request_address(&NET[0].parse().unwrap(), "192.0.2.2".parse().ok(), false);
    assert_eq!(request_address().unwrap_err().kind(), Kind::Conflict);
    fixture.kernel().remove_neighbor(&eth0(), "192.0.2.2".parse().unwrap());
    assert_eq!(request_address().unwrap().to_string(), "192.0.2.2/24");
}

#[test]
fn probing_is_skipped_when_disabled_or_inapplicable() {
    let fixture = TestEngine::new();
    add_device(&fixture, "192.0.2.2", "02:00:00:00:00:02");
    fixture.create(&spec("macvlan", "n", NET, &[("parent", "eth0"), ("probe", "false")])).unwrap();
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.2");
    // Probing does not apply to routed (L3) networks or to networks without a parent.
    fixture.create(&spec("ipvlan", "l3", NET, &[("parent", "eth1"), ("ipvlan_mode", "l3")])).unwrap();
    fixture.create(&spec("macvlan", "alone", NET, &[])).unwrap();
    for network in ["l3", "alone"] {
        assert_eq!(join(&fixture, network, Some("192.0.2.2")).unwrap(), "192.0.2.2");
    }
}

#[test]
fn proxy_arp_does_not_block_allocation() {
    let fixture = TestEngine::new();
    for last in 1..=254 {
        add_device(&fixture, &format!("192.0.2.{last}"), "02:00:00:00:00:01");
    }
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.2");
    assert_eq!(join(&fixture, "n", Some("192.0.2.99")).unwrap(), "192.0.2.99");
}

#[test]
fn new_host_address_is_excluded_from_allocation() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.2");
    let in_use = || fixture.engine.network("n").unwrap().subnets[0].ips_in_use;
    let before = in_use();
    fixture.kernel().add_host_address("eth0", "192.0.2.3/24".parse().unwrap());
    until("the host's address is known", || in_use() > before);
    let error = join(&fixture, "n", Some("192.0.2.3")).unwrap_err();
    assert_error(&error, ErrorCode::AddressInUse, &["this host on eth0"]);
    assert_eq!(join(&fixture, "n", None).unwrap(), "192.0.2.4");
}

/// The device uses a different MAC address each time, so it is not recognized as an ARP proxy.
#[test]
fn device_that_answers_every_probe_fails_attach_and_is_reported() {
    for (subnet, count, code) in
        [("10.4.0.0/26", 64, ErrorCode::PoolExhausted), ("10.4.0.0/16", 7000, ErrorCode::AddressInUse)]
    {
        let fixture = TestEngine::new();
        let claimed =
            (0..count).map(u16::to_be_bytes).map(|[a, b]| ([10, 4, a, b], model::MacAddr([2, 0, 0, 0, a, b])));
        for (address, mac) in claimed.clone() {
            fixture.kernel().add_neighbor(&eth0(), address.into(), mac);
        }
        fixture.create(&spec("macvlan", "n", &[subnet], LAN)).unwrap();
        let is_reported = || fixture.findings().concat().contains("[address_range_occupied]");
        // On a slow machine, an attach gives up before it has seen enough addresses for the finding.
        until!(join(&fixture, "n", None).unwrap_err().code() == code && is_reported());
        for (address, _) in claimed {
            fixture.kernel().remove_neighbor(&eth0(), address.into());
        }
        assert!(!is_reported());
        join(&fixture, "n", None).unwrap();
    }
}
