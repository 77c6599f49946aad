//! Tests that a malicious container cannot attack its host, other overlays or neighboring containers.
//!
//! Each test sends real packets. Packets on one path arrive in order, so the tests follow a forged packet with a
//! genuine one instead of sleeping.

mod other_hosts;
mod sources;
mod unknown_senders;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, UdpSocket};

use model::MacAddr;
use packet::icmpv6_checksum;
use testkit::{Sandbox, until};

use crate::fixtures::cluster::{Cluster, Underlay};

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// A sandbox started by `trunkline run`, with a handle to its network namespace.
struct Container<'c> {
    cluster: &'c Cluster<'c>,
    host: usize,
    name: &'static str,
    netns: Sandbox,
}

impl<'c> Container<'c> {
    fn run(cluster: &'c Cluster<'c>, host: usize, network: &str, name: &'static str) -> Self {
        cluster.wait_for_network(host, network);
        cluster.ok(host, &format!("run -d --net {network} --name {name} sleep 3600"));
        Self::of(cluster, host, name)
    }

    fn of(cluster: &'c Cluster<'c>, host: usize, name: &'static str) -> Self {
        let all = cluster.json(host, "ps");
        let process = all.as_array().unwrap().iter().find(|process| process["name"] == name).unwrap();
        let netns = Sandbox::open(format!("/proc/{}/ns/net", process["pid"]).as_ref()).unwrap();
        Self { cluster, host, name, netns }
    }

    fn exec(&self, line: &str) -> String {
        self.cluster.ok(self.host, &format!("exec {} {line}", self.name))
    }

    fn mac(&self, link: &str) -> MacAddr {
        self.exec(&format!("cat /sys/class/net/{link}/address")).trim().parse().unwrap()
    }

    /// Returns the first global IPv4 or IPv6 address on `link`.
    fn address(&self, link: &str, v4: bool) -> IpAddr {
        let family = if v4 { "-4" } else { "-6" };
        let shown = self.exec(&format!("ip {family} -o address show dev {link} scope global"));
        shown.split_whitespace().nth(3).unwrap().split('/').next().unwrap().parse().unwrap()
    }

    /// Returns the next hop of the container's default route.
    fn gateway(&self, v4: bool) -> IpAddr {
        let shown = self.exec(&format!("ip {} route show default", if v4 { "-4" } else { "-6" }));
        shown.split_whitespace().nth(2).unwrap().parse().unwrap()
    }

    /// Asserts that the container can ping `to`.
    fn reaches(&self, to: IpAddr) {
        self.exec(&format!("ping -c 1 -W 20 {to}"));
    }
}

/// Builds an empty Ethernet frame with the source address `mac`, to poison MAC learning.
fn empty_frame(mac: MacAddr, to: MacAddr) -> Vec<u8> {
    [&to.0[..], &mac.0, &[0x88, 0xb5], &[0; 46]].concat()
}

/// Inserts two VLAN tags with VID 0, which Linux strips as priority tags (IEEE 802.1Q, section 6.9).
fn with_priority_tags(outer: [u8; 2], frame: &[u8]) -> Vec<u8> {
    [&frame[..12], &outer, &[0, 0, 0x81, 0, 0, 0], &frame[12..]].concat()
}

/// Builds an IPv4 packet (RFC 791, section 3.1).
fn ipv4(source: Ipv4Addr, destination: Ipv4Addr, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let mut header = vec![0x45, 0, 0, 20 + payload.len() as u8, 0, 0, 0, 0, 64, protocol, 0, 0];
    header.extend([source.octets(), destination.octets()].concat());
    let checksum = packet::internet_checksum(&header);
    header[10..12].copy_from_slice(&checksum.to_be_bytes());
    [&header, payload].concat()
}

/// Builds an IPv4 packet that contains a UDP datagram without a checksum.
fn udp(source: SocketAddrV4, destination: SocketAddrV4, payload: &[u8]) -> Vec<u8> {
    let ports = [source.port().to_be_bytes(), destination.port().to_be_bytes()].concat();
    let datagram = [&ports[..], &[0, 8 + payload.len() as u8, 0, 0], payload].concat();
    ipv4(*source.ip(), *destination.ip(), 17, &datagram)
}

/// Builds an ICMP redirect (RFC 792) that instructs `victim` to route `to` through `via`.
fn redirect(source: Ipv4Addr, victim: Ipv4Addr, to: Ipv4Addr, via: Ipv4Addr) -> Vec<u8> {
    // Quote an echo reply, because for other packets Linux requires a matching socket (`icmp_err`).
    let sent = ipv4(victim, to, 1, &[0, 0, 0, 0, 0, 1, 0, 1]);
    let mut message = [&[5, 1, 0, 0][..], &via.octets(), &sent].concat();
    let checksum = packet::internet_checksum(&message);
    message[2..4].copy_from_slice(&checksum.to_be_bytes());
    ipv4(source, victim, 1, &message)
}

/// Builds a high-preference router advertisement (RFC 4861, section 4.2).
fn router_advertisement(mac: MacAddr) -> Vec<u8> {
    let [a, b, c, d, e, f] = mac.0;
    let source = Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
    let mut message = vec![134, 0, 0, 0, 64, 0x08, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1, a, b, c, d, e, f];
    let checksum = icmpv6_checksum(source, ALL_NODES, &message);
    message[2..4].copy_from_slice(&checksum.to_be_bytes());
    let ethernet = [&[0x33, 0x33, 0, 0, 0, 1][..], &mac.0, &[0x86, 0xdd]].concat();
    let header =
        [&[0x60, 0, 0, 0, 0, message.len() as u8, 58, 255][..], &source.octets(), &ALL_NODES.octets()].concat();
    [ethernet, header, message].concat()
}

#[test]
fn host_ignores_router_advertisement_from_container() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --ipv6 --subnet 10.66.0.0/24 evil");
    let x = Container::run(&cluster, 0, "evil", "x");
    x.netns.send("eth1", &router_advertisement(x.mac("eth1"))).unwrap();
    x.reaches(x.gateway(true));
    let host = &underlay.hosts[0];
    let default = host.run("ip", ["-6", "route", "show", "default"]).unwrap().stdout;
    assert_eq!(default, "");
    // If `accept_ra` is enabled, `check` must report it unless the daemon has already reset it.
    host.sysctl("net/ipv6/conf/trunkline-gw/accept_ra", "2").unwrap();
    let reported = !cluster.cli(0, "check").success();
    let now = host.run("cat", ["/proc/sys/net/ipv6/conf/trunkline-gw/accept_ra"]).unwrap().stdout;
    assert!(reported || now.trim() == "0", "accept_ra is {now}, and `check` finds nothing");
}

#[test]
fn container_cannot_inject_vxlan_into_other_overlay() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --subnet 10.66.0.0/24 evil");
    let x = Container::run(&cluster, 0, "evil", "x");
    let [c0, c1] = [(0, "c0"), (1, "c1")].map(|(host, name)| Container::of(&cluster, host, name));
    let listener = c1.netns.enter(|| UdpSocket::bind("10.9.0.11:9999").unwrap()).unwrap();
    let vni = cluster.ok(0, "network inspect -f {{.vni}} net").parse::<u32>().unwrap();
    // Forge a VXLAN packet (RFC 7348, section 5) that carries a UDP datagram from c0 to c1.
    let forged = udp("10.9.0.10:5555".parse().unwrap(), "10.9.0.11:9999".parse().unwrap(), b"forged");
    let header = [&[8, 0, 0, 0][..], &(vni << 8).to_be_bytes()].concat();
    let frame = [&header[..], &c1.mac("eth0").0, &c0.mac("eth0").0, &[8, 0], &forged].concat();
    let send = |from: &Container<'_>, to: &str, bytes: &[u8]| {
        from.netns.enter(|| UdpSocket::bind("0.0.0.0:0").unwrap().send_to(bytes, to).unwrap()).unwrap()
    };
    for to in ["192.168.56.12".to_owned(), "192.168.56.11".to_owned(), x.gateway(true).to_string()] {
        send(&x, &format!("{to}:4789"), &frame);
    }
    send(&c0, "10.9.0.11:9999", b"true");
    let mut buffer = [0; 16];
    let (length, _) = listener.recv_from(&mut buffer).unwrap();
    assert_eq!(&buffer[..length], b"true");
}

/// A UDP flow between two hosts. The first host also runs a victim container `v` and an attacker container `x`.
struct Flow<'c> {
    underlay: &'c Underlay,
    v: Container<'c>,
    x: Container<'c>,
    /// The flow's address and socket on the containers' host.
    near: (SocketAddrV4, UdpSocket),
    far: (SocketAddrV4, UdpSocket),
}

impl Flow<'_> {
    fn attacked(attack: impl FnOnce(&Flow<'_>)) {
        let underlay = Underlay::new(2);
        let etcd = underlay.etcd(1);
        let cluster = Cluster::start(&underlay, &etcd);
        for (network, subnet) in [("good", "10.65.0.0/24"), ("evil", "10.66.0.0/24")] {
            cluster.ok(0, &format!("network create -d overlay --subnet {subnet} {network}"));
        }
        let [v, x] = [("good", "v"), ("evil", "x")].map(|(network, name)| Container::run(&cluster, 0, network, name));
        let [near, far] = [(0, "192.168.56.11:9999"), (1, "192.168.56.12:40000")].map(|(host, address)| {
            let address: SocketAddrV4 = address.parse().unwrap();
            (address, underlay.hosts[host].enter(|| UdpSocket::bind(address).unwrap()).unwrap())
        });
        let flow = Flow { underlay: &underlay, v, x, near, far };
        flow.near.1.send_to(b"question", flow.far.0).unwrap();
        assert_eq!(received(&flow.far.1), ("question".to_owned(), flow.near.0.into()));
        flow.far.1.send_to(b"answer", flow.near.0).unwrap();
        assert_eq!(received(&flow.near.1).0, "answer");
        attack(&flow);
    }

    /// Sends a raw IP packet from the attacker to the egress bridge and waits until it has been processed.
    fn forge(&self, ip: &[u8]) {
        let gateway = self.underlay.hosts[0].mac("trunkline-gw").unwrap();
        self.x.netns.send("eth1", &[&gateway.0[..], &self.x.mac("eth1").0, &[8, 0], ip].concat()).unwrap();
        self.x.reaches(self.x.gateway(true));
    }
}

fn received(socket: &UdpSocket) -> (String, SocketAddr) {
    let mut buffer = [0; 16];
    let (length, from) = socket.recv_from(&mut buffer).unwrap();
    (String::from_utf8_lossy(&buffer[..length]).into_owned(), from)
}

fn v4(address: IpAddr) -> Ipv4Addr {
    let IpAddr::V4(address) = address else { panic!("{address} is no IPv4 address") };
    address
}

/// If NAT preserved a VXLAN or published source port, the container would receive traffic meant for that port.
#[test]
fn egress_nat_uses_only_ephemeral_ports() {
    Flow::attacked(|flow| {
        for port in [4789, 8080] {
            let send = || UdpSocket::bind(("0.0.0.0", port)).unwrap().send_to(b"hello", flow.far.0).unwrap();
            flow.x.netns.enter(send).unwrap();
            let (_, from) = received(&flow.far.1);
            assert!((32768..=60999).contains(&from.port()), "{from}");
        }
    });
}

#[test]
fn container_cannot_spoof_remote_host() {
    Flow::attacked(|flow| {
        flow.forge(&udp(flow.far.0, flow.near.0, b"forged"));
        flow.far.1.send_to(b"true", flow.near.0).unwrap();
        assert_eq!(received(&flow.near.1).0, "true");
    });
}

/// Tries the victim's egress address, its overlay address and the host's address.
#[test]
fn container_cannot_spoof_local_addresses() {
    Flow::attacked(|flow| {
        for sender in [flow.v.address("eth1", true), flow.v.address("eth0", true), (*flow.near.0.ip()).into()] {
            flow.forge(&udp(SocketAddrV4::new(v4(sender), 5000), flow.far.0, b"forged"));
            flow.x.netns.enter(|| UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"true", flow.far.0).unwrap()).unwrap();
            assert_eq!(received(&flow.far.1).0, "true", "{sender}");
        }
    });
}

/// Sends each host a forged ICMP "fragmentation needed" message (RFC 1191, section 4).
#[test]
fn container_cannot_lower_underlay_path_mtu() {
    Flow::attacked(|flow| {
        let near = flow.near.0;
        let far = flow.far.0;
        for (host, from, to) in [(0, near, far), (1, far, near)] {
            let mut error = [&[3, 4, 0, 0, 0, 0, 2, 0x58][..], &udp(from, to, b"")].concat();
            let checksum = packet::internet_checksum(&error);
            error[2..4].copy_from_slice(&checksum.to_be_bytes());
            flow.forge(&ipv4(v4(flow.x.address("eth1", true)), *from.ip(), 1, &error));
            flow.x.reaches((*far.ip()).into());
            let route = flow.underlay.hosts[host].run("ip", ["route", "get", &to.ip().to_string()]).unwrap().stdout;
            assert!(!route.contains("mtu"), "{route}");
        }
    });
}

/// Containers on different overlays share the host's egress bridge.
#[test]
fn container_cannot_hijack_egress_traffic() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    for (network, subnet) in [("good", "10.65.0.0/24"), ("evil", "10.66.0.0/24")] {
        cluster.ok(0, &format!("network create -d overlay --ipv6 --subnet {subnet} {network}"));
    }
    let [v, x] = [("good", "v"), ("evil", "x")].map(|(network, name)| Container::run(&cluster, 0, network, name));
    let gateway = underlay.hosts[0].mac("trunkline-gw").unwrap();
    let [victim, attacker] = [&v, &x].map(|container| container.mac("eth1"));
    for v4 in [true, false] {
        let address = v.address("eth1", v4);
        v.reaches(v.gateway(v4));
        // Claim the victim's MAC address, then its IP address.
        x.netns.send("eth1", &empty_frame(victim, gateway)).unwrap();
        x.netns.send("eth1", &packet::announcement(attacker, address)).unwrap();
        x.netns.send("eth1", &packet::announcement(victim, address)).unwrap();
        let ping = underlay.hosts[0].output("ping", ["-c", "1", "-W", "20", &address.to_string()]).unwrap();
        assert!(ping.success(), "{ping}");
    }
    // The containers cannot reach each other across the egress bridge.
    let local = v.exec("ip -6 -o address show dev eth1 scope link");
    let local = local.split_whitespace().nth(3).unwrap().split('/').next().unwrap().to_owned();
    for address in [v.address("eth1", true).to_string(), v.address("eth1", false).to_string(), format!("{local}%eth1")]
    {
        assert!(!cluster.cli(0, &format!("exec x ping -c 1 -W 1 {address}")).success(), "{address}");
    }
}

/// Covers victims on the attacker's host and on a remote host.
#[test]
fn container_cannot_hijack_overlay_traffic() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 --subnet fd09::/64 net");
    let [a, b, x] = [(0, "a"), (0, "b"), (0, "x")].map(|(host, name)| Container::run(&cluster, host, "net", name));
    let far = Container::run(&cluster, 1, "net", "far");
    cluster.converge("net", 4);
    let attacker = x.mac("eth0");
    for v4 in [true, false] {
        for victim in [&b, &far] {
            let address = victim.address("eth0", v4);
            a.reaches(address);
            // Fragments filled with 0x05 must not be mistaken for ICMP redirects (type 5).
            a.exec(&format!("ping -c 1 -W 20 -s 4000 -p 05 {address}"));
            for forged in [
                empty_frame(victim.mac("eth0"), a.mac("eth0")),
                packet::announcement(attacker, address),
                with_priority_tags([0x81, 0], &packet::announcement(attacker, address)),
                with_priority_tags([0x88, 0xa8], &packet::announcement(attacker, address)),
                packet::announcement(victim.mac("eth0"), address),
            ] {
                x.netns.send("eth0", &forged).unwrap();
                a.reaches(address);
            }
        }
    }
    // A container that changes its MAC address loses connectivity, so `check` reports the change.
    x.exec("ip link set eth0 address 02:00:00:00:00:77");
    until!(cluster.cli(0, "check --filter code=mac_address_changed").stdout.contains("02:00:00:00:00:77"));
}

/// The attacker impersonates the gateway that routes between the overlay's subnets.
#[test]
fn container_cannot_forge_icmp_redirect() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --subnet 10.9.0.0/24 --subnet 10.10.0.0/24 net");
    cluster.ok(0, "run -d --net net --ip 10.10.0.12 --name far sleep 3600");
    let [a, x] = [("a", "10.9.0.11"), ("x", "10.9.0.13")].map(|(name, address)| {
        cluster.ok(0, &format!("run -d --net net --ip {address} --name {name} sleep 3600"));
        Container::of(&cluster, 0, name)
    });
    let [gateway, victim, attacker] = [1, 11, 13].map(|last| Ipv4Addr::new(10, 9, 0, last));
    let far = Ipv4Addr::new(10, 10, 0, 12);
    // Linux accepts a redirect only if the new next hop is a known neighbor.
    a.reaches(attacker.into());
    a.reaches(far.into());
    let ethernet = [&a.mac("eth0").0[..], &x.mac("eth0").0, &[8, 0]].concat();
    x.netns.send("eth0", &[&ethernet[..], &redirect(gateway, victim, far, attacker)].concat()).unwrap();
    a.reaches(far.into());
}
