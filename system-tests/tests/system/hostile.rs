//! What a hostile container can do to its host, to other overlays and to its neighbours: nothing of this.
//!
//! Each test plays an attack with real packets. What is sent after a forged frame by the same way arrives after it, so
//! nothing is waited for.

use crate::fixtures::cluster::{Cluster, Underlay};
use lab::{Sandbox, until};
use model::MacAddr;
use packet::icmpv6_checksum;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, UdpSocket};

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// A process of `run` and the network namespace that it is in.
struct Container<'c> {
    cluster: &'c Cluster<'c>,
    host: usize,
    name: &'static str,
    netns: Sandbox,
}

impl<'c> Container<'c> {
    fn run(cluster: &'c Cluster<'c>, host: usize, network: &str, name: &'static str) -> Self {
        cluster.knows_network(host, network);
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

    /// Its first address of a family on a link.
    fn address(&self, link: &str, v4: bool) -> IpAddr {
        let family = if v4 { "-4" } else { "-6" };
        let shown = self.exec(&format!("ip {family} -o address show dev {link} scope global"));
        shown.split_whitespace().nth(3).unwrap().split('/').next().unwrap().parse().unwrap()
    }

    /// The next hop of its default route.
    fn gateway(&self, v4: bool) -> IpAddr {
        let shown = self.exec(&format!("ip {} route show default", if v4 { "-4" } else { "-6" }));
        shown.split_whitespace().nth(2).unwrap().parse().unwrap()
    }

    /// One question and its answer.
    fn reaches(&self, to: IpAddr) {
        self.exec(&format!("ping -c 1 -W 20 {to}"));
    }
}

/// A frame without sense, for whoever believes its sender.
fn from(mac: MacAddr, to: MacAddr) -> Vec<u8> {
    [&to.0[..], &mac.0, &[0x88, 0xb5], &[0; 46]].concat()
}

/// The same frame behind two VLAN tags of VID 0, which Linux takes off as mere priorities (802.1Q, section 6.9).
fn behind_tags(outer: [u8; 2], frame: &[u8]) -> Vec<u8> {
    [&frame[..12], &outer, &[0, 0, 0x81, 0, 0, 0], &frame[12..]].concat()
}

/// An IPv4 packet (RFC 791 section 3.1).
fn ipv4(source: Ipv4Addr, destination: Ipv4Addr, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let mut header = vec![0x45, 0, 0, 20 + payload.len() as u8, 0, 0, 0, 0, 64, protocol, 0, 0];
    header.extend([source.octets(), destination.octets()].concat());
    let checksum = packet::internet_checksum(&header);
    header[10..12].copy_from_slice(&checksum.to_be_bytes());
    [&header, payload].concat()
}

/// The same with a datagram in it, without a checksum.
fn udp(source: SocketAddrV4, destination: SocketAddrV4, payload: &[u8]) -> Vec<u8> {
    let ports = [source.port().to_be_bytes(), destination.port().to_be_bytes()].concat();
    let datagram = [&ports[..], &[0, 8 + payload.len() as u8, 0, 0], payload].concat();
    ipv4(*source.ip(), *destination.ip(), 17, &datagram)
}

/// An ICMP redirect (RFC 792): `victim` is to send by `via` what it sends to `to`.
fn redirect(source: Ipv4Addr, victim: Ipv4Addr, to: Ipv4Addr, via: Ipv4Addr) -> Vec<u8> {
    // An echo reply: of other packets only the socket that sent them takes the answer (Linux, `icmp_err`).
    let sent = ipv4(victim, to, 1, &[0, 0, 0, 0, 0, 1, 0, 1]);
    let mut message = [&[5, 1, 0, 0][..], &via.octets(), &sent].concat();
    let checksum = packet::internet_checksum(&message);
    message[2..4].copy_from_slice(&checksum.to_be_bytes());
    ipv4(source, victim, 1, &message)
}

/// A router advertisement (RFC 4861 section 4.2) with a high preference.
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
fn nobody_becomes_the_hosts_router() {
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
    // It is told, or mended by then.
    host.sysctl("net/ipv6/conf/trunkline-gw/accept_ra", "2").unwrap();
    let told = !cluster.cli(0, "check").success();
    let now = host.run("cat", ["/proc/sys/net/ipv6/conf/trunkline-gw/accept_ra"]).unwrap().stdout;
    assert!(told || now.trim() == "0", "accept_ra is {now}, and `check` finds nothing");
}

#[test]
fn no_frame_gets_into_another_overlay() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --subnet 10.66.0.0/24 evil");
    let x = Container::run(&cluster, 0, "evil", "x");
    let [c0, c1] = [(0, "c0"), (1, "c1")].map(|(host, name)| Container::of(&cluster, host, name));
    let listener = c1.netns.enter(|| UdpSocket::bind("10.9.0.11:9999").unwrap()).unwrap();
    let vni = cluster.ok(0, "network inspect -f {{.vni}} net").parse::<u32>().unwrap();
    // As c0 would say it: VXLAN (RFC 7348 section 5), Ethernet, IPv4, UDP without a checksum.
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

/// A flow between two hosts, and two containers on the first one, of which `x` attacks it.
struct Flow<'c> {
    underlay: &'c Underlay,
    v: Container<'c>,
    x: Container<'c>,
    /// Its ends: where they are bound, and their sockets.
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

    /// Has `x` send a packet by the egress bridge, whoever is its sender. It has arrived when this returns.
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

/// From the port of the hosts' VXLAN, or a published one, he would be sent what others send to it.
#[test]
fn nobody_sends_from_a_port_of_his_host() {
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
fn nobody_speaks_for_another_host() {
    Flow::attacked(|flow| {
        flow.forge(&udp(flow.far.0, flow.near.0, b"forged"));
        flow.far.1.send_to(b"true", flow.near.0).unwrap();
        assert_eq!(received(&flow.near.1).0, "true");
    });
}

/// By either address of another container, or by the host's.
#[test]
fn nobody_speaks_for_another_container() {
    Flow::attacked(|flow| {
        for sender in [flow.v.address("eth1", true), flow.v.address("eth0", true), (*flow.near.0.ip()).into()] {
            flow.forge(&udp(SocketAddrV4::new(v4(sender), 5000), flow.far.0, b"forged"));
            flow.x.netns.enter(|| UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"true", flow.far.0).unwrap()).unwrap();
            assert_eq!(received(&flow.far.1).0, "true", "{sender}");
        }
    });
}

/// "Fragmentation needed" (RFC 1191 section 4) about packets between hosts, told to either of them.
#[test]
fn nobody_changes_the_path_mtu_between_hosts() {
    Flow::attacked(|flow| {
        let (near, far) = (flow.near.0, flow.far.0);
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

/// Two containers of different overlays leave by the same bridge.
#[test]
fn answers_from_outside_reach_whom_they_are_for() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    for (network, subnet) in [("good", "10.65.0.0/24"), ("evil", "10.66.0.0/24")] {
        cluster.ok(0, &format!("network create -d overlay --ipv6 --subnet {subnet} {network}"));
    }
    let [v, x] = [("good", "v"), ("evil", "x")].map(|(network, name)| Container::run(&cluster, 0, network, name));
    let gateway = underlay.hosts[0].mac("trunkline-gw").unwrap();
    let [victim, mine] = [&v, &x].map(|container| container.mac("eth1"));
    for v4 in [true, false] {
        let address = v.address("eth1", v4);
        v.reaches(v.gateway(v4));
        // The victim's MAC address, and its IP address.
        x.netns.send("eth1", &from(victim, gateway)).unwrap();
        x.netns.send("eth1", &packet::announcement(mine, address)).unwrap();
        x.netns.send("eth1", &packet::announcement(victim, address)).unwrap();
        let ping = underlay.hosts[0].output("ping", ["-c", "1", "-W", "20", &address.to_string()]).unwrap();
        assert!(ping.success(), "{ping}");
    }
    // Nor do they reach each other.
    let local = v.exec("ip -6 -o address show dev eth1 scope link");
    let local = local.split_whitespace().nth(3).unwrap().split('/').next().unwrap().to_owned();
    for address in [v.address("eth1", true).to_string(), v.address("eth1", false).to_string(), format!("{local}%eth1")]
    {
        assert!(!cluster.cli(0, &format!("exec x ping -c 1 -W 1 {address}")).success(), "{address}");
    }
}

/// Within one overlay nobody takes another's place, on the same host or on another.
#[test]
fn packets_within_an_overlay_reach_whom_they_are_for() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 --subnet fd09::/64 net");
    let [a, b, x] = [(0, "a"), (0, "b"), (0, "x")].map(|(host, name)| Container::run(&cluster, host, "net", name));
    let far = Container::run(&cluster, 1, "net", "far");
    cluster.converge("net", 4);
    let mine = x.mac("eth0");
    for v4 in [true, false] {
        for victim in [&b, &far] {
            let address = victim.address("eth0", v4);
            a.reaches(address);
            // In fragments, too, whose data is not taken for the type of a redirect.
            a.exec(&format!("ping -c 1 -W 20 -s 4000 -p 05 {address}"));
            for forged in [
                from(victim.mac("eth0"), a.mac("eth0")),
                packet::announcement(mine, address),
                behind_tags([0x81, 0], &packet::announcement(mine, address)),
                behind_tags([0x88, 0xa8], &packet::announcement(mine, address)),
                packet::announcement(victim.mac("eth0"), address),
            ] {
                x.netns.send("eth0", &forged).unwrap();
                a.reaches(address);
            }
        }
    }
    // Who changes his own address is reached no more, and that is told.
    x.exec("ip link set eth0 address 02:00:00:00:00:77");
    until!(cluster.cli(0, "check --filter code=mac_address_changed").stdout.contains("02:00:00:00:00:77"));
}

/// An overlay's gateway routes between its subnets. Nobody else says in its name where packets are to go.
#[test]
fn packets_to_another_subnet_are_not_redirected() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --subnet 10.9.0.0/24 --subnet 10.10.0.0/24 net");
    cluster.ok(0, "run -d --net net --ip 10.10.0.12 --name far sleep 3600");
    let [a, x] = [("a", "10.9.0.11"), ("x", "10.9.0.13")].map(|(name, address)| {
        cluster.ok(0, &format!("run -d --net net --ip {address} --name {name} sleep 3600"));
        Container::of(&cluster, 0, name)
    });
    let [gateway, victim, mine] = [1, 11, 13].map(|last| Ipv4Addr::new(10, 9, 0, last));
    let far = Ipv4Addr::new(10, 10, 0, 12);
    // Linux believes a redirect only to a neighbour that it knows.
    a.reaches(mine.into());
    a.reaches(far.into());
    let ethernet = [&a.mac("eth0").0[..], &x.mac("eth0").0, &[8, 0]].concat();
    x.netns.send("eth0", &[&ethernet[..], &redirect(gateway, victim, far, mine)].concat()).unwrap();
    a.reaches(far.into());
}
