//! The slides' scale test: 50 VLAN networks with 125 containers, "created twice to validate add/del functionality".

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::ops::RangeInclusive;
use std::time::Duration;

use packet::{Frame, Payload, Transport};
use testkit::{Capture, Host, Port, Switch};

use crate::fixtures::host::{TestHost, ip};

/// VLAN N has the network `vlanN` and the subnet 10.N.0.0/24, in which the router is .1.
const VLANS: RangeInclusive<u16> = 101..=150;
const CONTAINERS: usize = 125;
const ROUTER_PORT: u16 = 7000;

#[test]
fn fifty_networks_are_created_twice_and_leave_nothing() {
    let switch = Switch::new().unwrap();
    let host = Host::new("host").unwrap();
    let port = host.plug(&switch, "eth0", &Port::trunk(VLANS)).unwrap();
    let router = router(&switch);
    let service = router.enter(|| bind(ROUTER_PORT)).unwrap();
    let fixture = TestHost::start(&host);

    create_networks(&fixture, ["macvlan", "ipvlan"]);
    remove_networks(&fixture);

    // Each VLAN now gets the other driver, which a leftover of the first round would prevent.
    create_networks(&fixture, ["ipvlan", "macvlan"]);
    println!("attaching the containers");
    let mut containers = Vec::new();
    for vlan in VLANS.cycle().take(CONTAINERS) {
        containers.push((vlan, fixture.attach(&format!("vlan{vlan}"), "")));
    }

    let wire = switch.capture(&port).unwrap();
    let mut addresses = BTreeSet::new();
    for (vlan, container) in &containers {
        addresses.insert(exchange_with_router(container, *vlan, &service));
    }
    assert_eq!(addresses.len(), CONTAINERS, "{addresses:?}");
    assert_tags_match_subnets(&wire);

    println!("detaching the containers");
    for (vlan, container) in &containers {
        fixture.disconnect(&format!("vlan{vlan}"), container);
    }
    remove_networks(&fixture);
}

/// Creates a network for each VLAN, with alternating `drivers`.
fn create_networks(fixture: &TestHost<'_>, drivers: [&str; 2]) {
    println!("creating the networks");
    for (vlan, driver) in VLANS.zip(drivers.into_iter().cycle()) {
        let addresses = format!("--subnet 10.{vlan}.0.0/24 --gateway 10.{vlan}.0.1");
        fixture.create(&format!("-d {driver} -o parent=eth0.{vlan} {addresses} vlan{vlan}"));
    }

    let links = ip(fixture.host, "-d -o link show type vlan");
    assert_eq!(links.lines().count(), VLANS.len(), "{links}");
    for (vlan, link) in VLANS.zip(links.lines()) {
        assert!(link.contains(&format!(" eth0.{vlan}@eth0: ")), "{link}");
        assert!(link.contains(&format!(" vlan protocol 802.1Q id {vlan} ")), "{link}");
    }
}

fn remove_networks(fixture: &TestHost<'_>) {
    let names: Vec<String> = VLANS.map(|vlan| format!("vlan{vlan}")).collect();
    fixture.ok(&format!("network rm {}", names.join(" ")));
    assert_eq!(fixture.host.links().unwrap(), ["lo", "eth0"]);
    assert_eq!(fixture.ok("network ls -q"), "");
    assert_eq!(fixture.json("gc --format json"), serde_json::json!([]));
    fixture.check();
}

/// Returns a host on a trunk port, with an address in each VLAN.
fn router(switch: &Switch) -> Host {
    let router = Host::new("router").unwrap();
    router.plug(switch, "eth0", &Port::trunk(VLANS)).unwrap();
    for vlan in VLANS {
        let link = format!("eth0.{vlan}");
        router.add_vlan("eth0", &link, vlan).unwrap();
        router.set_up(&link).unwrap();
        router.add_address(&link, &format!("10.{vlan}.0.1/24")).unwrap();
    }
    router
}

fn bind(port: u16) -> UdpSocket {
    let socket = UdpSocket::bind(("0.0.0.0", port)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    socket
}

/// Sends a datagram to the router and one back, and returns the container's address as the router saw it.
fn exchange_with_router(container: &Host, vlan: u16, service: &UdpSocket) -> String {
    let client = container.enter(|| bind(0)).unwrap();
    client.send_to(b"request", (format!("10.{vlan}.0.1"), ROUTER_PORT)).unwrap();
    let lost = |what: &str| format!("the {what} in VLAN {vlan} was lost\n{}", ip(container, "address"));

    let Ok((_, sender)) = service.recv_from(&mut [0; 16]) else { panic!("{}", lost("request")) };
    service.send_to(b"reply", sender).unwrap();
    assert!(client.recv(&mut [0; 16]).is_ok(), "{}", lost("reply"));
    sender.ip().to_string()
}

/// Asserts that each datagram crossed the trunk with exactly the 802.1Q tag of its subnet.
fn assert_tags_match_subnets(wire: &Capture) {
    let mut datagrams = 0;
    for Frame { tags, payload, .. } in wire.frames() {
        if let Payload::Ip(datagram) = payload
            && let Transport::Udp { source, destination } = datagram.transport
            && [source, destination].contains(&ROUTER_PORT)
        {
            let [tag] = tags[..] else { panic!("{datagram:?} has the tags {tags:?}") };
            assert_eq!(tag.protocol, packet::ethertype::VLAN);
            assert!(datagram.source.to_string().starts_with(&format!("10.{}.0.", tag.id)), "{tag:?}: {datagram:?}");
            datagrams += 1;
        }
    }
    assert_eq!(datagrams, 2 * CONTAINERS);
}
