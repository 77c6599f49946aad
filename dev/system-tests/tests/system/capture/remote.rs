//! Captures on other hosts, and the access control of the cluster port.

use std::net::TcpListener;
use std::path::Path;

use testkit::{ConsulOptions, ConsulServer, StoreServer, TestDaemon, until};

use super::{Capture, capture_threads};
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::host::ip;
use crate::fixtures::managed;

/// Asserts that h0 can capture the sandbox `c{host}` as it pings `c0`.
fn assert_captures(cluster: &Cluster<'_>, host: usize) {
    let mut capture = Capture::start(&cluster.daemons[0], &format!("c{host} -c 1 icmp"));
    cluster.ok(host, &format!("exec c{host} ping -c 1 10.9.0.10"));
    capture.wait(0);
    let line = capture.stdout();
    assert!(line.contains(&format!("c{host}/eth0 Out IP c{host} > c0: ICMP echo request")), "{line}");
}

/// Connects from the store's machine to a host's query protocol, sends an unknown query and returns the responses.
fn query(underlay: &Underlay, host: usize, certificate: Option<&Path>) -> String {
    let certificate = certificate.map(|path| format!("-cert {}", path.display())).unwrap_or_default();
    let connect = format!("-connect 192.168.56.{}:7947 -alpn trunkline-query/1 {certificate}", 11 + host);
    // The empty second message makes the host close the connection.
    let line = format!(r"printf '\0\0\0\010nope\n{{}}\001\0\0\0\0' | openssl s_client -quiet {connect}");
    underlay.store.output("sh", ["-c", &line]).unwrap().stdout
}

#[test]
fn external_store_authenticates_hosts_and_reports_partial_results() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let occupied = underlay.hosts[1].enter(|| TcpListener::bind("192.168.56.12:7947").unwrap()).unwrap();
    let flags = |host| format!("--advertise eth0 --remote-capture={}", host == 1);
    let mut cluster = Cluster::start_with(&underlay, &etcd, flags);
    drop(occupied);
    managed::add_net(&cluster);
    until!(cluster.cli(0, "capture c1 --duration 1s -w /dev/null").success());
    assert_captures(&cluster, 1);
    let log = cluster.daemons[1].log();
    assert!(log.lines().any(|line| ["capture started", "alice", "c1"].iter().all(|part| line.contains(part))));

    cluster.assert_fails(0, "capture c2", &["host h2", "[permission_denied]", "remote_capture = true"]);
    assert!(cluster.daemons[2].log().contains("rejected a capture"));
    let mut network = Capture::start(&cluster.daemons[0], "net -c 4 icmp");
    cluster.ok(0, "exec c0 ping -c 1 10.9.0.11");
    let report = network.wait(0);
    assert!(report.contains("host h2: remote capture is disabled"), "{report}");
    assert!(report.contains("incomplete"), "{report}");
    assert_eq!(["c0/eth0", "c1/eth0"].map(|label| network.stdout().matches(label).count()), [2, 2]);
    until!(capture_threads(&cluster.daemons[1]) == 0);

    let certificate = cluster.daemons[2].state_dir().join("host.pem");
    assert!(query(&underlay, 1, Some(&certificate)).contains("unsupported"));
    assert_eq!(query(&underlay, 1, None), "");
    cluster.daemons[2].stop().unwrap();
    cluster.assert_fails(0, "capture c2", &["[cluster_unreachable]", "192.168.56.13:7947"]);
    until!(cluster.cli(0, "host rm --force h2").success());
    until!(query(&underlay, 1, Some(&certificate)).contains("permission_denied"));

    // A restarted daemon takes the other hosts' credentials from its cached snapshot.
    drop(etcd);
    cluster.daemons[1].restart().unwrap();
    assert_captures(&cluster, 1);
}

#[test]
fn capture_works_with_consul_and_ends_when_the_host_is_lost() {
    let underlay = Underlay::new(2);
    let consul = ConsulServer::start_with(underlay.site(0), ConsulOptions::default()).unwrap();
    let start = |host| {
        let name = testkit::Host::name(host);
        let flags = ["--store", &consul.url(), "--advertise", "eth0", "--host-name", name, "--remote-capture"];
        TestDaemon::start_with(host, &flags).unwrap()
    };
    let cluster = Cluster::of(&underlay, underlay.hosts.iter().map(start).collect());
    managed::add_net(&cluster);
    assert_captures(&cluster, 1);
    let mut capture = Capture::start(&cluster.daemons[0], "10.9.0.11 -w FILE");
    underlay.hosts[1]
        .run("nft", ["table ip t { chain c { type filter hook input priority 0; tcp dport 7947 drop; }; }"])
        .unwrap();
    let report = capture.wait(1);
    assert!(report.contains("[cluster_unreachable]"), "{report}");
    assert!(report.contains("ports 7947, 7948 and 7949"), "{report}");
    until!(capture_threads(&cluster.daemons[1]) == 0);

    // The local packets are enough for the count long before the silent host times out.
    let _ping = cluster.ping(0, "c0", "10.9.0.11", 600);
    let report = cluster.cli(0, "capture net -c 1 icmp").stderr;
    assert!(report.contains("warning: failed to query host h1"), "{report}");
    assert!(report.contains("incomplete"), "{report}");
}

#[test]
fn managed_cluster_revokes_access_on_members_and_clients() {
    let underlay = Underlay::new(3);
    let cluster = managed::standalone(&underlay, &["--remote-capture"]);
    cluster.ok(0, "cluster init");
    for host in [1, 2] {
        cluster.ok(host, &format!("cluster join {}", cluster.ok(0, "cluster token -q --client-only")));
    }
    managed::add_net(&cluster);
    assert_captures(&cluster, 1);
    // The log identifies the caller by its certificate, because a host can give itself any name.
    let caller = format!("from={}", cluster.json(0, "cluster status")["hosts"][0]["id"]);
    assert!(cluster.daemons[1].log().lines().any(|line| line.contains("capture started") && line.contains(&caller)));
    let stolen = tempfile::NamedTempFile::new().unwrap();
    std::fs::copy(cluster.daemons[2].state_dir().join("cluster/host.pem"), &stolen).unwrap();
    assert!(query(&underlay, 1, Some(stolen.path())).contains("unsupported"));
    assert!(query(&underlay, 1, None).contains("permission_denied"));

    let mut by_removed = Capture::start(&cluster.daemons[2], "c1 -w FILE");
    cluster.ok(0, "cluster remove --force h2");
    by_removed.wait(1);
    assert!(query(&underlay, 0, Some(stolen.path())).contains("host_removed"));
    until!(query(&underlay, 1, Some(stolen.path())).contains("permission_denied"));

    // The host keeps its ID when it joins again, but its earlier certificate stays invalid.
    cluster.ok(2, "rm -f c2");
    cluster.ok(2, "cluster leave --force");
    cluster.ok(2, &format!("cluster join {}", cluster.ok(0, "cluster token -q --client-only")));
    until!(cluster.cli(2, "capture c1 --duration 1s -w /dev/null").success());
    assert!(query(&underlay, 1, Some(stolen.path())).contains("permission_denied"));

    // Queries follow a host whose address changes.
    ip(&underlay.hosts[1], "address delete 192.168.56.12/24 dev eth0");
    underlay.hosts[1].add_address("eth0", "192.168.56.22/24").unwrap();
    until!(cluster.cli(0, "capture c1 --duration 1s -w /dev/null").success());
}

#[test]
fn containers_cannot_reach_the_port_through_egress() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start_with(&underlay, &etcd, |_| "--advertise eth0 --remote-capture".into());
    cluster.ok(0, "network create -d overlay --subnet 10.9.0.0/24 net");
    cluster.ok(0, "run -d --net net --name c0 sleep 3600");
    let _control = underlay.hosts[1].enter(|| TcpListener::bind("192.168.56.12:8000").unwrap()).unwrap();
    let connects = |address: &str| {
        let script = format!("echo > /dev/tcp/{address}");
        cluster.daemons[0].cli(["exec", "c0", "timeout", "1", "bash", "-c", &script]).unwrap().success()
    };
    until!(connects("192.168.56.12/8000") && cluster.ok(1, "endpoint ls").contains("c0"));
    let mut capture = Capture::start(&cluster.daemons[1], "c0 -c 1 tcp dst port 7947");
    assert!(!connects("192.168.56.11/7947"));
    assert!(!connects("192.168.56.12/7947"));
    // The first attempt is not captured, because it looks like the connection that carries the capture.
    capture.wait(0);
    let line = capture.stdout();
    assert!(line.contains("c0/eth1 Out IP c0."), "{line}");
    assert!(line.contains("> 192.168.56.12.7947"), "{line}");
}
