//! How containers of overlays leave hosts as people have them: without IPv6, behind narrow uplinks, with published
//! ports, beside others who change what they do not know.

use crate::fixtures::cluster::{Cluster, Underlay};
use lab::{Host, Sandbox, TestDaemon, until};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

const STORE: &str = "192.168.56.5";

/// A host with a container `c` on an overlay that is not internal.
fn with_container<'h>(underlay: &'h Underlay, etcd: &lab::EtcdCluster<'_>, options: &str) -> Cluster<'h> {
    let cluster = Cluster::start(underlay, etcd);
    cluster.ok(0, &format!("network create -d overlay --subnet 10.9.0.0/24 {options} net"));
    cluster.ok(0, "run -d --net net --ip 10.9.0.10 --name c sleep 3600");
    cluster
}

#[test]
fn a_host_without_ipv6() {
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
fn a_narrow_uplink() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    underlay.hosts[0].run("ip", ["route", "add", "default", "via", STORE]).unwrap();
    underlay.hosts[0].run("ip", ["link", "set", "eth0", "mtu", "1400"]).unwrap();
    let cluster = with_container(&underlay, &etcd, "");
    assert_eq!(cluster.ok(0, "exec c cat /sys/class/net/eth1/mtu"), "1400");
    // An uplink that shrinks later is known to those who connect.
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

/// What CNI's `portmap` and others do: the port is forwarded to the container's first address, the overlay's.
#[test]
fn a_published_port() {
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
    let mut said = String::new();
    client.read_to_string(&mut said).unwrap();
    assert_eq!(said, "hello");
    // Without a published port nobody gets in.
    underlay.store.run("ip", ["route", "add", "10.9.0.0/24", "via", "192.168.56.11"]).unwrap();
    assert!(!underlay.store.output("ping", ["-c", "1", "-W", "1", "10.9.0.10"]).unwrap().success());
    cluster.ok(0, "check");
    cluster.ok(0, "rm -f c");
    assert!(!underlay.hosts[0].run("ip", ["route"]).unwrap().stdout.contains("10.9.0.10"));
}

/// The namespace of a process that `run` started.
fn namespace(cluster: &Cluster<'_>, name: &str) -> Sandbox {
    let all = cluster.json(0, "ps");
    let found = all.as_array().unwrap().iter().find(|process| process["name"] == name).unwrap();
    Sandbox::open(format!("/proc/{}/ns/net", found["pid"]).as_ref()).unwrap()
}

/// Whether somebody says hello at an address.
fn greets(at: &str) -> bool {
    let connected = TcpStream::connect_timeout(&at.parse().unwrap(), Duration::from_secs(2));
    let mut said = String::new();
    let heard = connected.and_then(|mut stream| {
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        stream.read_to_string(&mut said)
    });
    heard.is_ok() && said == "hello"
}

/// What `run -p` and Podman's `-p` do, seen from outside, from the host itself and from other containers.
#[test]
fn ports_that_trunkline_publishes() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --subnet 10.9.0.0/24 net");
    cluster.ok(0, "network create -d overlay --internal --subnet 10.8.0.0/24 closed");
    cluster.ok(0, "run -d --net net --name c -p 8080:80 -p 192.168.56.11:9000:80 sleep 3600");
    cluster.ok(0, "run -d --net net --name d sleep 3600");
    let (c, d) = (namespace(&cluster, "c"), namespace(&cluster, "d"));
    let listener = c.enter(|| TcpListener::bind("0.0.0.0:80").unwrap()).unwrap();
    std::thread::spawn(move || listener.incoming().flatten().for_each(|mut client| drop(client.write_all(b"hello"))));
    let host = &underlay.hosts[0];
    let outside = |at: &str| underlay.store.enter(|| greets(at)).unwrap();
    assert!(outside("192.168.56.11:8080") && outside("192.168.56.11:9000"));
    for (at, published) in [("192.168.56.11:8080", true), ("127.0.0.1:8080", true), ("127.0.0.1:9000", false)] {
        assert_eq!(host.enter(|| greets(at)).unwrap(), published, "{at} from the host itself");
    }
    // Clients try `localhost` over IPv6 first: they must be refused there, to go on.
    assert!(host.enter(|| TcpStream::connect("[::1]:8080")).unwrap().is_err());
    // Where bridges ask iptables, a packet from one port of a bridge to another is never the host's to forward
    // (net/bridge/br_netfilter_hooks.c, `bridged_dnat`). Kernels without that module have no such setting.
    let _ = host.sysctl("net/bridge/bridge-nf-call-iptables", "0");
    assert!(d.enter(|| greets("192.168.56.11:8080")).unwrap(), "another container");
    assert!(c.enter(|| greets("192.168.56.11:8080")).unwrap(), "the container itself");
    cluster.ok(0, "check");
    cluster.refused(0, "run --net net -p 8080:81 true", &["8080:81/tcp", "[port_in_use]", "endpoint c"]);
    cluster.refused(0, "run --net closed -p 8081:80 true", &["[unsupported]", "closed"]);
    // Neither side takes the other's ports.
    let server = host.enter(|| TcpListener::bind("0.0.0.0:8022").unwrap()).unwrap();
    cluster.refused(0, "run --net net -p 8022:22 true", &["[port_in_use]", "8022"]);
    drop(server);
    let taken = host.enter(|| TcpListener::bind("0.0.0.0:8080").map(drop)).unwrap();
    assert_eq!(taken.unwrap_err().kind(), std::io::ErrorKind::AddrInUse);
    // A restart, and what others do to the rules, change nothing.
    cluster.daemons[0].restart().unwrap();
    host.run("nft", ["flush ruleset"]).unwrap();
    until!(outside("192.168.56.11:8080"));
    cluster.ok(0, "rm -f c");
    assert!(!outside("192.168.56.11:8080"));
    cluster.ok(0, "check");
}

#[test]
fn a_port_that_was_taken_while_the_daemon_was_away() {
    let (host, router) = (Host::new("host").unwrap(), Host::new("router").unwrap());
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
    assert!(
        !found.success() && ["published_port_in_use", "8080:80/tcp"].iter().all(|part| found.stdout.contains(part)),
        "{found}"
    );
    // It is kept again as soon as that program ends, long before the next audit.
    drop(other);
    let start = Instant::now();
    until!(!degraded(&daemon));
    assert!(start.elapsed() < Duration::from_secs(40), "{:?}", start.elapsed());
    ok(&daemon, "check");
}

/// The daemon starts early at boot: an overlay of this host alone needs no address that others could reach.
#[test]
fn a_host_that_has_no_address_yet() {
    let (host, router) = (Host::new("host").unwrap(), Host::new("router").unwrap());
    let daemon = TestDaemon::start(&host).unwrap();
    let ok = |line: &str| daemon.ok(line.split(' ')).unwrap();
    ok("network create -d overlay --subnet 10.9.0.0/24 net");
    ok("run -d --net net --ip 10.9.0.10 --name c sleep 3600");
    ok("run -d --net net --name d sleep 3600");
    ok("exec d ping -c 1 -W 5 10.9.0.10");
    assert_eq!(daemon.ok(["check", "--format", "json"]).unwrap().trim(), "[]");
    // The way out is there as soon as the host has one.
    host.wire("eth0", &router, "eth0").unwrap();
    host.add_address("eth0", "192.168.56.11/24").unwrap();
    router.add_address("eth0", "192.168.56.1/24").unwrap();
    ok("exec d ping -c 1 -W 5 192.168.56.1");
    until!(daemon.cli(["check"]).unwrap().success());
}

#[test]
fn the_overlays_port_is_another_products() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    let host = &underlay.hosts[0];
    host.run("ip", "link add ext7 type vxlan external dstport 4789".split(' ')).unwrap();
    host.set_up("ext7").unwrap();
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    let refused = cluster.cli(0, "run -d --net net --name c sleep 3600");
    assert!(!refused.success());
    assert!(["4789", "ext7", "-o vxlan_port="].iter().all(|word| refused.stderr.contains(word)), "{refused}");
    cluster.ok(0, "network create -d overlay --internal --subnet 10.10.0.0/24 -o vxlan_port=4790 other");
    cluster.ok(0, "run -d --net other --name c sleep 3600");
}

#[test]
fn the_range_can_be_chosen() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let (store, host) = (etcd.url(), &underlay.hosts[0]);
    let arguments = ["--store", &store, "--advertise", "eth0", "--egress-pool", "100.64.0.0/14"];
    let daemon = lab::TestDaemon::start_with(host, &arguments).unwrap();
    daemon.ok("network create -d overlay --subnet 10.9.0.0/24 net".split(' ')).unwrap();
    let route = || daemon.ok("run --rm --net net ip route show default".split(' ')).unwrap();
    assert!(route().starts_with("default via 100.64.0.1 "), "{}", route());
    // Somebody else has it by now.
    host.add_route("100.64.0.0/16", "192.168.56.1").unwrap();
    until!(route().starts_with("default via 100.65.0.1 "));
}
