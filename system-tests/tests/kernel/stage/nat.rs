//! A network behind a host's address, beside the rules of others.

use super::{
    Sandbox,
    overlay::{Host, inside, link, name, on_two_hosts, plan, put},
};
use kernel::{Kernel, Place, WayOut};
use model::{LinkName, MacAddr};
use plan::{LinkKind, LinkTag, LinkTitle, Port, VethPeer, egress::EgressRules};
use rustix::net::{self, AddressFamily, SendFlags, SocketType, sockopt};
use std::{
    net::{IpAddr, Ipv4Addr, SocketAddrV6, TcpListener, TcpStream, UdpSocket},
    process::Command,
};

/// A bridge `gw` on the first host with two sandboxes on it; the second host is outside and knows no way back.
pub(crate) struct Yard<'a> {
    pub(crate) host: &'a Host,
    pub(crate) outside: &'a Host,
    pub(crate) a: Sandbox,
    pub(crate) b: Sandbox,
}

const PREFIXES: [&str; 2] = ["172.31.0.0/24", "fd31::/64"];
/// The outside.
pub(crate) const OUT: [&str; 2] = ["192.168.56.2", "fd56::2"];

pub(crate) fn in_a_yard(test: impl FnOnce(&Yard<'_>) + Send) {
    on_two_hosts("192.168.56.0/24", |host, outside| {
        host.within.ip("address add fd56::1/64 dev eth0 nodad");
        outside.within.ip("address add fd56::2/64 dev eth0 nodad");
        let mut bridge = plan(link("gw", LinkKind::Bridge, None, Some(1500)));
        bridge.link.mac = Some(MacAddr([0x02, 0x42, 172, 31, 0, 1]));
        bridge.addresses = ["172.31.0.1/24", "fd31::1/64"].map(|address| address.parse().unwrap()).to_vec();
        put(&host.kernel, &Place::Host, &bridge);
        let [a, b] = [2, 3].map(|number| sandbox(host, number));
        test(&Yard { host, outside, a, b });
    });
}

fn sandbox(host: &Host, number: u32) -> Sandbox {
    let sandbox = host.sandbox();
    let peer = VethPeer { place: None, title: LinkTitle::Numbered("veth".into()), tag: LinkTag(100 + number) };
    let mut inner = plan(link("eth%d", LinkKind::Veth(Some(peer)), None, Some(1500)));
    inner.link.tag = LinkTag(200 + number);
    let v4 = Ipv4Addr::new(172, 31, 0, number as u8);
    let v6 = plan::overlay::gateway_ipv6(&"fd31::/64".parse().unwrap(), v4);
    inner.link.mac = Some(MacAddr::from_ipv4(v4));
    inner.addresses = [format!("{v4}/24"), format!("{v6}/64")].map(|address| address.parse().unwrap()).to_vec();
    inner.exclusive = false;
    put(&host.kernel, &sandbox.place(), &inner);
    let made = host.kernel.observe(&sandbox.place(), Some(&[inner.link.tag])).unwrap().remove(0).info;
    let mut port = plan(link("veth%d", LinkKind::Veth(None), None, Some(1500)));
    port.link.tag = LinkTag(100 + number);
    let addresses = inner.addresses.iter().map(ipnet::IpNet::addr).collect();
    port.master = Some(Port { isolated: true, station: made.mac, addresses, ..Port::open(name("gw")) });
    put(&host.kernel, &Place::Host, &port);
    sandbox.ip("route add default via 172.31.0.1");
    sandbox.ip("route add default via fd31::1");
    sandbox
}

pub(crate) fn rules() -> EgressRules {
    EgressRules {
        prefixes: PREFIXES.map(|prefix| prefix.parse().unwrap()).to_vec(),
        closed_ports: [4789, 7946].into(),
        closed_servers: OUT.map(|out| (out.parse::<std::net::IpAddr>().unwrap(), 2379).into()).into(),
        published: Vec::new(),
    }
}

pub(crate) fn bridge() -> LinkName {
    name("gw")
}

/// Whether an address answers. That it does not is told by the first refusal or by a short silence.
pub(crate) fn answers(from: &Sandbox, to: &str) -> bool {
    from.run(&format!("ping -c 1 -W 0.3 {to}")).0
}

/// Whether it answers, for as long as it takes.
pub(crate) fn must_answer(from: &Sandbox, to: &str) {
    let ask = || from.run(&format!("ping -c 1 -W 10 {to}"));
    // Who was asked for in vain a moment ago is given up when three questions went unanswered, and this packet with it
    // (net/core/neighbour.c, `neigh_timer_handler`); the next one asks anew.
    let (answered, said) = match ask() {
        (true, said) => (true, said),
        (false, _) => ask(),
    };
    assert!(answered, "{to}: {said}");
}

impl Yard<'_> {
    /// All rules there are.
    pub(crate) fn rules(&self) -> String {
        let mut commands = vec!["nft -s list ruleset", "iptables-nft -S", "ip6tables-nft -S"];
        for (family, names) in [("iptables-legacy -S", "ip_tables_names"), ("ip6tables-legacy -S", "ip6_tables_names")]
        {
            let file = format!("/proc/thread-self/net/{names}");
            if self.host.within.run(&format!("grep -q filter {file}")).0 {
                commands.push(family);
            }
        }
        commands.iter().map(|command| self.host.within.must(command)).collect()
    }

    pub(crate) fn masquerade(&self) {
        self.host.kernel.masquerade(&bridge(), &rules()).unwrap();
    }

    /// What is not as it was left.
    pub(crate) fn lacks(&self) -> Vec<String> {
        self.host.kernel.examine_way_out(&bridge(), &rules()).unwrap().missing
    }

    pub(crate) fn unmasquerade(&self) {
        self.host.kernel.unmasquerade(&bridge()).unwrap();
    }

    pub(crate) fn run(&self, commands: &str) {
        commands.lines().map(str::trim).filter(|line| !line.is_empty()).for_each(|line| {
            self.host.within.must(line);
        });
    }
}

/// Out and back, and nothing else.
pub(crate) fn the_way_out() {
    in_a_yard(|yard| {
        let before = yard.rules();
        for out in OUT {
            assert!(!answers(&yard.a, out));
        }
        // One that forwards and knows the way would get in.
        yard.outside.within.ip("route add 172.31.0.0/24 via 192.168.56.1");
        yard.outside.within.ip("route add fd31::/64 via fd56::1");
        yard.masquerade();
        for out in OUT {
            must_answer(&yard.a, out);
        }
        for inside in ["172.31.0.2", "fd31::172.31.0.2"] {
            assert!(!answers(&yard.outside.within, inside), "{inside} from outside");
            assert!(!answers(&yard.b, inside), "{inside} from beside");
            must_answer(&yard.host.within, inside);
        }
        let once = yard.rules();
        assert_ne!(once, before);
        yard.masquerade();
        assert_eq!(yard.rules(), once);
        for _ in 0..2 {
            yard.unmasquerade();
            assert_eq!(yard.rules(), before);
        }
        assert!(!answers(&yard.b, "172.31.0.2"), "its ports are isolated, whatever the rules");
    });
}

/// The rules that Docker 20.10 lays (recorded), with a container of its own behind docker0.
fn docker(yard: &Yard<'_>, iptables: &str) -> Sandbox {
    let host = yard.host;
    host.within.ip("link add docker0 type bridge");
    host.within.ip("address add 172.17.0.1/16 dev docker0");
    host.within.ip("link set docker0 up");
    let container = host.sandbox();
    let peer = VethPeer { place: None, title: LinkTitle::Numbered("veth".into()), tag: LinkTag(301) };
    let mut inner = plan(link("eth%d", LinkKind::Veth(Some(peer)), None, Some(1500)));
    inner.addresses = vec!["172.17.0.2/16".parse().unwrap()];
    inner.exclusive = false;
    put(&host.kernel, &container.place(), &inner);
    let mut port = plan(link("veth%d", LinkKind::Veth(None), None, Some(1500)));
    (port.link.tag, port.master) = (LinkTag(301), Some(Port::open(name("docker0"))));
    put(&host.kernel, &Place::Host, &port);
    container.ip("route add default via 172.17.0.1");
    let rules = "
        -P FORWARD DROP
        -N DOCKER
        -N DOCKER-ISOLATION-STAGE-1
        -N DOCKER-ISOLATION-STAGE-2
        -N DOCKER-USER
        -A FORWARD -j DOCKER-USER
        -A FORWARD -j DOCKER-ISOLATION-STAGE-1
        -A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
        -A FORWARD -o docker0 -j DOCKER
        -A FORWARD -i docker0 ! -o docker0 -j ACCEPT
        -A FORWARD -i docker0 -o docker0 -j ACCEPT
        -A DOCKER-ISOLATION-STAGE-1 -i docker0 ! -o docker0 -j DOCKER-ISOLATION-STAGE-2
        -A DOCKER-ISOLATION-STAGE-1 -j RETURN
        -A DOCKER-ISOLATION-STAGE-2 -o docker0 -j DROP
        -A DOCKER-ISOLATION-STAGE-2 -j RETURN
        -A DOCKER-USER -j RETURN
        -t nat -A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE";
    let line = |line: &str| format!("{iptables} -w {}\n", line.trim());
    yard.run(&rules.trim().lines().map(line).collect::<String>());
    container
}

/// Beside Docker, whose iptables rules drop what is forwarded and not its own.
pub(crate) fn beside_docker(form: &str) {
    in_a_yard(|yard| {
        let container = docker(yard, &format!("iptables-{form}"));
        yard.run(&format!("ip6tables-{form} -w -P FORWARD DROP"));
        let before = yard.rules();
        yard.masquerade();
        for out in OUT {
            must_answer(&yard.a, out);
        }
        must_answer(&container, OUT[0]);
        assert!(!answers(&yard.a, "172.17.0.2"), "into Docker's network");
        assert!(!answers(&container, "172.31.0.2"), "out of Docker's network");
        assert!(!answers(&yard.b, "172.31.0.2"), "from beside");
        yard.outside.within.ip("route add 172.31.0.0/24 via 192.168.56.1");
        assert!(!answers(&yard.outside.within, "172.31.0.2"), "from outside");
        let once = yard.rules();
        yard.masquerade();
        assert_eq!(yard.rules(), once);
        // What the administrator drops is dropped for these containers, too, wherever he puts it; what he returns is
        // let out, as ufw-docker has it.
        let iptables = |words: &str| yard.run(&format!("iptables-{form} -w {words}"));
        let user = "DOCKER-USER -s 172.16.0.0/12 -j";
        for (put, rule, passes) in [("-I", "DROP", false), ("-A", "DROP", false), ("-I", "RETURN", true)] {
            iptables("-F DOCKER-USER");
            iptables(&format!("{put} {user} {rule}"));
            yard.masquerade();
            assert_eq!(answers(&yard.a, OUT[0]), passes, "{put} {rule}");
        }
        iptables("-F DOCKER-USER");
        iptables("-A DOCKER-USER -j RETURN");
        // Docker starts anew, and has its jumps first again.
        iptables("-D FORWARD -j DOCKER-USER");
        iptables("-I FORWARD -j DOCKER-USER");
        assert_eq!((yard.lacks(), yard.rules()), (Vec::new(), once.clone()));
        // Somebody takes ours away, or has them before the administrator's.
        iptables("-D FORWARD -j DOCKER-USER");
        iptables("-I FORWARD 4 -j DOCKER-USER");
        assert_eq!(yard.lacks().len(), 1, "{:?}", yard.lacks());
        yard.masquerade();
        must_answer(&yard.a, OUT[0]);
        assert_eq!(yard.rules(), once);
        for _ in 0..2 {
            yard.unmasquerade();
            assert_eq!(yard.rules(), before);
        }
    });
}

/// Beside a firewall that ends in a refusal, without Docker.
pub(crate) fn beside_a_firewall(form: &str) {
    in_a_yard(|yard| {
        yard.run(&format!("iptables-{form} -w -A FORWARD -j REJECT --reject-with icmp-host-prohibited"));
        let before = yard.rules();
        yard.masquerade();
        must_answer(&yard.a, OUT[0]);
        let once = yard.rules();
        yard.masquerade();
        assert_eq!(yard.rules(), once);
        // It opens up: exceptions are needed no more.
        yard.run(&format!("iptables-{form} -w -D FORWARD -j REJECT --reject-with icmp-host-prohibited"));
        yard.masquerade();
        assert!(!yard.rules().contains("trunkline gw"));
        must_answer(&yard.a, OUT[0]);
        yard.unmasquerade();
        yard.run(&format!("iptables-{form} -w -A FORWARD -j REJECT --reject-with icmp-host-prohibited"));
        assert_eq!(yard.rules(), before);
    });
}

/// Moves a link of the host's into a sandbox.
fn give(host: &Host, link: &str, to: &Sandbox) {
    let path = to.path.path.to_str().unwrap().replace("self", &std::process::id().to_string());
    host.within.ip(&format!("link set {link} netns {path}"));
}

/// Forwarding is on while it is needed, for what leaves and comes back alone. What somebody else decides stays.
pub(crate) fn forwarding() {
    in_a_yard(|yard| {
        let read = |key: &str| yard.host.within.must(&format!("cat /proc/sys/net/{key}")).trim().to_owned();
        let both = || [read("ipv4/ip_forward"), read("ipv6/conf/all/forwarding")];
        let host = yard.host;
        host.within.ip("link add lan type veth peer name far");
        host.within.ip("address add 10.99.0.1/24 dev lan");
        host.within.ip("address add fd99::1/64 dev lan nodad");
        host.within.ip("link set lan up");
        let neighbour = host.sandbox();
        give(host, "far", &neighbour);
        neighbour.ip("address add 10.99.0.2/24 dev far");
        neighbour.ip("address add fd99::2/64 dev far nodad");
        neighbour.ip("link set far up");
        neighbour.ip("route add default via 10.99.0.1");
        neighbour.ip("route add default via fd99::1");
        yard.outside.within.ip("route add 10.99.0.0/24 via 192.168.56.1");
        yard.outside.within.ip("route add fd99::/64 via fd56::1");
        must_answer(&neighbour, "10.99.0.1");
        must_answer(&neighbour, "fd99::1");
        assert_eq!(both(), ["0", "0"]);
        yard.masquerade();
        OUT.iter().for_each(|out| must_answer(&yard.a, out));
        for (from, to) in [(&neighbour, OUT), (&yard.outside.within, ["10.99.0.2", "fd99::2"])] {
            assert!(to.iter().all(|to| !answers(from, to)), "the host is no router for strangers");
        }
        // Nor to a link that came just now, before the rules know it.
        host.within.ip("link add late type veth peer name end");
        host.within.ip("address add 10.98.0.1/24 dev late");
        host.within.ip("link set late up");
        let behind = host.sandbox();
        give(host, "end", &behind);
        behind.ip("address add 10.98.0.2/24 dev end");
        behind.ip("link set end up");
        behind.ip("route add default via 10.98.0.1");
        must_answer(&behind, "10.98.0.1");
        yard.outside.within.ip("route add 10.98.0.0/24 via 192.168.56.1");
        assert!(!answers(&yard.outside.within, "10.98.0.2"), "a link that came later");
        assert_eq!(host.kernel.examine_way_out(&bridge(), &rules()).unwrap().missing.len(), 1);
        yard.masquerade();
        assert!(!answers(&behind, OUT[0]), "from a link that is known now");
        // What comes later, as Docker's networks do, is not cut off, whoever is here to see it.
        host.within.ip("link add docker0 type bridge");
        host.within.ip("address add 172.17.0.1/16 dev docker0");
        host.within.ip("link set docker0 up");
        let container = host.sandbox();
        host.within.ip("link add veth9 type veth peer name inner");
        host.within.ip("link set veth9 master docker0 up");
        give(host, "inner", &container);
        container.ip("address add 172.17.0.2/16 dev inner");
        container.ip("link set inner up");
        container.ip("route add default via 172.17.0.1");
        yard.outside.within.ip("route add 172.17.0.0/16 via 192.168.56.1");
        must_answer(&container, OUT[0]);
        assert!(!answers(&yard.outside.within, "172.17.0.2"), "into a bridge of virtual machines");
        // Somebody makes the host a router.
        assert_eq!(host.kernel.examine_way_out(&bridge(), &rules()).unwrap(), WayOut::default());
        yard.run("sysctl -w net.ipv4.ip_forward=1");
        assert_eq!(host.kernel.examine_way_out(&bridge(), &rules()).unwrap().missing.len(), 1);
        yard.masquerade();
        must_answer(&neighbour, OUT[0]);
        assert!(!answers(&neighbour, OUT[1]));
        yard.unmasquerade();
        assert_eq!(both(), ["1", "0"]);
        yard.run("sysctl -w net.ipv4.ip_forward=0");
        yard.masquerade();
        yard.unmasquerade();
        assert_eq!(both(), ["0", "0"]);
    });
}

/// A router advertisement (RFC 4861 section 4.2) to all nodes on the links of a sandbox.
fn advertise_as_router(from: &Sandbox) {
    inside(&from.path, || {
        let socket = net::socket(AddressFamily::INET6, SocketType::RAW, Some(net::ipproto::ICMPV6)).unwrap();
        sockopt::set_ipv6_multicast_hops(&socket, 255).unwrap();
        let lifetime = 1800_u16.to_be_bytes();
        let message = [134, 0, 0, 0, 64, 0, lifetime[0], lifetime[1], 0, 0, 0, 0, 0, 0, 0, 0];
        let index = net::netdevice::name_to_index(&socket, "eth0").unwrap();
        let all_nodes = SocketAddrV6::new("ff02::1".parse().unwrap(), 0, 0, index);
        net::sendto(&socket, &message, SendFlags::empty(), &all_nodes).unwrap();
    });
}

/// A host that has its default route from its router keeps it, and takes advertisements from there alone.
pub(crate) fn router_advertisements() {
    in_a_yard(|yard| {
        let host = yard.host;
        let accepts =
            |link: &str| host.within.must(&format!("cat /proc/sys/net/ipv6/conf/{link}/accept_ra")).trim().to_owned();
        host.within.ip("link add other type veth peer name end");
        let default = || host.within.ip("-6 route show default");
        while !default().contains("eth0 proto ra") {
            advertise_as_router(&yard.outside.within);
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        yard.masquerade();
        assert!(default().contains("eth0 proto ra"), "{}", default());
        assert_eq!(["eth0", "other", "default", "gw"].map(accepts), ["2", "1", "1", "1"]);
    });
}

/// What comes of a sandbox's datagrams: whether each of these ports was reached at this address. The last one must be.
fn reached(from: &Sandbox, there: &Sandbox, address: &str, ports: &[u16]) -> Vec<bool> {
    let address: IpAddr = address.parse().unwrap();
    let sockets: Vec<UdpSocket> =
        inside(&there.path, || ports.iter().map(|port| UdpSocket::bind((address, *port)).unwrap()).collect());
    let any: IpAddr = if address.is_ipv4() { [0, 0, 0, 0].into() } else { [0_u16; 8].into() };
    inside(&from.path, || {
        for port in ports {
            // What was refused a moment ago is told now.
            let socket = UdpSocket::bind((any, 0)).unwrap();
            socket.send_to(b"hello", (address, *port)).unwrap();
        }
    });
    let (last, others) = sockets.split_last().unwrap();
    last.recv(&mut [0; 8]).unwrap();
    // They were sent before it, by the same way.
    others.iter().for_each(|socket| socket.set_nonblocking(true).unwrap());
    others.iter().map(|socket| socket.recv(&mut [0; 8]).is_ok()).chain([true]).collect()
}

/// A process in a sandbox reaches the outside world, but neither the cluster's own ports and servers, at whatever
/// address, nor the host, but for name service.
pub(crate) fn what_a_sandbox_reaches() {
    in_a_yard(|yard| {
        yard.masquerade();
        let outside = &yard.outside.within;
        yard.outside.within.ip("address add 198.51.100.1/32 dev lo");
        yard.host.within.ip("route add 198.51.100.1 via 192.168.56.2");
        for address in [OUT[0], OUT[1], "198.51.100.1"] {
            assert_eq!(reached(&yard.a, outside, address, &[4789, 7946, 53, 8472]), [false, false, true, true]);
        }
        for address in ["172.31.0.1", "fd31::1", "192.168.56.1", "fd56::1"] {
            let reached = reached(&yard.a, &yard.host.within, address, &[4789, 7946, 67, 5353, 8080, 53]);
            assert_eq!(reached, [false, false, false, false, false, true], "{address}");
            must_answer(&yard.a, address);
        }
        let connects = |to: &Sandbox, address: &str, port: u16| {
            let address = std::net::SocketAddr::new(address.parse().unwrap(), port);
            let listener = inside(&to.path, || TcpListener::bind(address).unwrap());
            let connected = inside(&yard.a.path, || TcpStream::connect(address).is_ok());
            drop(listener);
            connected
        };
        for out in OUT {
            assert!(connects(outside, out, 80) && connects(outside, out, 2380) && !connects(outside, out, 2379));
        }
        assert!(connects(&yard.host.within, "192.168.56.1", 53) && !connects(&yard.host.within, "192.168.56.1", 2379));
        // The host reaches the sandbox, and so does everybody by a port that is published.
        assert_eq!(reached(&yard.host.within, &yard.a, "172.31.0.2", &[4789, 80]), [true, true]);
        let publish = "add table ip p; add chain ip p d { type nat hook prerouting priority -100; }; \
                       add rule ip p d iifname eth0 tcp dport 8080 dnat to 172.31.0.2:80";
        inside(&yard.host.within.path, || assert!(Command::new("nft").arg(publish).status().unwrap().success()));
        let listener = inside(&yard.a.path, || TcpListener::bind("172.31.0.2:80").unwrap());
        inside(&outside.path, || TcpStream::connect("192.168.56.1:8080").unwrap());
        drop(listener);
        // An emptied chain lets everything pass.
        let examine = || yard.host.kernel.examine_way_out(&bridge(), &rules()).unwrap().missing.len();
        assert_eq!(examine(), 0);
        for change in ["flush chain inet trunkline-gw to_host", "insert rule inet trunkline-gw to_host accept"] {
            yard.run(&format!("nft {change}"));
            assert_eq!(examine(), 1, "{change}");
            yard.masquerade();
            assert_eq!(examine(), 0);
        }
    });
}

/// Checks that only the host reaches published ports through a loopback address.
pub(crate) fn loopback_ports() {
    in_a_yard(|yard| {
        let (host, neighbor) = (&yard.host.within, &yard.outside.within);
        let mut rules = rules();
        for ports in ["127.0.0.1:8080:80", "127.9.9.9:8081:80", "8082:80"] {
            rules.published.extend(["tcp", "udp"].map(|protocol| plan::egress::Publication {
                ports: format!("{ports}/{protocol}").parse().unwrap(),
                to: vec![[172, 31, 0, 2].into()],
            }));
        }
        yard.run("ip link set lo up\nsysctl -w net.ipv4.conf.gw.route_localnet=1");
        yard.host.kernel.masquerade(&bridge(), &rules).unwrap();
        for (attacker, via) in [(neighbor, "192.168.56.1"), (&yard.b, "172.31.0.1")] {
            attacker.ip("address flush dev lo");
            attacker.must("sysctl -w net.ipv4.conf.all.route_localnet=1");
            attacker.ip(&format!("route add 127.0.0.0/8 via {via}"));
        }
        let (_tcp, udp) =
            inside(&yard.a.path, || (TcpListener::bind("0.0.0.0:80").unwrap(), UdpSocket::bind("0.0.0.0:80").unwrap()));
        let expect = |from: &Sandbox, to: &str, reachable: bool| {
            let timeout = std::time::Duration::from_millis(if reachable { 30_000 } else { 300 });
            let connected = inside(&from.path, || {
                UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"hello", to).unwrap();
                TcpStream::connect_timeout(&to.parse().unwrap(), timeout).is_ok()
            });
            udp.set_read_timeout(Some(timeout)).unwrap();
            assert_eq!((connected, udp.recv(&mut [0; 8]).is_ok()), (reachable, reachable), "TCP and UDP to {to}");
        };
        expect(neighbor, "192.168.56.1:8082", true);
        for to in ["127.0.0.1:8080", "127.9.9.9:8081", "127.0.0.1:8082"] {
            expect(host, to, true);
            expect(neighbor, to, false);
            expect(&yard.b, to, false);
        }
        // Other users of `route_localnet` keep working, and do not expose the published ports.
        yard.run("sysctl -w net.ipv4.conf.eth0.route_localnet=1");
        assert_eq!(reached(neighbor, host, "127.0.0.1", &[9000]), [true]);
        expect(neighbor, "127.0.0.1:8080", false);
    });
}
