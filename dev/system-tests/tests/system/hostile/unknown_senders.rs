//! Tests that an unencrypted overlay accepts VXLAN packets only from the cluster's hosts and its configured peer.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use testkit::{Host, Port, until};

use super::{Container, udp};
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::offload::{self, Decoy, Forgery};

const NOBODY: &str = "65534";

/// A container on the first host that receives injected packets.
struct Victim {
    socket: UdpSocket,
    address: SocketAddrV4,
    /// The VXLAN and Ethernet headers of a packet for the container (RFC 7348, section 5).
    headers: Vec<u8>,
}

impl Victim {
    fn new(cluster: &Cluster<'_>, container: &Container<'_>, network: &str) -> Self {
        let IpAddr::V4(address) = container.address("eth0", true) else { unreachable!() };
        let address = SocketAddrV4::new(address, 9999);
        let socket = container.netns.enter(|| UdpSocket::bind(address).unwrap()).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let vni: u32 = cluster.ok(0, &format!("network inspect -f {{{{.vni}}}} {network}")).parse().unwrap();
        let vxlan = [&[8, 0, 0, 0][..], &(vni << 8).to_be_bytes()].concat();
        Self { socket, address, headers: [&vxlan[..], &container.mac("eth0").0, &[2, 0, 0, 0, 0, 9, 8, 0]].concat() }
    }

    /// Builds a VXLAN packet that has one byte for the container.
    fn packet(&self, byte: u8) -> Vec<u8> {
        let source = SocketAddrV4::new(Ipv4Addr::from(self.address.ip().to_bits() | 0xf0), 5555);
        [self.headers.clone(), udp(source, self.address, &[byte])].concat()
    }

    /// Sends the container one byte as the user `uid`, in a `UDP_SEGMENT` batch that starts with another VNI. Returns
    /// whether `host` let it leave.
    fn inject_in_batch(&self, host: &Host, uid: &str, vtep: &str, byte: u8) -> bool {
        const SCRIPT: &str = "import os, socket, sys
uid, vtep, packet = int(sys.argv[1]), sys.argv[2], bytes(map(int, sys.argv[3:]))
family, _, _, _, address = socket.getaddrinfo(vtep, 4789)[0]
os.setuid(uid)
sender = socket.socket(family, socket.SOCK_DGRAM)
sender.setsockopt(socket.SOL_UDP, 103, len(packet))
try: sender.sendto(packet[:4] + (77777 << 8).to_bytes(4, 'big') + packet[8:] + packet, address)
except PermissionError: print('denied')";

        let mut arguments = ["-c", SCRIPT, uid, vtep].map(String::from).to_vec();
        arguments.extend(self.packet(byte).iter().map(u8::to_string));
        host.run("python3", arguments).unwrap().stdout.is_empty()
    }

    /// Sends the container one byte from the underlay address `from` on `host`.
    fn inject(&self, host: &Host, from: &str, vtep: &str, byte: u8) {
        let packet = self.packet(byte);
        host.enter(|| UdpSocket::bind((from, 0)).unwrap().send_to(&packet, (vtep, 4789)).unwrap()).unwrap();
    }

    /// Injects a packet from each sender in turn, and returns the positions of those that arrive. The last one must.
    fn accepted(&self, vtep: &str, senders: &[(&Host, &str)]) -> Vec<usize> {
        for (position, (host, from)) in senders.iter().enumerate() {
            // Resolve the neighbor first, so that the packets stay in order.
            host.run("ping", ["-c", "1", "-W", "20", "-I", from, vtep]).unwrap();
            self.inject(host, from, vtep, position as u8);
        }
        let mut arrived = Vec::new();
        while arrived.last() != Some(&(senders.len() - 1)) {
            let mut position = [0];
            self.socket.recv(&mut position).unwrap();
            arrived.push(usize::from(position[0]));
        }
        arrived
    }
}

/// Checks the allowlist on an underlay whose addresses start with `prefix`.
fn unknown_senders_are_dropped(underlay: &Underlay, prefix: &str) {
    let [vtep, member, unknown, peer] = [11, 12, 6, 7].map(|last| format!("{prefix}{last}"));
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::with_net(underlay, &etcd);
    cluster.ok(1, "exec c1 ping -c 1 -W 20 10.9.0.10");
    let store_backed = Victim::new(&cluster, &Container::of(&cluster, 0, "c0"), "net");
    let options = format!("-o remote={peer} -o vxlanid_list=900");
    cluster.ok(0, &format!("network create -d overlay --internal --subnet 10.8.0.0/24 {options} static"));
    let with_peer = Victim::new(&cluster, &Container::run(&cluster, 0, "static", "s"), "static");
    let senders = [(&underlay.store, unknown.as_str()), (&underlay.store, &peer), (&underlay.hosts[1], &member)];
    let assert_filtered = || {
        assert_eq!(store_backed.accepted(&vtep, &senders), [2]);
        assert_eq!(with_peer.accepted(&vtep, &senders), [1, 2]);
    };
    assert_filtered();

    // Another program's VNI on the same port is open to everyone.
    let host = &underlay.hosts[0];
    for (side, local, remote, address) in [(host, &vtep, &unknown, 1), (&underlay.store, &unknown, &vtep, 2)] {
        let add = format!("link add other up type vxlan id 77777 dstport 4789 local {local} remote {remote}");
        side.run("ip", add.split(' ')).unwrap();
        side.add_address("other", &format!("10.7.0.{address}/24")).unwrap();
    }
    underlay.store.run("ping", ["-c", "1", "-W", "20", "10.7.0.1"]).unwrap();

    // That VNI cannot hide the overlay's.
    assert!(store_backed.inject_in_batch(&underlay.store, "0", &vtep, 9));
    assert!(!store_backed.inject_in_batch(host, NOBODY, &vtep, 9));
    assert_filtered();

    // An administrator can save and reload the ruleset.
    host.run("sh", ["-c", "(echo flush ruleset; nft list ruleset) | nft -f -"]).unwrap();
    assert_filtered();
    until!(cluster.cli(0, "check").success());

    cluster.daemons[0].kill9().unwrap();
    drop(etcd);
    assert_filtered();
    cluster.daemons[0].launch().unwrap();
    assert_filtered();
}

#[test]
fn unknown_senders_are_dropped_on_ipv4_underlay() {
    unknown_senders_are_dropped(&Underlay::new(2), "192.168.56.");
}

#[test]
fn unknown_senders_are_dropped_on_ipv6_underlay() {
    let underlay = Underlay::new(2);
    // Keep IPv4 for the store, but not on the advertised interface.
    for (host, last) in underlay.hosts.iter().zip(11..) {
        host.run("ip", "-4 address flush dev eth0".split(' ')).unwrap();
        host.add_address("eth0", &format!("fd56::{last}/64")).unwrap();
        host.plug(&underlay.switch, "eth1", &Port::Plain).unwrap();
        host.add_address("eth1", &format!("192.168.56.{last}/24")).unwrap();
    }
    for last in [6, 7] {
        underlay.store.add_address("eth0", &format!("fd56::{last}/64")).unwrap();
    }
    unknown_senders_are_dropped(&underlay, "fd56::");
}

#[test]
fn users_and_bridge_containers_cannot_send_as_a_host() {
    let underlay = Underlay::new(3);
    let (etcd, [h0, h1, idle]) = (underlay.etcd(1), &underlay.hosts[..]) else { unreachable!() };
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    let container = Container::run(&cluster, 0, "net", "c0");
    let victim = Victim::new(&cluster, &container, "net");
    let vtep = "192.168.56.11";
    let member = "192.168.56.12";
    let sh = |host: &Host, script: &str| host.output("bash", ["-ec", script]).unwrap();

    // The other hosts trust the address of a host that is not on the overlay, too.
    let as_user = |target: &str| format!("setpriv --reuid 65534 --clear-groups bash -c 'echo x >/dev/udp/{target}'");
    for host in [h0, idle] {
        until!(!sh(host, &as_user("192.168.56.11/4789")).success());
        assert!(sh(host, &as_user("192.168.56.11/4790")).success());
    }

    // A container on the receiving host or on another one takes a member's address.
    let containers = [h0, idle].map(|host| {
        let container = Host::new("c").unwrap();
        host.forward().unwrap();
        let bridge = format!(
            "ip link add br-app up type bridge; ip address add 172.20.0.1/16 dev br-app
             ip link add veth0 up master br-app type veth peer name eth0 netns {}
             sysctl -w net.ipv4.conf.all.rp_filter=2",
            container.path().display()
        );
        assert!(sh(host, &bridge).success());
        let setup = format!(
            "ip link set eth0 up; ip address add 172.20.0.2/16 dev eth0; ip address add {member}/32 dev eth0
             ip route add default via 172.20.0.1; ping -c 1 -W 20 172.20.0.1"
        );
        assert!(sh(&container, &setup).success());
        container
    });
    for container in &containers {
        victim.inject(container, member, vtep, 9);
    }
    assert_eq!(victim.accepted(vtep, &[(h1, member)]), [0]);

    // Behind NAT, a container has checksum offload turn a DNS query into a VXLAN packet.
    let nat = "table ip t { chain c { type nat hook postrouting priority 100; ip saddr 172.20.0.2 masquerade; }; }";
    idle.run("nft", [nat]).unwrap();
    offload::act_as_nic(idle);
    let forgery = Forgery {
        link: "eth0",
        next_hop: idle.mac("br-app").unwrap(),
        from: [172, 20, 0, 2].into(),
        to: ([192, 168, 56, 11], 4789).into(),
        decoy: Decoy::Port(53),
        payload: &victim.packet(9),
    };
    assert!(sh(&containers[1], &forgery.send()).success());
    assert_eq!(victim.accepted(vtep, &[(idle, "192.168.56.13")]), [0]);

    // The NAT rule does not match a member's address.
    let forgery = Forgery { from: member.parse().unwrap(), ..forgery };
    assert!(sh(&containers[1], &forgery.send()).success());
    assert_eq!(victim.accepted(vtep, &[(idle, "192.168.56.13")]), [0]);

    // The host still routes VXLAN between other machines, even with the overlay's VNI.
    let stranger = underlay.store.enter(|| UdpSocket::bind("192.168.56.6:4789").unwrap()).unwrap();
    stranger.set_nonblocking(true).unwrap();
    until!({
        victim.inject(&containers[1], "172.20.0.2", "192.168.56.6", 9);
        stranger.recv(&mut [0]).is_ok()
    });

    // Routing can still be asymmetric.
    let other_way =
        format!("ip link add out up type veth peer name end; ip link set end up; ip route add {member} dev out");
    assert!(sh(h0, &other_way).success());
    victim.inject(h1, member, vtep, 7);
    let mut received = [0];
    assert_eq!((victim.socket.recv(&mut received).unwrap(), received), (1, [7]));
}

#[test]
fn users_cannot_send_to_an_overlay_with_a_remote_peer() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    let options = "-o remote=192.168.56.7 -o vxlanid_list=900";
    cluster.ok(0, &format!("network create -d overlay --internal --subnet 10.9.0.0/24 {options} net"));
    let victim = Victim::new(&cluster, &Container::run(&cluster, 0, "net", "c0"), "net");

    until!(!victim.inject_in_batch(&underlay.hosts[1], NOBODY, "192.168.56.11", 9));
}

#[test]
fn users_reach_a_shared_port_only_through_its_vxlan_interface() {
    let underlay = Underlay::new(2);
    for (host, own, other) in [(&underlay.hosts[0], 11, 12), (&underlay.hosts[1], 12, 11)] {
        let add = format!("link add other up type vxlan id 77777 dstport 4789 remote 192.168.56.{other}");
        host.run("ip", add.split(' ')).unwrap();
        host.add_address("other", &format!("10.7.0.{own}/24")).unwrap();
    }
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    let victim = Victim::new(&cluster, &Container::run(&cluster, 0, "net", "c0"), "net");

    assert!(!victim.inject_in_batch(&underlay.hosts[0], NOBODY, "192.168.56.11", 9));
    until!(!victim.inject_in_batch(&underlay.hosts[1], NOBODY, "192.168.56.11", 9));

    let _listener = underlay.hosts[1].listen("10.7.0.12:80".parse().unwrap()).unwrap();
    let connect = ["--reuid", NOBODY, "--clear-groups", "bash", "-c", ": >/dev/tcp/10.7.0.12/80"];
    underlay.hosts[0].run("setpriv", connect).unwrap();
}
