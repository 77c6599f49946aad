//! Tests that root on one host of an encrypted overlay cannot send from the addresses of the others.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::path::Path;

use testkit::{Host, Sandbox, until};

use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::encrypted::{Encrypted, FLAGS, address};

const VICTIM: usize = 0;
const PEER: usize = 1;
const ATTACKER: usize = 2;

const UNKNOWN_MAC: &str = "02:00:00:00:00:66";
const UNASSIGNED: [&str; 2] = ["10.9.0.99", "fd00:9::99"];
const PORT: u16 = 5000;

/// Connects `container` on `host` with the addresses that end in `last`.
fn connect(net: &Encrypted<'_>, host: usize, container: &Host, last: usize) {
    let path = container.path();
    net.ok(host, &format!("network connect --ip 10.9.0.{last} --ip6 fd00:9::{last} net {}", path.display()));
}

fn start(cluster: Cluster<'_>) -> Encrypted<'_> {
    let flags = "--subnet 10.9.0.0/24 --subnet fd00:9::/64 -o encrypted -o routers=10.9.0.200/31";
    cluster.ok(0, &format!("network create -d overlay --internal --ipv6 {flags} net"));
    let net = Encrypted::with_containers(cluster);
    for host in [VICTIM, PEER, ATTACKER] {
        net.wait_for_network(host, "net");
        connect(&net, host, &net.containers[host], 10 + host);
    }

    net.wait_for_traffic(VICTIM, PEER);
    net.wait_for_traffic(VICTIM, ATTACKER);
    net
}

/// Stops the attacker's daemon, and lets its container send any frame.
fn remove_filters(net: &mut Encrypted<'_>) {
    let netns = format!("--net={}", net.ok(ATTACKER, "network inspect -f {{.netns}} net"));
    net.daemons[ATTACKER].kill9().unwrap();

    let script = "nft delete table bridge trunkline
        for port in $(ip -o link show type veth | grep -o 'veth[0-9]*@' | tr -d @); do
            ip link set $port nomaster; ip link set $port master br0
        done";
    net.daemons[ATTACKER].host().run("nsenter", [&netns, "sh", "-ec", script]).unwrap();
}

/// Sends a datagram from the attacker to the victim, with the given source addresses, which are also its payload.
fn send(net: &Encrypted<'_>, mac: &str, source: &str, port: u16) {
    let is_ipv4 = source.parse::<IpAddr>().unwrap().is_ipv4();
    let target = if is_ipv4 { address(VICTIM) } else { "fd00:9::10".to_owned() };
    let target_mac = net.containers[VICTIM].mac("eth0").unwrap();
    let script = format!(
        "ip link set eth0 address {mac}; ip address replace {source} dev eth0 nodad
         ip neighbor replace {target} lladdr {target_mac} dev eth0"
    );
    let attacker = &net.containers[ATTACKER];
    attacker.run("sh", ["-ec", &script]).unwrap();

    let socket = attacker.enter(|| UdpSocket::bind((source, 0)).unwrap()).unwrap();
    socket.send_to(format!("{mac} {source}").as_bytes(), (target.as_str(), port)).unwrap();
}

/// Sends from each pair of addresses, and returns the pairs that reach the victim. Each call needs its own `port`.
fn accepted(net: &Encrypted<'_>, sources: &[(&str, &str)], port: u16) -> BTreeSet<String> {
    let socket = net.containers[VICTIM].enter(|| UdpSocket::bind(("::", port)).unwrap()).unwrap();
    socket.set_nonblocking(true).unwrap();
    for (mac, source) in sources {
        send(net, mac, source, port);
    }

    // Addresses without a record must pass. They also show that the earlier datagrams had their chance.
    let mut received = BTreeSet::new();
    for source in UNASSIGNED {
        until!({
            send(net, UNKNOWN_MAC, source, port);
            let mut buffer = [0; 64];
            while let Ok(length) = socket.recv(&mut buffer) {
                received.insert(String::from_utf8_lossy(&buffer[..length]).into_owned());
            }
            received.contains(&format!("{UNKNOWN_MAC} {source}"))
        });
    }
    received.retain(|pair| sources.iter().any(|(mac, source)| *pair == format!("{mac} {source}")));
    received
}

#[test]
fn host_cannot_send_from_the_addresses_of_other_hosts() {
    assert_forged_sources_are_dropped();
}

/// Asserts that a host cannot send from the addresses of others, also after the victim has restored its rules.
pub(crate) fn assert_forged_sources_are_dropped() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let mut net = start(Cluster::start_with(&underlay, &etcd, |_| FLAGS.into()));
    let local = Host::new("local").unwrap();
    connect(&net, VICTIM, &local, 20);
    net.converge("net", 4);
    remove_filters(&mut net);

    let peer_mac = net.containers[PEER].mac("eth0").unwrap().to_string();
    let local_mac = local.mac("eth0").unwrap().to_string();
    let mut forged = vec![(peer_mac.as_str(), "10.9.0.11"), (&peer_mac, "10.9.0.12"), (&local_mac, "10.9.0.12")];
    for source in ["10.9.0.11", "fd00:9::11", "10.9.0.20", "fd00:9::20", "10.9.0.1", "169.254.53.53"] {
        forged.push((UNKNOWN_MAC, source));
    }
    assert_eq!(accepted(&net, &forged, PORT), BTreeSet::new());

    // A restart restores both tables, which then need no daemon.
    net.transit(VICTIM, "nft flush ruleset");
    assert!(net.inside(VICTIM, "net", "nft delete table bridge trunkline").success());
    net.daemons[VICTIM].restart().unwrap();
    until!(net.transit(VICTIM, "nft list tables").contains("trunkline-senders"));
    until!(net.inside(VICTIM, "net", "nft list set bridge trunkline remote4").stdout.contains("10.9.0.11"));
    net.daemons[VICTIM].kill9().unwrap();
    assert_eq!(accepted(&net, &forged, PORT + 1), BTreeSet::new());
    net.wait_for_traffic(VICTIM, PEER);
    until!(net.containers[PEER].output("ping", ["-c1", "-W1", "fd00:9::10"]).unwrap().success());
}

#[test]
fn moved_address_and_router_can_send() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let net = start(Cluster::start_with(&underlay, &etcd, |_| FLAGS.into()));

    net.disconnect(2);
    connect(&net, PEER, &net.containers[2], 12);
    net.wait_for_traffic(VICTIM, 2);

    // A host keeps its exemption for as long as it has any router.
    let routers = ["first", "second"].map(|name| Host::new(name).unwrap());
    connect(&net, 2, &routers[0], 200);
    connect(&net, 2, &routers[1], 201);
    net.converge("net", 5);
    net.ok(2, &format!("network disconnect net {}", routers[0].path().display()));
    net.converge("net", 4);

    routers[1].run("ip", ["route", "add", "local", "10.9.0.11", "dev", "lo"]).unwrap();
    until!(routers[1].output("ping", ["-c1", "-W1", "10.9.0.10"]).unwrap().success());
    let sender = routers[1].enter(|| UdpSocket::bind("10.9.0.11:0").unwrap()).unwrap();
    let receiver = net.containers[VICTIM].enter(|| UdpSocket::bind(("0.0.0.0", PORT)).unwrap()).unwrap();
    receiver.set_nonblocking(true).unwrap();
    until!({
        sender.send_to(b"routed", ("10.9.0.10", PORT)).unwrap();
        receiver.recv(&mut [0; 8]).is_ok()
    });
}

#[test]
fn host_cannot_change_the_neighbors_of_a_gateway_that_rewrites_no_packets() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let mut net = start(Cluster::start_with(&underlay, &etcd, |_| FLAGS.into()));
    let vni: u32 = net.ok(VICTIM, "network inspect -f {{.vni}} net").parse().unwrap();
    let tunnel: IpAddr = net.tunnel(VICTIM)["address"].as_str().unwrap().parse().unwrap();
    let netns = format!("--net={}", net.ok(VICTIM, "network inspect -f {{.netns}} net"));
    let in_overlay =
        |script: &str| underlay.hosts[VICTIM].run("nsenter", [&netns, "sh", "-ec", script]).unwrap().stdout;

    // In a user namespace, these chains do nothing. The gateway must still get the VXLAN device's replies.
    net.daemons[VICTIM].kill9().unwrap();
    in_overlay("for chain in proxy_request proxy_reply; do nft flush chain bridge trunkline $chain; done");
    for peer in ["10.9.0.11", "fd00:9::11"] {
        until!(
            in_overlay(&format!("ping -c1 -W0.1 {peer} || true; ip neighbor show {peer} dev br0")).contains("lladdr")
        );
    }

    let spy = [2, 0, 0, 0, 0, 0x66];
    let gateway = [2, 0x42, 10, 9, 0, 1];
    let arp = [&[8, 6, 0, 1, 8, 0, 6, 4, 0, 1][..], &spy, &[10, 9, 0, 11], &[0; 6], &[10, 9, 0, 1]].concat();
    let peer: Ipv6Addr = "fd00:9::11".parse().unwrap();
    let source: Ipv6Addr = "fd00:9::12".parse().unwrap();
    let target: Ipv6Addr = "fd00:9::1".parse().unwrap();
    let mut message = [&[136, 0, 0, 0, 0x20, 0, 0, 0][..], &peer.octets(), &[2, 1], &spy].concat();
    let checksum = packet::icmpv6_checksum(source, target, &message);
    message[2..4].copy_from_slice(&checksum.to_be_bytes());
    let ndp = [&[0x86, 0xdd, 0x60, 0, 0, 0, 0, 32, 58, 255][..], &source.octets(), &target.octets(), &message].concat();

    let daemon = &net.daemons[ATTACKER];
    let path = format!("/proc/{}/root{}/netns/transit", daemon.pid().unwrap(), daemon.run_dir().display());
    let transit = Sandbox::open(Path::new(&path)).unwrap();
    let socket = transit.enter(|| UdpSocket::bind("[::]:0").unwrap()).unwrap();
    for payload in [arp, ndp] {
        let packet = [&[8, 0, 0, 0][..], &(vni << 8).to_be_bytes(), &gateway, &spy, &payload].concat();
        socket.send_to(&packet, (tunnel, 4789)).unwrap();
    }
    net.wait_for_traffic(ATTACKER, VICTIM);

    let neighbors = in_overlay("ip neighbor");
    assert!(!neighbors.contains(UNKNOWN_MAC), "{neighbors}");
}
