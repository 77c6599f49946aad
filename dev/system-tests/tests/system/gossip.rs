//! Tests of unencrypted gossip: forged and replayed messages, and isolation between clusters on one network.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Stdio};

use tempfile::TempDir;
use testkit::{Host, Port, StoreServer, TestDaemon, until};

use crate::fixtures::cluster::{Cluster, Underlay, assert_no_packet_loss, gossips_with};
use crate::fixtures::forge;

/// An untrusted `serf agent` on the underlay that has joined the gossip cluster.
struct Attacker {
    agent: Child,
    host: Host,
    directory: TempDir,
}

impl Attacker {
    fn join(underlay: &Underlay) -> Self {
        let host = Host::new("attacker").unwrap();
        host.plug(&underlay.switch, "eth0", &Port::Plain).unwrap();
        host.add_address("eth0", "192.168.56.66/24").unwrap();
        let directory = tempfile::tempdir().unwrap();
        let handler = directory.path().join("handler.sh");
        // Record each event's name and payload verbatim in separate files.
        let script = "#!/bin/sh\n[ \"$SERF_EVENT\" = user ] || exit 0\nfile=$(mktemp \"$EVENTS/XXXXXX\")\n\
                      printf %s \"$SERF_USER_EVENT\" >\"$file.name\"\ncat >\"$file.payload\"\n";
        fs::write(&handler, script).unwrap();
        fs::set_permissions(&handler, fs::Permissions::from_mode(0o755)).unwrap();
        let received = directory.path().join("events");
        fs::create_dir(&received).unwrap();
        let handler = format!("-event-handler=user={}", handler.display());
        let args = ["agent", "-node=evil", "-bind=192.168.56.66", "-join=192.168.56.11", &handler];
        let mut command = host.command("serf", args);
        command.env("EVENTS", &received).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let agent = host.spawn(command).unwrap();
        let attacker = Self { agent, host, directory };
        until!(attacker.host.output("serf", ["members"]).unwrap().stdout.matches("alive").count() == 3);
        attacker
    }

    fn event(&self, name: &str, payload: &str) {
        self.host.run("serf", ["event", "-coalesce=false", name, payload]).unwrap();
    }

    /// Returns the name and payload of each recorded event.
    fn recorded(&self) -> Vec<(String, String)> {
        let files = fs::read_dir(self.directory.path().join("events")).unwrap();
        let names = files.map(|file| file.unwrap().path()).filter(|path| path.extension().is_some_and(|e| e == "name"));
        let read = |path: std::path::PathBuf| {
            let payload = fs::read_to_string(path.with_extension("payload")).unwrap_or_default();
            (fs::read_to_string(&path).unwrap(), payload.trim_end().to_owned())
        };
        names.map(read).filter(|(_, payload)| !payload.is_empty()).collect()
    }
}

impl Drop for Attacker {
    fn drop(&mut self) {
        let _ = self.agent.kill();
        let _ = self.agent.wait();
    }
}

#[test]
fn forged_events_are_ignored_during_store_outage() {
    let underlay = Underlay::new(2);
    let mut etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    let attacker = Attacker::join(&underlay);
    // Record the events for an address that moves to another endpoint. Wait after each step, because the agent
    // coalesces events with the same name that arrive within one second.
    let received = |word: &str, times: usize| {
        until!(attacker.recorded().iter().filter(|(_, payload)| payload.starts_with(word)).count() >= times);
    };
    cluster.ok(0, "run -d --net net --ip 10.9.0.20 --name old sleep 3600");
    received("join 10.9.0.20 ", 1);
    cluster.ok(0, "rm -f old");
    received("leave 10.9.0.20 ", 1);
    until!(cluster.cli(1, "run -d --net net --ip 10.9.0.20 --name new sleep 3600").success());
    received("join 10.9.0.20 ", 2);
    cluster.converge("net", 3);
    let recorded = attacker.recorded();
    let payload = |word: &str| {
        let found = recorded.iter().find(|(_, payload)| payload.starts_with(word)).unwrap();
        found.1.lines().next().unwrap().to_owned()
    };
    // The payload uses libnetwork's format.
    assert_eq!(payload("join 10.9.0.20"), "join 10.9.0.20 255.255.255.0 02:42:0a:09:00:14");

    let network = cluster.ok(0, "network inspect -f {{.id}} net");
    let victim = cluster.ok(1, "endpoint ls --filter name=c1 --format {{.id}}");
    let before = cluster.json(0, "peers net");
    let ping = cluster.ping(0, "c0", "10.9.0.11", 120);
    etcd.members[0].stop().unwrap();
    until!(cluster.ok(0, "status").contains("unreachable since "));
    let invented = "ab".repeat(32);
    for (vtep, endpoint) in [
        ("192.168.56.66", &invented),
        ("192.168.56.11", &invented),
        ("192.168.56.12", &invented),
        ("192.168.56.12", &victim),
    ] {
        for word in ["join", "leave"] {
            let args = format!("{word} 10.9.0.11 255.255.255.0 02:42:0a:09:00:0b");
            attacker.event(&format!("jl {vtep} {network} {endpoint}"), &args);
            attacker.event(&format!("jl {vtep} {network} {endpoint}"), &format!("{args}\n9999999 9999999999999"));
        }
    }
    for (name, payload) in recorded.iter().chain(recorded.iter().rev()) {
        attacker.event(name, payload);
    }
    assert_eq!(cluster.json(0, "peers net"), before);
    // A genuine event is accepted. Its arrival also shows that the earlier forged events were delivered.
    cluster.ok(1, "rm -f new");
    let fdb = || cluster.inside(0, "net", "bridge fdb show dev vxlan0").stdout;
    until!(!fdb().contains("02:42:0a:09:00:14"));
    assert!(fdb().contains("02:42:0a:09:00:0b dst 192.168.56.12"), "{}", fdb());
    assert_no_packet_loss(ping);
    etcd.members[0].launch().unwrap();
}

#[test]
fn forged_datagrams_do_not_disrupt_gossip() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::start(&underlay, &etcd);
    let is_joined = |cluster: &Cluster<'_>| {
        gossips_with(&cluster.daemons[0], "192.168.56.12") && gossips_with(&cluster.daemons[1], "192.168.56.11")
    };
    until!(is_joined(&cluster));
    let attacker = Attacker::join(&underlay);
    let socket = attacker.host.enter(|| UdpSocket::bind("192.168.56.66:0")).unwrap().unwrap();
    for time in [u64::MAX, i64::MAX as u64 - 1, i64::MAX as u64 - 2, 1 << 40, 1 << 32] {
        for (host, name) in [("192.168.56.11:7946", "h1"), ("192.168.56.12:7946", "h0")] {
            for message in [
                forge::user_event("forged", time),
                forge::intent(0, name, time),
                forge::intent(1, name, time),
                forge::suspect_or_dead(forge::DEAD, name, name, time as u32),
                forge::alive(name, [192, 168, 56, 66], b"", time as u32),
            ] {
                socket.send_to(&message, host).unwrap();
            }
        }
    }
    until!(is_joined(&cluster));
    for daemon in &mut cluster.daemons {
        daemon.restart().unwrap();
    }
    until!(is_joined(&cluster));
}

/// Two clusters share a network and a store, and each has a host named h0. One host then switches clusters.
#[test]
fn store_prefix_isolates_gossip_clusters() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let directory = tempfile::tempdir().unwrap();
    let settings = |file: &str, name: &str, prefix: &str| {
        let path = directory.path().join(file).display().to_string();
        let store = etcd.url();
        fs::write(&path, format!("host_name = '{name}'\nstore = '{store}'\nstore_prefix = '{prefix}'\n")).unwrap();
        path
    };
    let files = [settings("0", "h0", "a"), settings("1", "h1", "a"), settings("2", "h0", "b")];
    let start = |n: usize| TestDaemon::start_with(&underlay.hosts[n], &["--config", &files[n]]).unwrap();
    let mut daemons = [start(0), start(1), start(2)];
    let is_healthy = |daemon: &TestDaemon<'_>| daemon.cli(["check", "--peers"]).unwrap().success();
    until!(gossips_with(&daemons[0], "192.168.56.12") && is_healthy(&daemons[0]));
    settings("1", "h1", "b");
    daemons[1].restart().unwrap();
    until!(gossips_with(&daemons[1], "192.168.56.13") && gossips_with(&daemons[2], "192.168.56.12"));
    until!(is_healthy(&daemons[1]) && is_healthy(&daemons[2]));
    until!(!gossips_with(&daemons[0], "192.168.56.12"));
    assert!(!gossips_with(&daemons[1], "192.168.56.11"));
    assert!(!gossips_with(&daemons[2], "192.168.56.11"));
}

/// h2 and h3 cannot reach the store, but keep gossiping with the old key. Only h3 is removed.
#[test]
fn host_removal_rotates_key_without_losing_other_hosts() {
    let underlay = Underlay::new(4);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    let sees =
        |observer: usize, host: usize| gossips_with(&cluster.daemons[observer], &format!("192.168.56.{}", 11 + host));
    until!((0..4).all(|observer| (0..4).all(|host| sees(observer, host))));
    let nft = |host: usize, script: &str| drop(underlay.hosts[host].run("nft", [script]).unwrap());
    for host in [2, 3] {
        nft(host, "table ip cut { chain out { type filter hook output priority 0; tcp dport { 2379, 7947 } drop; }; }");
    }
    until!(cluster.host_status(0, 3) == "unknown" && cluster.ok(2, "status").contains("unreachable since "));
    cluster.ok(0, "host rm --force h3");
    until!(!sees(0, 3) && !sees(1, 3));
    assert!(!cluster.cli(3, "check --peers").success());

    // h2 can learn of this endpoint only from an event that it can verify with the old key.
    cluster.ok(0, "run -d --net net --ip 10.9.0.20 --name late sleep 3600");
    until!(cluster.inside(2, "net", "bridge fdb show dev vxlan0").stdout.contains("02:42:0a:09:00:14"));
    nft(2, "delete table ip cut");
    until!((0..3).all(|host| !sees(host, 3) && cluster.cli(host, "check --peers").success()));
    for daemon in &cluster.daemons[..3] {
        let log = daemon.log();
        assert!(log.lines().filter(|line| line.contains("member left")).all(|line| line.contains("h3")), "{log}");
    }
}
