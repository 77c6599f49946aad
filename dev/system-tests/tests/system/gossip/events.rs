//! Tests of the signatures on events, against a stranger that has joined unencrypted gossip.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use tempfile::TempDir;
use testkit::{Host, Port, Process, StoreServer, until};

use crate::fixtures::cluster::{Cluster, Underlay, assert_no_packet_loss, gossips_with};

/// An untrusted `serf agent` on the underlay that has joined the gossip cluster.
struct Attacker {
    _agent: Process,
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
        command.env("EVENTS", &received);
        let agent = Process::spawn(&host, command).unwrap();
        let attacker = Self { _agent: agent, host, directory };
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

#[test]
fn forged_events_are_ignored_during_store_outage() {
    let underlay = Underlay::new(2);
    let mut etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    until!(gossips_with(&cluster.daemons[0], "192.168.56.12"));
    let attacker = Attacker::join(&underlay);
    // Record the events for an address that moves to another endpoint.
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
    block_queries(&underlay);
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

/// Removing a host replaces the key that signs events. The remaining hosts must agree on the new one.
#[test]
fn events_still_count_after_a_host_is_removed() {
    let underlay = Underlay::new(3);
    let mut etcd = underlay.etcd(1);
    let mut cluster = Cluster::with_net(&underlay, &etcd);
    until!(gossips_with(&cluster.daemons[0], "192.168.56.12") && gossips_with(&cluster.daemons[0], "192.168.56.13"));
    cluster.ok(2, "rm -f c2");
    cluster.daemons[2].stop().unwrap();
    until!(cluster.host_status(0, 2) != "alive");
    cluster.ok(0, "host rm --force h2");
    until!(!cluster.ok(1, "host ls").contains("h2"));

    block_queries(&underlay);
    etcd.members[0].stop().unwrap();
    until!(cluster.ok(0, "status").contains("unreachable since "));
    let fdb = || cluster.inside(0, "net", "bridge fdb show dev vxlan0").stdout;
    assert!(fdb().contains("02:42:0a:09:00:0b"), "{}", fdb());
    cluster.ok(1, "rm -f c1");
    until!(!fdb().contains("02:42:0a:09:00:0b"));
}

/// Keeps the first host from asking the others for their endpoints, so that only events can inform it of changes.
fn block_queries(underlay: &Underlay) {
    let table = "table ip cut { chain out { type filter hook output priority 0; tcp dport 7947 reject; }; }";
    underlay.hosts[0].run("nft", [table]).unwrap();
}
