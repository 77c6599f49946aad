//! Broadcast and multicast on overlays. `matrix::` covers the routes under each runtime.

mod explain;
pub(crate) mod fixture;

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use fixture::{GROUPS, Net};
use packet::membership::Query;
use packet::{Payload, Transport};
use testkit::{Process, until};

use crate::fixtures::cluster::Underlay;

/// Registers a service with mDNS, or prints the address of that service. The arguments are the mode and IP version.
const ZEROCONF: &str = r#"
import socket, sys, time, zeroconf
mode, version = sys.argv[1:]
client = zeroconf.Zeroconf(ip_version=zeroconf.IPVersion[version])
kind, name = "_http._tcp.local.", f"{version}._http._tcp.local."
if mode == "register":
    client.register_service(zeroconf.ServiceInfo(kind, name, 80, addresses=[socket.inet_aton("10.9.0.11")]))
    time.sleep(3600)
print(client.get_service_info(kind, name, 170_000).parsed_addresses())
"#;

/// weaveworks/weave#2438. Host 1 has a member, host 2 has only another container, and host 3 is not on the network.
fn copies_follow_members(options: &str) {
    let underlay = Underlay::new(4);
    let etcd = underlay.etcd(1);
    let net = Net::start(&underlay, &etcd, options);
    until!(net.mode(0) == "mdb");
    for flooded in ["255.255.255.255", "10.9.0.255", "224.0.0.251"] {
        net.assert_delivers(flooded, &net.join(2, flooded));
        assert_eq!(net.copies(flooded), [1, 1, 0], "{flooded}");
    }
    for group in GROUPS {
        net.await_copies(group, &[0, 0, 0]);
        let member = net.join(1, group);
        net.await_copies(group, &[1, 0, 0]);
        net.assert_delivers(group, &member);
        let second = net.join(2, group);
        net.await_copies(group, &[1, 1, 0]);
        drop(member);
        net.await_copies(group, &[0, 1, 0]);
        net.assert_delivers(group, &second);
    }
    net.cluster.ok(2, &format!("network disconnect net {}", net.containers[2].path().display()));
    net.await_copies("10.9.0.255", &[1, 0, 0]);
    net.cluster.converge("net", 2);
}

#[test]
fn copies_go_only_to_hosts_with_members() {
    copies_follow_members("-o multicast=true");
}

#[test]
fn encrypted_copies_go_only_to_hosts_with_members() {
    copies_follow_members("-o multicast=true -o encrypted");
}

/// weaveworks/weave#92.
#[test]
fn mdns_and_link_local_addresses_work_while_arp_stays_local() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let net = Net::start(&underlay, &etcd, "-o multicast=true");
    let [client, server, _] = &net.containers[..] else { panic!() };
    let received = server.capture("eth0").unwrap();
    let local = plan::overlay::link_local(server.mac("eth0").unwrap());
    for address in ["10.9.0.11".to_owned(), format!("{local}%eth0")] {
        until!(client.output("ping", ["-c1", "-W1", &address]).unwrap().success());
    }
    let sender = client.mac("eth0").unwrap();
    let is_request = |payload: &Payload| matches!(payload, Payload::Arp(arp) if arp.request);
    assert_eq!(received.count(|frame| frame.source == sender && is_request(&frame.payload)), 0);
    assert!(received.count(|frame| frame.source == sender) > 0);

    client.run("ip", ["neighbor", "add", "10.9.0.99", "lladdr", "02:00:00:00:00:99", "dev", "eth0"]).unwrap();
    assert_eq!((net.copies("10.9.0.99"), net.copies("10.9.0.11")), (vec![0, 0], vec![1, 0]));

    for version in ["V4Only", "V6Only"] {
        let _server =
            Process::spawn(server, server.command("/usr/bin/python3", ["-c", ZEROCONF, "register", version])).unwrap();
        let found = client.run("/usr/bin/python3", ["-c", ZEROCONF, "resolve", version]).unwrap();
        assert!(found.stdout.contains("10.9.0.11"), "{found}");
    }
}

#[test]
fn new_members_receive_without_daemons_and_store() {
    let underlay = Underlay::new(3);
    let mut etcd = underlay.etcd(1);
    let mut net = Net::start(&underlay, &etcd, "-o multicast=true");
    let members = GROUPS.map(|group| net.join(1, group));
    for group in &GROUPS {
        net.await_copies(group, &[1, 0]);
    }
    etcd.members[0].stop().unwrap();
    net.cluster.daemons.iter_mut().for_each(|daemon| _ = daemon.kill9().unwrap());
    for (group, member) in GROUPS.iter().zip(&members) {
        net.assert_delivers(group, member);
        net.assert_delivers(group, &net.join(2, group));
    }
    // IGMPv2 and MLDv1 reports are addressed to the group, for which the MDB of host 2 has no entry.
    net.containers[2].sysctl("net/ipv4/conf/eth0/force_igmp_version", "2").unwrap();
    net.containers[2].sysctl("net/ipv6/conf/eth0/force_mld_version", "1").unwrap();
    let old = ["239.2.2.2", "ff05::22"].map(|group| (group, net.join(2, group)));
    for (group, member) in &old {
        net.assert_delivers(group, member);
    }
    // The sender's daemon learns all members again, although the store and the other daemons are still down.
    net.cluster.daemons[0].launch().unwrap();
    until!(net.mode(0) == "mdb");
    for group in &GROUPS {
        net.await_copies(group, &[1, 0]);
    }
    for (group, _) in &old {
        net.await_copies(group, &[0, 1]);
    }
}

#[test]
fn hostile_container_cannot_disturb_members() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let net = Net::start(&underlay, &etcd, "-o multicast=true");
    let member = net.join(1, GROUPS[0]);
    let hostile = &net.containers[2];
    net.await_copies(GROUPS[0], &[1, 0]);

    let received = net.containers[1].capture("eth0").unwrap();
    let source = hostile.mac("eth0").unwrap();
    let query = Query { source, response_time: Duration::ZERO, interval: Duration::ZERO };
    // The anti-spoofing rules accept the source 0.0.0.0 only for broadcasts, so use the container's own address.
    let mut frame = query.igmp(Query::ALL_SYSTEMS);
    frame[24..30].copy_from_slice(&[0, 0, 10, 9, 0, 12]);
    let checksum = packet::internet_checksum(&frame[14..38]);
    frame[24..26].copy_from_slice(&checksum.to_be_bytes());
    testkit::Sandbox::open(&hostile.path()).unwrap().send("eth0", &frame).unwrap();
    until!(hostile.output("ping", ["-c1", "-W1", "10.9.0.11"]).unwrap().success());
    let igmp = Transport::Other { protocol: 2 };
    let is_igmp = |payload: &Payload| matches!(payload, Payload::Ip(ip) if ip.transport == igmp);
    assert_eq!(received.count(|frame| frame.source == source && is_igmp(&frame.payload)), 0);

    // The host of a container with more groups than are tracked gets all groups.
    let join = |n: u32| {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        for group in (0..20).map(|i| Ipv4Addr::from_bits(0xef02_0000 + n * 20 + i)) {
            socket.join_multicast_v4(&group, &Ipv4Addr::UNSPECIFIED).unwrap();
        }
        socket
    };
    let _sockets: Vec<UdpSocket> = hostile.enter(|| (0..30).map(join).collect()).unwrap();
    net.await_copies("239.3.3.3", &[0, 1]);
    net.assert_delivers(GROUPS[0], &member);
    net.cluster.converge("net", 3);
}

#[test]
fn multicast_is_turned_on_repaired_and_turned_off_while_containers_run() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let net = Net::start(&underlay, &etcd, "");
    let state = || {
        let commands = "bridge fdb show dev vxlan0 | grep -c ^00:00:00; nft list tables; \
                        ip -6 neighbor show dev vxlan0; bridge -d link show dev vxlan0";
        let routes = net.containers[0].run("ip", ["route", "show", "table", "all"]).unwrap().stdout;
        let routes = routes.lines().filter(|route| !route.starts_with("local")).collect::<Vec<_>>().join("\n");
        (net.cluster.inside(0, "net", &format!("sh -c '{commands}'")).stdout, routes)
    };
    let original = state().1;
    net.cluster.ok(1, "network update -o multicast=true net");
    for n in 0..3 {
        until!(net.mode(n) == "mdb");
    }
    let members = GROUPS.map(|group| net.join(1, group));
    for group in &GROUPS {
        net.await_copies(group, &[1, 0]);
    }
    assert!(state().0.contains("fe80::"));

    for damage in ["bridge fdb del 00:00:00:00:00:00 dev vxlan0 self", "ip link del vxlan0"] {
        assert!(net.cluster.inside(0, "net", damage).success());
        for group in &GROUPS {
            net.await_copies(group, &[1, 0]);
        }
    }
    for (group, member) in GROUPS.iter().zip(&members) {
        net.assert_delivers(group, member);
    }
    net.cluster.converge("net", 3);

    net.cluster.ok(1, "network update -o multicast=false net");
    until!(state().1 == original);
    let overlay = state().0;
    assert!(overlay.starts_with("0\n"));
    assert!(overlay.contains("learning off flood on"));
    assert!(overlay.contains("router 1"));
    assert!(!overlay.contains("multicast"), "{overlay}");
    assert!(!overlay.contains("fe80::"), "{overlay}");
    assert!(net.mode(0) == "off", "{overlay}");
    net.cluster.converge("net", 3);
}

/// Takes five minutes, so only the extended suite runs it. The bridge's membership interval is 260 seconds.
#[test]
fn slow_members_still_receive_after_the_membership_interval() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let mut net = Net::start(&underlay, &etcd, "-o multicast=true");
    let members = GROUPS.map(|group| net.join(1, group));
    for group in &GROUPS {
        net.await_copies(group, &[1, 0]);
    }
    net.cluster.daemons[1].kill9().unwrap();
    for _ in 0..30 {
        std::thread::sleep(Duration::from_secs(10));
        for (group, member) in GROUPS.iter().zip(&members) {
            assert_eq!(net.copies(group), [1, 0]);
            until!(member.recv(&mut [0]).is_ok());
        }
    }
}
