//! Tests `host_access` on overlays with real packets. The store's machine also plays a neighbor on the LAN.

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use testkit::{EtcdCluster, Host, TestDaemon, until};

use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::encrypted::FLAGS;

const SUBNETS: &str = "--subnet 10.9.0.0/24 --subnet 10.9.1.0/24 --subnet fd00:9::/64";
const NEIGHBOR: &str = "192.168.56.5";
const TIMEOUT: Duration = Duration::from_millis(400);

fn sh(host: &Host, script: &str) -> String {
    host.run("sh", ["-ec", script]).unwrap().stdout
}

/// Listens on `port` for both address families. Connections complete without being accepted.
fn listen(host: &Host, port: u16) -> TcpListener {
    host.enter(|| TcpListener::bind(("::", port)).unwrap()).unwrap()
}

fn connects(from: &Host, address: &str, port: u16) -> bool {
    let to = SocketAddr::new(address.parse().unwrap(), port);
    from.enter(|| TcpStream::connect_timeout(&to, TIMEOUT).is_ok()).unwrap()
}

/// Waits until a host has joined the network `net`, and returns its addresses.
fn host_addresses(daemon: &TestDaemon<'_>) -> Vec<String> {
    testkit::wait_for("the host has addresses", || {
        let network = daemon.ok(["network", "inspect", "net"]).ok()?;
        let network: serde_json::Value = serde_json::from_str(&network).unwrap();
        let addresses: Vec<String> = serde_json::from_value(network[0]["host_addresses"].clone()).unwrap();
        (!addresses.is_empty()).then_some(addresses)
    })
}

/// Connects a new namespace to the network `net`.
fn container(daemon: &TestDaemon<'_>, flags: &str) -> Host {
    let container = Host::new("c").unwrap();
    daemon.ok(format!("network connect {flags} net {}", container.path().display()).split_whitespace()).unwrap();
    container
}

/// Returns whether anything is left of host access: an interface, a table or an accept rule.
fn has_leftovers(host: &Host) -> bool {
    let state = sh(host, "ip -o link; nft list ruleset");
    state.contains("host access") || state.contains("trunkline-host-access") || state.contains("trunkline tl-")
}

/// Starts two hosts with strict reverse path filtering. Hosts take addresses below .128, and containers choose theirs.
fn start<'h>(underlay: &'h Underlay, etcd: &EtcdCluster<'_>, options: &str) -> Cluster<'h> {
    for host in &underlay.hosts {
        host.set_rp_filter(1).unwrap();
    }
    let cluster = Cluster::start_with(underlay, etcd, |_| format!("{FLAGS} --metrics 0.0.0.0:9555"));
    let ranges = "--ip-range 10.9.0.0/25 --ip-range 10.9.1.0/25 --ip-range fd00:9::/120";
    cluster.ok(0, &format!("network create -d overlay {SUBNETS} {ranges} {options} net"));
    cluster.wait_for_network(1, "net");
    cluster
}

#[test]
fn hosts_with_and_without_containers_reach_every_container() {
    for options in ["", "-o encrypted", "-o peers=lazy"] {
        let underlay = Underlay::new(2);
        let etcd = underlay.etcd(1);
        let mut cluster = start(&underlay, &etcd, &format!("-o host_access=true {options}"));
        let containers = ["--ip 10.9.0.200 --ip6 fd00:9::200", "--ip 10.9.1.200 --ip6 fd00:9::201"];
        let containers = containers.map(|flags| container(&cluster.daemons[0], flags));
        let _listeners: Vec<_> = containers.iter().chain(&underlay.hosts).map(|host| listen(host, 80)).collect();
        let addresses: Vec<String> = cluster.daemons.iter().flat_map(host_addresses).collect();
        assert_eq!(addresses.len(), 4);
        let assert_connected = || {
            for (host, to) in
                underlay.hosts.iter().flat_map(|h| ["10.9.0.200", "10.9.1.200", "fd00:9::200"].map(|a| (h, a)))
            {
                testkit::until(&format!("{} reaches {to} ({options})", host.name()), || connects(host, to, 80));
            }
            for (container, to) in containers.iter().flat_map(|c| addresses.iter().map(move |a| (c, a))) {
                testkit::until(&format!("a container reaches {to} ({options})"), || connects(container, to, 80));
            }
        };
        assert_connected();
        // The rules that keep users from sending VXLAN packets must let their encapsulated traffic pass.
        sh(&underlay.hosts[1], "timeout 20 setpriv --reuid 65534 --clear-groups bash -c ': </dev/tcp/10.9.0.200/80'");
        cluster.converge("net", 2);

        assert!(!cluster.ok(1, "parent ls").contains("tl-"));
        let link = || sh(&underlay.hosts[1], "ip -o link | grep 'host access'");
        let before = link();
        cluster.daemons[1].kill9().unwrap();
        assert_connected();
        cluster.daemons[1].launch().unwrap();
        cluster.converge("net", 2);
        assert_eq!(link(), before, "the restart replaced the interface");

        for c in &containers {
            drop(cluster.ok(0, &format!("network disconnect net {}", c.path().display())));
        }
        cluster.ok(0, "network rm net");
        for (host, daemon) in underlay.hosts.iter().zip(&cluster.daemons) {
            until!(!has_leftovers(host) && std::fs::read_dir(daemon.run_dir().join("netns")).unwrap().count() == 0);
        }
    }
}

#[test]
fn containers_reach_their_host_except_for_closed_ports() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let host = &underlay.hosts[0];
    let mut cluster = start(&underlay, &etcd, "");
    let first = container(&cluster.daemons[0], "--ip 10.9.0.200");
    // The daemon itself listens on 7946, 7947 and 9555.
    let closed = [2379, 2380, 7946, 7947, 7948, 9555, 9680];
    let _listeners = [4646, 8500, 2379, 2380, 7948, 9680].map(|port| listen(host, port));
    assert!(!connects(&first, "192.168.56.11", 4646));

    cluster.ok(0, "network update net -o host_access=true");
    let mut addresses = host_addresses(&cluster.daemons[0]);
    addresses.push("192.168.56.11".into());
    let second = container(&cluster.daemons[0], "--ip 10.9.0.201");
    let assert_filtered = |container: &Host| {
        for address in &addresses {
            // Consul is not this cluster's store.
            until!(connects(container, address, 4646) && connects(container, address, 8500));
            assert_eq!(closed.iter().find(|port| connects(container, address, **port)), None, "open on {address}");
        }
    };
    assert!(closed.iter().all(|port| connects(&underlay.store, "192.168.56.11", *port)));
    assert_filtered(&first);
    assert_filtered(&second);

    // A firewall reload removes the rules, and an administrator removes the interface.
    sh(host, "nft flush ruleset; ip link del $(ip -o link | grep 'host access' | grep -o 'tl-[0-9a-f]*')");
    cluster.converge("net", 2);
    assert_filtered(&first);

    sh(host, "ip route del 10.9.0.0/24; ip route del fd00:9::/64");
    assert!(cluster.cli(0, "check").stdout.contains("route 10.9.0.0/24 is missing"));
    cluster.daemons[0].restart().unwrap();
    cluster.converge("net", 2);
    assert_filtered(&first);

    // The next container may get the egress address of the previous one, but not its access.
    cluster.ok(0, &format!("network disconnect net {}", second.path().display()));
    cluster.ok(0, "network create -d overlay --subnet 10.8.0.0/24 other");
    cluster.ok(0, &format!("network connect other {}", second.path().display()));
    assert!(!connects(&second, "192.168.56.11", 4646));

    cluster.ok(0, "network update net -o host_access=false");
    assert!(addresses.iter().all(|address| !connects(&first, address, 4646)));
    until!(!underlay.hosts.iter().any(has_leftovers));
    let _server = listen(&first, 80);
    until!(connects(host, "10.9.0.200", 80));
    cluster.converge("net", 1);
}

/// Sends a datagram that needs no reply, and returns its source address if it arrives.
fn source_seen(from: &Host, to: &Host, address: &str) -> Option<IpAddr> {
    let receiver = to.enter(|| UdpSocket::bind("0.0.0.0:5000").unwrap()).unwrap();
    receiver.set_read_timeout(Some(TIMEOUT)).unwrap();
    from.enter(|| UdpSocket::bind("0.0.0.0:0")?.send_to(b"hello", (address, 5000))).unwrap().ok()?;
    receiver.recv_from(&mut [0; 8]).ok().map(|(_, source)| source.ip())
}

/// Tailscale offers every local address as a path, and would otherwise run its tunnel inside an overlay on itself.
#[test]
fn only_the_tunnel_of_tailscale_stays_out_of_an_overlay() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = start(&underlay, &etcd, "-o host_access=true");
    let host = &underlay.hosts[0];
    let peer = &underlay.hosts[1];
    let _server = listen(peer, 80);
    let receiver = peer.enter(|| UdpSocket::bind("[::]:41641").unwrap()).unwrap();
    receiver.set_read_timeout(Some(TIMEOUT)).unwrap();

    // Tailscale gives its own packets the mark 0x80000, and those that it forwards 0x40000.
    let connect = |kind: Type, address: &str, port: u16, mark: u32| {
        let to = SocketAddr::new(address.parse().unwrap(), port);
        let socket = host.enter(|| Socket::new(Domain::for_address(to), kind, None).unwrap()).unwrap();
        socket.set_mark(mark).unwrap();
        socket.connect_timeout(&to.into(), TIMEOUT).map(|()| socket)
    };
    let datagram_arrives = |address: &str, mark: u32| {
        let socket = connect(Type::DGRAM, address, 41641, mark).unwrap();
        socket.send(b"hello").is_ok() && receiver.recv(&mut [0; 8]).is_ok()
    };

    for address in host_addresses(&cluster.daemons[1]) {
        until!(datagram_arrives(&address, 0));
        until!(datagram_arrives(&address, 0x40000));
        // `tailscale serve` connects to its targets with the same mark.
        until!(connect(Type::STREAM, &address, 80, 0x80000).is_ok());
        assert!(connect(Type::DGRAM, &address, 41641, 0x80000).unwrap().send(b"hello").is_err(), "{address}");
    }
    until!(datagram_arrives("192.168.56.12", 0x80000));
}

/// An exit node diverts every address, so a fix for one container would leave the others unreachable.
#[test]
fn printed_routing_rule_covers_the_whole_overlay() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = start(&underlay, &etcd, "-o host_access=true");
    let host = &underlay.hosts[0];
    let containers = [0, 1].map(|at| container(&cluster.daemons[at], &format!("--ip 10.9.0.20{at}")));
    let _servers = containers.each_ref().map(|container| listen(container, 80));
    let reaches_both = || connects(host, "10.9.0.200", 80) && connects(host, "10.9.0.201", 80);
    until!(reaches_both());

    sh(host, "ip link add vpn up type bridge; ip route add 10.9.0.0/24 dev vpn table 52; ip rule add table 52");
    advice::follow_check(&cluster.daemons[0]);
    until!(reaches_both());
}

#[test]
fn host_is_not_a_router_in_either_direction() {
    for internal in ["", "--internal"] {
        let underlay = Underlay::new(1);
        let host = &underlay.hosts[0];
        let neighbor = &underlay.store;
        host.forward().unwrap();
        let daemon = TestDaemon::start(host).unwrap();
        let create = format!("network create -d overlay --subnet 10.9.0.0/24 -o host_access=true {internal} net");
        daemon.ok(create.split_whitespace()).unwrap();
        let own = host_addresses(&daemon).remove(0);
        let container = container(&daemon, "--ip 10.9.0.200");
        sh(&container, &format!("ip route add 192.168.56.0/24 via {own}"));
        sh(neighbor, "ip route add 10.9.0.0/24 via 192.168.56.11");
        let publish = "add table ip p; add chain ip p d { type nat hook prerouting priority -100; }; \
                       add rule ip p d tcp dport 8080 dnat to 10.9.0.200:80";
        host.run("nft", [publish]).unwrap();
        let _server = listen(&container, 80);
        until!(source_seen(&container, host, &own).is_some() && source_seen(host, &container, "10.9.0.200").is_some());
        let leaks = || {
            [(&container, neighbor, NEIGHBOR), (&container, host, "192.168.56.11"), (neighbor, host, own.as_str())]
                .map(|(from, to, address)| source_seen(from, to, address).is_some())
        };
        assert_eq!(leaks(), [false; 3], "{internal}");
        assert_eq!(source_seen(neighbor, &container, "10.9.0.200"), None);

        // Docker sets this policy. A published port must still work, unless the network is internal.
        sh(host, "iptables -P FORWARD DROP");
        if internal.is_empty() {
            until!(connects(neighbor, "192.168.56.11", 8080));
        }
        sh(host, "iptables -P FORWARD ACCEPT");
        assert_eq!(connects(neighbor, "192.168.56.11", 8080), internal.is_empty());

        // Only the rules stop these packets.
        let mut daemon = daemon;
        daemon.kill9().unwrap();
        sh(host, "nft flush ruleset");
        // An internal overlay also filters destinations in its own namespace.
        until!(leaks() == [internal.is_empty(), internal.is_empty(), true]);
    }
}

#[test]
fn host_joins_only_if_the_subnet_is_safe_to_route() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let flags = ["", "", "--auto-host-access=false --host-access 198.51.100.0/24"];
    let cluster = Cluster::start_with(&underlay, &etcd, |n| format!("--advertise eth0 {}", flags[n]));
    let create =
        |subnet: &str, name: &str| format!("network create -d overlay --subnet {subnet} -o host_access=true {name}");
    let has_route = |n: usize, subnet: &str| sh(&underlay.hosts[n], &format!("ip route show {subnet}")).contains("tl-");
    let reports = |text: &str| cluster.cli(1, "check").stdout.contains(text);
    cluster.assert_fails(0, &create("192.168.56.128/25", "lan"), &["overlaps 192.168.56.0/24 on eth0"]);

    sh(&underlay.hosts[1], "ip address add 10.9.0.77/24 dev eth0");
    cluster.ok(0, &create("10.9.0.0/24", "net"));
    cluster.ok(0, &create("198.51.100.0/24", "public"));
    until!(reports("overlaps 10.9.0.0/24 on eth0") && reports("--host-access 198.51.100.0/24"));
    until!(has_route(0, "198.51.100.0/24") && has_route(2, "198.51.100.0/24") && cluster.cli(2, "check").success());
    assert!(!has_leftovers(&underlay.hosts[1]));
    assert!(!has_route(2, "10.9.0.0/24"));

    sh(&underlay.hosts[1], "ip address del 10.9.0.77/24 dev eth0");
    until!(has_route(1, "10.9.0.0/24") && cluster.peers(0, "net").len() == 1);
}
