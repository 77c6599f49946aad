//! Attacks on the DNS server by containers, LAN devices and local users.

use std::net::{TcpStream, UdpSocket};

use testkit::{DnsServer, Host, TestDaemon, until};

use super::fixture::{Behavior, Upstream, query};
use super::{dig, parse_answer};
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::host::{TestHost, ip, lan};

const SERVER: &str = "169.254.53.53:53";
const WWW: &str = "www.example.test";

/// Returns a socket that sends from `address`, whether or not the address belongs to `host`.
fn socket_from(host: &Host, address: &str) -> UdpSocket {
    ip(host, &format!("address replace {address} dev lo"));
    host.enter(|| UdpSocket::bind((address, 0)).unwrap()).unwrap()
}

#[test]
fn internal_network_does_not_forward_for_a_forged_address() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let fixture = TestHost { daemon: Cluster::start(&underlay, &etcd).daemons.remove(0), host: &underlay.hosts[0] };
    let upstream = Upstream::start(fixture.host, "127.0.0.1", 1, Behavior::Normal);
    let _server = DnsServer::start(&fixture.daemon, &["--server", "127.0.0.1"]).unwrap();
    fixture.ok("network create -o parent=eth0 --subnet 10.8.0.0/24 front");
    for (flags, server) in [
        ("-o parent=eth0", "169.254.53.53"),
        ("-d overlay", "10.9.0.1"),
        ("-d overlay -o routers=10.9.0.66", "10.9.0.1"),
    ] {
        fixture.ok(&format!("network create {flags} -o dns=true --internal --subnet 10.9.0.0/24 back"));
        fixture.ok("run -d --net back --net front --ip 10.9.0.11 --name app sleep 3600");
        until!(dig(&fixture.daemon, "app", WWW) == "203.0.113.1");
        let attacker = fixture.attach("back", "--ip 10.9.0.66");
        for name in ["secret.example.test", "secret.back.internal"] {
            attacker.run("dig", [format!("@{server}").as_str(), name]).unwrap();
            attacker.run("dig", [format!("@{server}").as_str(), "+tcp", name]).unwrap();
        }
        socket_from(&attacker, "10.9.0.11").send_to(&query("secret.example.test"), (server, 53)).unwrap();
        assert!(fixture.ok(&format!("exec app getent ahostsv4 {WWW}")).starts_with("203.0.113.1 "), "{flags}");
        assert_eq!(upstream.queries("secret"), 0, "{flags}");
        fixture.disconnect("back", &attacker);
        fixture.ok("rm -f app");
        fixture.remove("back");
    }
}

#[test]
fn lan_devices_cannot_use_the_forwarder() {
    let (_switch, host, other) = lan();
    let fixture = TestHost::start(&host);
    let upstream = Upstream::start(&host, "127.0.0.1", 1, Behavior::Normal);
    let _server = DnsServer::start(&fixture.daemon, &["--server", "127.0.0.1"]).unwrap();
    ip(&other, "neighbor add 169.254.53.53 lladdr ff:ff:ff:ff:ff:ff dev eth0");
    for (name, subnet, attacker, server) in [
        ("four", "192.168.1.0/24", "192.168.1.66/24", "169.254.53.53"),
        ("six", "fd00:1::/64", "fd00:1::66/64", "fd53:6e61:6d65::53"),
    ] {
        fixture.create(&format!("-o parent=eth0 -o dns=true --subnet {subnet} {name}"));
        fixture.ok(&format!("run -d --net {name} --name {name} sleep 3600"));
        until!(dig(&fixture.daemon, name, WWW) == "203.0.113.1");
        other.add_address("eth0", attacker).unwrap();
        ip(&other, &format!("route add {server} dev eth0"));
        let output = other.output("dig", ["+tries=1", "+time=1", &format!("@{server}"), "unmanaged.test"]).unwrap();
        assert_eq!(parse_answer(&output), "no answer", "{name}");
    }
    assert_eq!(upstream.queries("unmanaged"), 0);
}

/// The attacker asks for names in a dead zone until the server turns it away.
///
/// It also forges a neighbor's address. That one has no protection, because the attacker could also forge its ARP.
#[test]
fn flood_does_not_starve_other_containers() {
    let (_switch, host, _other) = lan();
    let fixture = TestHost::start(&host);
    let _upstream = Upstream::start(&host, "127.0.0.1", 1, Behavior::Normal);
    let mut server = DnsServer::start(&fixture.daemon, &["--server", "127.0.0.1"]).unwrap();
    // The quota of open queries follows this limit. To reach the usual quota before the first queries time out, the
    // server would have to forward 200 per second, and on a busy machine it does not get enough CPU time for that.
    server.restart_with_file_limit(256).unwrap();
    fixture.create("-o parent=eth0 -o dns=true --subnet 10.8.0.0/24 good");
    fixture.create("-o parent=eth0 -o dns=true --subnet 10.9.0.0/24 evil");
    fixture.ok("run -d --net good --name far sleep 3600");
    fixture.ok("run -d --net evil --ip 10.9.0.11 --name forged sleep 3600");
    fixture.ok("run -d --net evil --ip 10.9.0.12 --name near sleep 3600");
    until!(dig(&fixture.daemon, "far", WWW) == "203.0.113.1");
    let attacker = fixture.attach("evil", "--ip 10.9.0.66");
    attacker.run("dig", ["@169.254.53.53", WWW]).unwrap();
    let sockets = ["10.9.0.66", "10.9.0.11"].map(|address| socket_from(&attacker, address));
    sockets[0].set_nonblocking(true).unwrap();
    let flood = || {
        for socket in sockets.iter().cycle().take(400) {
            drop(socket.send_to(&query("x.dead.test"), SERVER));
        }
        let mut response = [0; 512];
        let is_truncated = |length: usize, response: &[u8]| length > 2 && response[2] & 2 != 0;
        std::iter::from_fn(|| sockets[0].recv(&mut response).ok().map(|n| is_truncated(n, &response))).any(|tc| tc)
    };
    until!(flood());
    for victim in ["far", "near"] {
        flood();
        assert_eq!(dig(&fixture.daemon, victim, &format!("+time=9 {WWW}")), "203.0.113.1", "{victim}");
    }
}

#[test]
fn idle_lan_connections_do_not_block_containers() {
    let (_switch, host, other) = lan();
    host.add_address("eth0", "192.168.1.10/24").unwrap();
    let daemon = TestDaemon::start_with(&host, &["--dns-listen", "192.168.1.10"]).unwrap();
    let fixture = TestHost { daemon, host: &host };
    let _server = DnsServer::start(&fixture.daemon, &[]).unwrap();
    fixture.ok("network create -o parent=eth0 -o dns=true --subnet 10.9.0.0/24 lan");
    fixture.ok("run -d --net lan --ip 10.9.0.11 --name web sleep 3600");
    until!(dig(&fixture.daemon, "web", "web") == "10.9.0.11");
    let mut connections = Vec::new();
    for last in 100..120 {
        other.add_address("eth0", &format!("192.168.1.{last}/24")).unwrap();
        ip(&other, &format!("route replace 192.168.1.10 dev eth0 src 192.168.1.{last}"));
        let connect = || (0..30).map(|_| TcpStream::connect("192.168.1.10:53").unwrap()).collect::<Vec<_>>();
        connections.extend(other.enter(connect).unwrap());
    }
    assert_eq!(dig(&fixture.daemon, "web", "+tcp +time=9 web"), "10.9.0.11");
}

/// An endpoint on a network that the host does not watch is visible only by reading the store.
#[test]
fn public_listings_do_not_read_the_store_for_every_request() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --subnet 10.9.0.0/24 net");
    cluster.ok(0, "run -d --net net --name web sleep 3600");
    cluster.wait_for_network(1, "net");
    let daemon = &cluster.daemons[1];
    let get = |path: &str| {
        let socket = daemon.run_dir().join("public.sock");
        daemon.shell(&format!("curl -sf --unix-socket {} 'http://x{path}'", socket.display())).unwrap().stdout
    };
    let store_requests = || -> u64 {
        let metrics = underlay.store.run("curl", ["-sf", "http://192.168.56.5:2381/metrics"]).unwrap().stdout;
        metrics.lines().find_map(|line| line.strip_prefix("etcd_mvcc_range_total ")).unwrap().parse().unwrap()
    };
    let before = store_requests();
    for path in ["/v1/names", "/v1/endpoints", "/v1/networks", "/v1/networks/net"] {
        assert!(get(&format!("{path}?[1-100]")).matches(r#""name":"web""#).count() >= 100, "{path}");
    }
    get("/metrics?[1-100]");
    assert!(store_requests() - before < 100);
}
