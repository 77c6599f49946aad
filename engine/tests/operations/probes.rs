//! Addresses that somebody has who did not ask the plan: nobody is given them.

use crate::assert_error;
use crate::rig::{Rig, spec};
use lab::until;
use model::EngineKind::Docker;
use model::ErrorCode;
use model::request::EndpointSpec;
use std::time::Duration;
use trunkline_engine::{EngineEndpoint, EngineNetwork, Error, Kind};

const NET: &[&str] = &["192.0.2.0/24"];
const LAN: &[(&str, &str)] = &[("parent", "eth0")];

fn eth0() -> model::LinkName {
    "eth0".parse().unwrap()
}

/// Makes a network of Docker's that stands on `n`, and returns its identifier.
fn bind_docker(rig: &Rig, subnets: &[&str]) -> String {
    let network =
        EngineNetwork { id: "d0c0".repeat(16), existing: Some("n".into()), spec: spec("macvlan", "", subnets, LAN) };
    rig.engine.bind_network(Docker, &network).unwrap();
    network.id
}

fn machine(rig: &Rig, address: &str, mac: &str) {
    rig.kernel().add_neighbour(&eth0(), address.parse().unwrap(), mac.parse().unwrap());
}

fn join(rig: &Rig, network: &str, ip: Option<&str>) -> Result<String, Error> {
    let sandbox = format!("c{}", rig.engine.endpoints().len());
    rig.sandbox(&sandbox);
    let endpoint = EndpointSpec { ip: ip.map(str::to_owned), ..EndpointSpec::default() };
    rig.connect(network, &sandbox, endpoint).map(|view| view.addresses[0].addr().to_string())
}

#[test]
fn machines_on_the_lan_keep_their_addresses() {
    let mut rig = Rig::new();
    machine(&rig, "192.0.2.2", "02:00:00:00:00:02");
    machine(&rig, "192.0.2.4", "02:00:00:00:00:04");
    rig.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.3");
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.5");
    let error = join(&rig, "n", Some("192.0.2.4")).unwrap_err();
    assert_eq!(error.kind(), Kind::Conflict);
    assert_error(&error, ErrorCode::AddressInUse, &["02:00:00:00:00:04", "eth0"]);
    // After a restart it is asked anew, before the first endpoint comes.
    rig.reopen();
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.6");
    // One who comes later has an address twice: that is told.
    machine(&rig, "192.0.2.3", "02:00:00:00:00:33");
    let told = rig.findings();
    let is_conflict = |text: &str, ip, mac| ["[address_conflict]", ip, mac].iter().all(|part| text.contains(part));
    assert!(told.len() == 1 && is_conflict(&told[0], "192.0.2.3", "02:00:00:00:00:33"), "{told:?}");
    // So does another cluster's container, whose MAC address follows from the same address.
    machine(&rig, "192.0.2.5", "02:42:c0:00:02:05");
    let told = rig.findings();
    assert!(told.len() == 2 && told.iter().any(|t| is_conflict(t, "192.0.2.5", "02:42:c0:00:02:05")), "{told:?}");
}

/// The machine announces nothing, so that only the last probe finds it.
#[test]
fn a_machine_that_comes_between_two_attaches_keeps_its_address() {
    for rig in [Rig::new(), Rig::shared()] {
        rig.create(&spec("macvlan", "n", NET, LAN)).unwrap();
        assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.2");
        machine(&rig, "192.0.2.3", "02:00:00:00:00:03");
        assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.4");
        // Another host's Docker makes the same MAC address of an address as we do.
        machine(&rig, "192.0.2.5", "02:42:c0:00:02:05");
        assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.6");
        let announced: Vec<_> = rig.kernel().announced().iter().map(|a| a.addresses[0].to_string()).collect();
        assert_eq!(announced, ["192.0.2.2", "192.0.2.4", "192.0.2.6"]);
        assert_eq!(rig.keys().iter().filter(|key| key.starts_with("claim/")).count(), 3);
    }
}

#[test]
fn an_attach_after_a_pause_does_not_wait_for_the_lan() {
    let rig = Rig::new();
    rig.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    join(&rig, "n", None).unwrap();
    let waited = rig.kernel().waited_for_lan(&eth0());
    std::thread::sleep(Duration::from_millis(1500));
    join(&rig, "n", None).unwrap();
    assert_eq!(rig.kernel().waited_for_lan(&eth0()), waited);
    join(&rig, "n", Some("192.0.2.200")).unwrap();
    assert!(rig.kernel().waited_for_lan(&eth0()) > waited, "nobody could probe this one ahead");
}

#[test]
fn a_slow_machine_that_was_heard_keeps_its_address() {
    let rig = Rig::new();
    rig.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.2");
    let (address, mac) = ("192.0.2.3".parse().unwrap(), "02:00:00:00:00:03".parse().unwrap());
    rig.kernel().add_slow_neighbour(&eth0(), address, mac, Duration::from_millis(300));
    assert_eq!(join(&rig, "n", Some("192.0.2.3")).unwrap_err().kind(), Kind::Conflict);
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.4");
    assert_eq!(join(&rig, "n", Some("192.0.2.3")).unwrap_err().kind(), Kind::Conflict);
}

#[test]
fn the_host_takes_no_machines_address_for_its_own_access() {
    for rig in [Rig::new(), Rig::shared()] {
        machine(&rig, "192.0.2.2", "02:00:00:00:00:02");
        rig.create(&spec("macvlan", "n", NET, &[("parent", "eth0"), ("host_access", "true")])).unwrap();
        join(&rig, "n", Some("192.0.2.99")).unwrap();
        let claims: Vec<_> = rig.keys().into_iter().filter(|key| key.starts_with("claim/")).collect();
        assert_eq!(claims, ["claim/192.0.2.0_24/192.0.2.3/", "claim/192.0.2.0_24/192.0.2.99/"]);
    }
}

#[test]
fn nothing_listens_after_a_parents_last_network() {
    let rig = Rig::new();
    rig.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    rig.create(&spec("macvlan", "m", &["198.51.100.0/24"], LAN)).unwrap();
    until!(rig.kernel().probers(&eth0()) == 1);
    rig.engine.remove_network("n").unwrap();
    assert_eq!(rig.kernel().probers(&eth0()), 1);
    rig.engine.remove_network("m").unwrap();
    until!(rig.kernel().probers(&eth0()) == 0);
}

/// Docker has addresses from our plan, from its own, or from none.
#[test]
fn docker_gets_no_machines_address_by_any_address_plan() {
    let rig = Rig::new();
    rig.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.2");
    let network = bind_docker(&rig, NET);
    machine(&rig, "192.0.2.3", "02:00:00:00:00:03");
    let asked = rig.engine.request_address(Docker, &NET[0].parse().unwrap(), None, false);
    assert_eq!(asked.unwrap().to_string(), "192.0.2.4/24");
    machine(&rig, "192.0.2.5", "02:00:00:00:00:05");
    let made = rig.engine.create_endpoint(Docker, &network, "e1", &EngineEndpoint::default());
    assert_eq!(made.unwrap().addr, "192.0.2.6/24".parse().ok());
    machine(&rig, "192.0.2.200", "02:00:00:00:00:c8");
    let own = EngineEndpoint { addr: "192.0.2.200/24".parse().ok(), ..EngineEndpoint::default() };
    let error = rig.engine.create_endpoint(Docker, &network, "e2", &own).unwrap_err();
    assert_error(&error, ErrorCode::AddressInUse, &["02:00:00:00:00:c8", "--ipam-driver trunkline"]);
}

#[test]
fn a_full_pool_has_room_when_a_machine_has_left() {
    let (rig, small) = (Rig::new(), &["192.0.2.0/29"]);
    (2..=6).for_each(|last| machine(&rig, &format!("192.0.2.{last}"), &format!("02:00:00:00:00:0{last}")));
    rig.create(&spec("macvlan", "n", small, LAN)).unwrap();
    bind_docker(&rig, small);
    let ask = || rig.engine.request_address(Docker, &small[0].parse().unwrap(), None, false);
    assert_eq!(ask().unwrap_err().code(), ErrorCode::PoolExhausted);
    rig.kernel().remove_neighbour(&eth0(), "192.0.2.4".parse().unwrap());
    assert_eq!(ask().unwrap().to_string(), "192.0.2.4/29");
    rig.kernel().remove_neighbour(&eth0(), "192.0.2.6".parse().unwrap());
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.6");
}

/// Another host's ipvlan containers have one MAC address.
#[test]
fn a_machine_with_a_row_of_addresses_is_no_proxy() {
    let rig = Rig::new();
    (2..=49).for_each(|last| machine(&rig, &format!("192.0.2.{last}"), "02:00:00:00:00:01"));
    rig.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.50");
}

#[test]
fn a_proxy_does_not_fill_a_small_range() {
    let rig = Rig::new();
    (1..=254).for_each(|last| machine(&rig, &format!("192.0.2.{last}"), "02:00:00:00:00:01"));
    rig.create(&model::NetworkSpec { ip_ranges: vec!["192.0.2.16/30".into()], ..spec("macvlan", "n", NET, LAN) })
        .unwrap();
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.16");
    assert_eq!(rig.findings(), [""; 0]);
}

/// Docker asks for the address of `docker run --ip` alone, and no other attach may follow.
#[test]
fn an_address_that_a_machine_gave_up_is_free() {
    let rig = Rig::new();
    machine(&rig, "192.0.2.2", "02:00:00:00:00:02");
    rig.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.3");
    bind_docker(&rig, NET);
    let ask = || rig.engine.request_address(Docker, &NET[0].parse().unwrap(), "192.0.2.2".parse().ok(), false);
    assert_eq!(ask().unwrap_err().kind(), Kind::Conflict);
    rig.kernel().remove_neighbour(&eth0(), "192.0.2.2".parse().unwrap());
    assert_eq!(ask().unwrap().to_string(), "192.0.2.2/24");
}

#[test]
fn who_wants_no_questions_has_none() {
    let rig = Rig::new();
    machine(&rig, "192.0.2.2", "02:00:00:00:00:02");
    rig.create(&spec("macvlan", "n", NET, &[("parent", "eth0"), ("probe", "false")])).unwrap();
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.2");
    // Nobody on a LAN answers for a routed network, and an isolated one has no LAN.
    rig.create(&spec("ipvlan", "l3", NET, &[("parent", "eth1"), ("ipvlan_mode", "l3")])).unwrap();
    rig.create(&spec("macvlan", "alone", NET, &[])).unwrap();
    for network in ["l3", "alone"] {
        assert_eq!(join(&rig, network, Some("192.0.2.2")).unwrap(), "192.0.2.2");
    }
}

#[test]
fn a_proxy_has_not_every_address() {
    let rig = Rig::new();
    for last in 1..=254 {
        machine(&rig, &format!("192.0.2.{last}"), "02:00:00:00:00:01");
    }
    rig.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.2");
    assert_eq!(join(&rig, "n", Some("192.0.2.99")).unwrap(), "192.0.2.99");
}

#[test]
fn the_hosts_own_new_address_is_not_given_out() {
    let rig = Rig::new();
    rig.create(&spec("macvlan", "n", NET, LAN)).unwrap();
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.2");
    let in_use = || rig.engine.network("n").unwrap().subnets[0].ips_in_use;
    let before = in_use();
    rig.kernel().add_host_address("eth0", "192.0.2.3/24".parse().unwrap());
    until("the host's address is known", || in_use() > before);
    let error = join(&rig, "n", Some("192.0.2.3")).unwrap_err();
    assert_error(&error, ErrorCode::AddressInUse, &["this host on eth0"]);
    assert_eq!(join(&rig, "n", None).unwrap(), "192.0.2.4");
}
