//! Tests of overlay egress and published ports under various host configurations.

mod flows;
mod sysctls;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use testkit::{Host, Sandbox, TestDaemon, until};

use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay};

const STORE: &str = "192.168.56.5";

/// Starts a cluster with a container `c` on an overlay that has egress.
fn with_container<'h>(underlay: &'h Underlay, etcd: &testkit::EtcdCluster<'_>, options: &str) -> Cluster<'h> {
    let cluster = Cluster::start(underlay, etcd);
    cluster.ok(0, &format!("network create -d overlay --subnet 10.9.0.0/24 {options} net"));
    cluster.ok(0, "run -d --net net --ip 10.9.0.10 --name c sleep 3600");
    cluster
}

#[test]
fn egress_works_with_ipv6_disabled() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    for key in ["all", "default"] {
        underlay.hosts[0].sysctl(&format!("net/ipv6/conf/{key}/disable_ipv6"), "1").unwrap();
    }
    let cluster = with_container(&underlay, &etcd, "--ipv6");
    cluster.ok(0, &format!("exec c ping -c 1 -W 20 {STORE}"));
    cluster.ok(0, "check");
}

#[test]
fn egress_respects_uplink_mtu() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    underlay.hosts[0].run("ip", ["route", "add", "default", "via", STORE]).unwrap();
    underlay.hosts[0].run("ip", ["link", "set", "eth0", "mtu", "1400"]).unwrap();
    let cluster = with_container(&underlay, &etcd, "");
    assert_eq!(cluster.ok(0, "exec c cat /sys/class/net/eth1/mtu"), "1400");
    // If the uplink MTU shrinks later, new TCP connections get a smaller MSS.
    underlay.hosts[0].run("ip", ["link", "set", "eth0", "mtu", "1300"]).unwrap();
    let listener = underlay.store.enter(|| TcpListener::bind((STORE, 80)).unwrap()).unwrap();
    let pid = cluster.json(0, "ps")[0]["pid"].to_string();
    let netns = Sandbox::open(format!("/proc/{pid}/ns/net").as_ref()).unwrap();
    let _client = netns.enter(|| TcpStream::connect((STORE, 80)).unwrap()).unwrap();
    let _server = listener.accept().unwrap();
    let shown = underlay.store.run("ss", ["-Htni", "sport = 80"]).unwrap().stdout;
    let segment = shown.split_whitespace().find_map(|word| word.strip_prefix("mss:")).unwrap();
    assert!(segment.parse::<u32>().unwrap() <= 1260, "{shown}");
}

/// CNI's `portmap` plugin and similar tools forward ports to the container's first address, which is on the overlay.
#[test]
fn external_dnat_reaches_overlay_address() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let cluster = with_container(&underlay, &etcd, "");
    let publish = "add table ip p; add chain ip p d { type nat hook prerouting priority -100; }; \
                   add rule ip p d tcp dport 8080 dnat to 10.9.0.10:80";
    underlay.hosts[0].run("nft", [publish]).unwrap();
    let pid = cluster.json(0, "ps")[0]["pid"].to_string();
    let netns = Sandbox::open(format!("/proc/{pid}/ns/net").as_ref()).unwrap();
    let listener = netns.enter(|| TcpListener::bind("0.0.0.0:80").unwrap()).unwrap();
    let mut client = underlay.store.enter(|| TcpStream::connect("192.168.56.11:8080").unwrap()).unwrap();
    let (mut server, _) = listener.accept().unwrap();
    server.write_all(b"hello").unwrap();
    drop(server);
    let mut message = String::new();
    client.read_to_string(&mut message).unwrap();
    assert_eq!(message, "hello");
    // Other inbound traffic is blocked.
    underlay.store.run("ip", ["route", "add", "10.9.0.0/24", "via", "192.168.56.11"]).unwrap();
    assert!(!underlay.store.output("ping", ["-c", "1", "-W", "1", "10.9.0.10"]).unwrap().success());
    cluster.ok(0, "check");
    cluster.ok(0, "rm -f c");
    assert!(!underlay.hosts[0].run("ip", ["route"]).unwrap().stdout.contains("10.9.0.10"));
}

/// Opens the network namespace of the sandbox `name`.
fn namespace(cluster: &Cluster<'_>, name: &str) -> Sandbox {
    let all = cluster.json(0, "ps");
    let found = all.as_array().unwrap().iter().find(|process| process["name"] == name).unwrap();
    Sandbox::open(format!("/proc/{}/ns/net", found["pid"]).as_ref()).unwrap()
}

/// Returns whether a TCP server at the given address sends "hello".
fn responds(at: &str) -> bool {
    let connected = TcpStream::connect_timeout(&at.parse().unwrap(), Duration::from_secs(2));
    let mut message = String::new();
    let received = connected.and_then(|mut stream| {
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        stream.read_to_string(&mut message)
    });
    received.is_ok() && message == "hello"
}

/// Connects to ports published with `-p` from another host, from the local host and from containers.
#[test]
fn published_ports_are_reachable_and_reserved() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --subnet 10.9.0.0/24 net");
    cluster.ok(0, "network create -d overlay --internal --subnet 10.8.0.0/24 closed");
    cluster.ok(0, "run -d --net net --name c -p 8080:80 -p 192.168.56.11:9000:80 sleep 3600");
    cluster.ok(0, "run -d --net net --name d sleep 3600");
    let c = namespace(&cluster, "c");
    let d = namespace(&cluster, "d");
    let listener = c.enter(|| TcpListener::bind("0.0.0.0:80").unwrap()).unwrap();
    std::thread::spawn(move || listener.incoming().flatten().for_each(|mut client| drop(client.write_all(b"hello"))));
    let host = &underlay.hosts[0];
    let outside = |at: &str| underlay.store.enter(|| responds(at)).unwrap();
    assert!(outside("192.168.56.11:8080"));
    assert!(outside("192.168.56.11:9000"));
    for (at, published) in [("192.168.56.11:8080", true), ("127.0.0.1:8080", true), ("127.0.0.1:9000", false)] {
        assert_eq!(host.enter(|| responds(at)).unwrap(), published, "{at} from the host itself");
    }
    // Clients try `localhost` over IPv6 first, and that must fail for them to fall back to IPv4.
    assert!(host.enter(|| TcpStream::connect("[::1]:8080")).unwrap().is_err());
    // With `bridge-nf-call-iptables`, DNAT traffic between ports of one bridge is bridged instead of routed
    // (`bridged_dnat` in net/bridge/br_netfilter_hooks.c). The sysctl is missing if br_netfilter is not loaded.
    let _ = host.sysctl("net/bridge/bridge-nf-call-iptables", "0");
    assert!(d.enter(|| responds("192.168.56.11:8080")).unwrap(), "another container");
    assert!(c.enter(|| responds("192.168.56.11:8080")).unwrap(), "the container itself");
    cluster.ok(0, "check");
    cluster.assert_fails(0, "run --net net -p 8080:81 true", &["8080:81/tcp", "[port_in_use]", "container c"]);
    cluster.assert_fails(0, "run --net closed -p 8081:80 true", &["[unsupported]", "closed"]);
    // A port cannot be both published and bound by a host process.
    let server = host.enter(|| TcpListener::bind("0.0.0.0:8022").unwrap()).unwrap();
    cluster.assert_fails(0, "run --net net -p 8022:22 true", &["[port_in_use]", "8022"]);
    drop(server);
    let taken = host.enter(|| TcpListener::bind("0.0.0.0:8080").map(drop)).unwrap();
    assert_eq!(taken.unwrap_err().kind(), std::io::ErrorKind::AddrInUse);
    // Published ports survive a daemon restart and a ruleset flush.
    cluster.daemons[0].restart().unwrap();
    host.run("nft", ["flush ruleset"]).unwrap();
    until!(outside("192.168.56.11:8080"));
    cluster.ok(0, "rm -f c");
    assert!(!outside("192.168.56.11:8080"));
    cluster.ok(0, "check");
}

#[test]
fn port_taken_during_daemon_outage_is_reported() {
    let host = Host::new("host").unwrap();
    let router = Host::new("router").unwrap();
    host.wire("eth0", &router, "eth0").unwrap();
    host.add_address("eth0", "192.168.56.11/24").unwrap();
    let mut daemon = TestDaemon::start(&host).unwrap();
    let ok = |daemon: &TestDaemon<'_>, line: &str| daemon.ok(line.split(' ')).unwrap();
    ok(&daemon, "network create -d overlay --subnet 10.9.0.0/24 net");
    ok(&daemon, "run -d --net net --name c -p 8080:80 sleep 3600");
    daemon.stop().unwrap();
    let other = host.enter(|| TcpListener::bind("0.0.0.0:8080").unwrap()).unwrap();
    daemon.launch().unwrap();
    let degraded = |daemon: &TestDaemon<'_>| ok(daemon, "status").contains("[published_port_in_use]");
    until!(degraded(&daemon));
    assert!(daemon.log().contains("WARN"), "{}", daemon.log());
    let found = daemon.cli(["check"]).unwrap();
    assert!(!found.success(), "{found}");
    assert!(["published_port_in_use", "8080:80/tcp"].iter().all(|part| found.stdout.contains(part)), "{found}");
    let sockets = advice::run(&daemon, &found.stdout, "ss -");
    let listener = sockets.lines().find(|line| line.contains(":8080 ")).unwrap();
    assert!(listener.contains(&format!("pid={},", std::process::id())), "{sockets}");
    // The daemon reserves the port again after it is released.
    drop(other);
    until!(!degraded(&daemon));
    ok(&daemon, "check");
}

/// The daemon starts early during boot, possibly before the host has an address.
#[test]
fn single_host_overlay_works_without_host_address() {
    let host = Host::new("host").unwrap();
    let router = Host::new("router").unwrap();
    let daemon = TestDaemon::start(&host).unwrap();
    let ok = |line: &str| daemon.ok(line.split(' ')).unwrap();
    ok("network create -d overlay --subnet 10.9.0.0/24 net");
    ok("run -d --net net --ip 10.9.0.10 --name c sleep 3600");
    ok("run -d --net net --name d sleep 3600");
    ok("exec d ping -c 1 -W 5 10.9.0.10");
    assert_eq!(daemon.ok(["check", "--format", "json"]).unwrap().trim(), "[]");
    // Egress works as soon as the host has an uplink.
    host.wire("eth0", &router, "eth0").unwrap();
    host.add_address("eth0", "192.168.56.11/24").unwrap();
    router.add_address("eth0", "192.168.56.1/24").unwrap();
    ok("exec d ping -c 1 -W 5 192.168.56.1");
    until!(daemon.cli(["check"]).unwrap().success());
}

#[test]
fn attach_reports_vxlan_port_conflict() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    let host = &underlay.hosts[0];
    host.run("ip", "link add ext7 type vxlan external dstport 4789".split(' ')).unwrap();
    host.set_up("ext7").unwrap();
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    let rejected = cluster.cli(0, "run -d --net net --name c sleep 3600");
    assert!(!rejected.success());
    assert!(["4789", "ext7", "-o vxlan_port="].iter().all(|word| rejected.stderr.contains(word)), "{rejected}");
    cluster.ok(0, "network create -d overlay --internal --subnet 10.10.0.0/24 -o vxlan_port=4790 other");
    cluster.ok(0, "run -d --net other --name c sleep 3600");
}

#[test]
fn attach_reports_vni_conflict() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 -o vxlanid_list=300 net");
    underlay.hosts[0].run("ip", "link add ext7 type vxlan id 300 dstport 4789".split(' ')).unwrap();
    cluster.assert_fails(0, "run --net net true", &["[vni_in_use]", "300", "ext7", "vxlanid_list"]);
}

#[test]
fn overlay_mtu_follows_default_route_when_vtep_is_on_loopback() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let store = etcd.url();
    let host = &underlay.hosts[0];
    host.add_address("lo", "10.255.0.11/32").unwrap();
    host.run("ip", ["route", "add", "default", "via", STORE, "mtu", "1400"]).unwrap();
    let daemon = TestDaemon::start_with(host, &["--store", &store, "--advertise", "10.255.0.11"]).unwrap();
    daemon.ok("network create -d overlay --internal --subnet 10.9.0.0/24 net".split(' ')).unwrap();
    assert_eq!(daemon.ok("run --rm --net net cat /sys/class/net/eth0/mtu".split(' ')).unwrap().trim(), "1350");
}

/// The container replies through its first egress interface, even from an address of the second overlay.
#[test]
fn host_reaches_container_on_each_of_its_overlays() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let cluster = with_container(&underlay, &etcd, "");
    cluster.ok(0, "network create -d overlay --subnet 10.10.0.0/24 second");
    cluster.ok(0, "network connect --ip 10.10.0.10 second c");
    for address in ["10.9.0.10", "10.10.0.10"] {
        underlay.hosts[0].run("ping", ["-c", "1", "-W", "20", address]).unwrap();
    }
}

#[test]
fn egress_pool_is_configurable() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let store = etcd.url();
    let host = &underlay.hosts[0];
    let arguments = ["--store", &store, "--advertise", "eth0", "--egress-pool", "100.64.0.0/14"];
    let daemon = testkit::TestDaemon::start_with(host, &arguments).unwrap();
    daemon.ok("network create -d overlay --subnet 10.9.0.0/24 net".split(' ')).unwrap();
    let route = || daemon.ok("run --rm --net net ip route show default".split(' ')).unwrap();
    assert!(route().starts_with("default via 100.64.0.1 "), "{}", route());
    // A conflicting host route moves egress to the next subnet in the pool.
    host.add_route("100.64.0.0/16", "192.168.56.1").unwrap();
    until!(route().starts_with("default via 100.65.0.1 "));
}
