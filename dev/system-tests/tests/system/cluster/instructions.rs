//! Repairs a cluster with nothing but the commands that Trunkline prints.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;
use tempfile::TempDir;
use testkit::{TestDaemon, until};

use super::{attach, reach};
use crate::fixtures::advice::{self, Suggestion};
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::host;
use crate::fixtures::managed::{self, roles};

const THREE_VOTERS: [&str; 3] = ["h0=voter", "h1=voter", "h2=voter"];

/// Returns the `N` commands that `text` quotes.
fn commands<const N: usize>(text: &str) -> [String; N] {
    let found: Vec<String> = Suggestion::in_text(text).into_iter().map(|it| it.command).collect();
    found.try_into().unwrap_or_else(|_| panic!("expected {N} commands in: {text}"))
}

/// Runs a printed command, confirms any question, and returns the output.
fn run(cluster: &Cluster<'_>, host: usize, command: &str) -> String {
    let output = cluster.daemons[host].shell(&format!("echo yes | {command}")).unwrap();
    assert!(output.success(), "{output}\n{}", cluster.daemons[host].log());
    output.stdout
}

/// Runs a `token` command on `member`, and the command that it prints on `host`.
fn invite(cluster: &Cluster<'_>, member: usize, token: &str, host: usize) {
    let printed = run(cluster, member, token);
    run(cluster, host, printed.lines().find(|line| line.contains("cluster join")).unwrap());
}

/// Waits until `check` on `host` has a finding with `code` whose hint contains `part`, and returns that hint.
fn await_hint(cluster: &Cluster<'_>, host: usize, code: &str, part: &str) -> String {
    let mut hint = None;
    until!({
        let found = advice::findings(&cluster.daemons[host]);
        let mut hints = found.iter().filter(|it| it["code"] == code).filter_map(|it| it["hint"].as_str());
        hint = hints.find(|hint| hint.contains(part)).map(str::to_owned);
        hint.is_some()
    });
    hint.unwrap()
}

#[test]
fn client_becomes_a_voter_and_a_reinstalled_voter_is_replaced() {
    let underlay = Underlay::new(3);
    let mut cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, "cluster init");
    let own_token = format!("cluster join {}", cluster.ok(0, "cluster token -q"));
    cluster.assert_fails(0, &own_token, &["run this command on the host that you want to add"]);
    managed::join(&cluster, 1);
    assert!(!cluster.cli(0, "check").stdout.contains("store_not_redundant"));
    invite(&cluster, 0, "trunkline cluster token --client-only", 2);
    for host in 0..3 {
        until!(cluster.cli(host, "check").stdout.contains("store_not_redundant"));
    }

    let notes = cluster.cli(2, "check --format json").stderr;
    let [status, leave, token] = commands(notes.split("Not tested").next().unwrap());
    assert!(run(&cluster, 0, &status).contains("h2 is only a client: joined with a client token"));
    run(&cluster, 2, &leave);
    invite(&cluster, 0, &token, 2);
    until!(roles(&cluster, 0) == THREE_VOTERS);
    managed::add_net(&cluster);

    managed::power_off(&mut cluster, 2);
    cluster.daemons[2] = TestDaemon::start_with(&underlay.hosts[2], &["--host-name", "h2"]).unwrap();
    attach(&cluster, 0);
    assert!(cluster.ok(0, "cluster token").contains("for a member, which gets the CA keys"));
    let join = format!("cluster join {}", cluster.ok(0, "cluster token -q"));
    let [remove] = commands(&cluster.cli(2, &join).stderr);
    assert_eq!(commands(&await_hint(&cluster, 0, "store_member_down", "remove")), [remove.as_str()]);
    run(&cluster, 0, &remove);
    cluster.ok(2, &join);
    until!(roles(&cluster, 0) == THREE_VOTERS);
    assert!(!cluster.cli(0, "check").stdout.contains("store_not_redundant"));

    managed::power_off(&mut cluster, 0);
    attach(&cluster, 2);
}

#[test]
fn only_voter_is_recovered_and_removed() {
    let underlay = Underlay::new(2);
    let mut cluster = managed::form(&underlay);
    managed::add_net(&cluster);
    managed::power_off(&mut cluster, 0);

    let [recover] = commands(&await_hint(&cluster, 1, "store_member_down", "on h1"));
    let [remove] = commands(&run(&cluster, 1, &recover));
    run(&cluster, 1, &remove);
    until!(cluster.cli(1, "run --rm --net net --ip 10.9.0.10 true").success());
    cluster.converge("net", 1);
}

fn renumber(underlay: &Underlay, host: usize, address: &str) {
    underlay.hosts[host].run("ip", ["address", "flush", "dev", "eth0"]).unwrap();
    underlay.hosts[host].add_address("eth0", address).unwrap();
}

/// k3s-io/k3s#4296.
#[test]
fn cluster_moves_to_a_new_subnet_and_then_one_voter_moves() {
    let underlay = Underlay::new(4);
    let cluster = managed::form(&underlay);
    managed::add_net(&cluster);
    for host in 0..4 {
        renumber(&underlay, host, &format!("192.168.57.{}/24", 11 + host));
    }

    let mut hint = String::new();
    for host in 0..4 {
        hint = await_hint(&cluster, host, "host_address_changed", "recover` once on h0 (or, if h0");
        assert_eq!(hint.contains("h0 is gone"), host != 0, "{hint}");
        let status = cluster.cli(host, "cluster status");
        let status = host::unwrapped(&format!("{}{}", status.stdout, status.stderr));
        assert_eq!(status.matches("cluster recover").count(), 1, "{status}");
        let summary = cluster.json(host, "cluster status")["summary"].to_string();
        let lost = summary.split_once("Bring back").map_or("", |(_, hosts)| hosts);
        assert!(!lost.contains(&format!("h{host}")), "{summary}");
        let found = advice::findings(&cluster.daemons[host]);
        assert_eq!(found.len(), 1, "{found:?}");
    }
    let [recover, token] = commands(&hint);
    run(&cluster, 0, &recover);
    for host in 1..4 {
        invite(&cluster, 0, &token, host);
    }
    until!(roles(&cluster, 0)[..3] == THREE_VOTERS);
    cluster.converge("net", 4);
    reach(&cluster, 3, "c3", "10.9.0.11");

    renumber(&underlay, 2, "192.168.57.33/24");
    let [leave, token] = commands(&await_hint(&cluster, 1, "host_address_changed", "leave` on h2"));
    run(&cluster, 2, &leave);
    invite(&cluster, 0, &token, 2);
    until!(roles(&cluster, 0)[..3] == THREE_VOTERS);
    reach(&cluster, 3, "c3", "10.9.0.12");
}

/// Waits until a member has recorded the minor version of its etcd, and returns it.
fn recorded_version(daemon: &TestDaemon<'_>) -> u64 {
    let mut state = Value::Null;
    until!({
        state = serde_json::from_slice(&fs::read(daemon.state_dir().join("cluster/state.json")).unwrap()).unwrap();
        state["data_version"].is_u64()
    });
    state["data_version"].as_u64().unwrap()
}

/// Wraps a host's etcd, so that it claims a version `steps` later and rejects the current data as in
/// etcd-io/etcd#19557. A distribution has only one real version.
fn upgrade_etcd(cluster: &Cluster<'_>, host: usize, steps: u64) -> TempDir {
    let daemon = &cluster.daemons[host];
    let minor = recorded_version(daemon) + steps;
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o755)).unwrap();

    let path = directory.path().display();
    let script = format!(
        r#"#!/bin/sh
[ "$1" != --version ] || exec echo etcd Version: 3.{minor}.0
[ -e data/rejected ] || exec {path}/real
echo recognized and used environment variable
echo '{{"level":"fatal","msg":"discovery failed","error":"membership: too many learner members in cluster"}}'
exit 1"#
    );
    fs::write(directory.path().join("etcd"), script).unwrap();
    fs::write(daemon.state_dir().join("store/data/rejected"), "").unwrap();

    // Each host has its own mount namespace.
    let line = format!("cd {path}; cp $(which etcd) real; chmod 755 etcd real; mount --bind etcd $(which etcd)");
    daemon.host().run("sh", ["-ec", &line]).unwrap();
    managed::kill_etcd(cluster, host);
    directory
}

#[test]
fn data_that_a_new_etcd_rejects_is_rebuilt_or_recovered() {
    let underlay = Underlay::new(3);
    let cluster = managed::form(&underlay);
    managed::add_net(&cluster);
    let store = cluster.daemons[2].state_dir().join("store");

    // A member that skips a version could not join again, so it keeps its data.
    let next = recorded_version(&cluster.daemons[2]) + 1;
    let _skipping = upgrade_etcd(&cluster, 2, 2);
    await_hint(&cluster, 0, "store_member_damaged", &format!("install etcd 3.{next} on h2"));
    assert!(store.join("data/rejected").exists());
    let settings = fs::read_to_string(store.join("etcd.env")).unwrap();
    assert!(settings.contains("ETCD_PEER_SKIP_CLIENT_SAN"), "{settings}");
    assert!(!settings.contains("EXPERIMENTAL"), "{settings}");
    assert_eq!(settings.contains("ETCD_MAX_LEARNERS=upgrade-to-3.5-first"), next == 5, "{settings}");

    // Back on its old version, it continues with the same data.
    cluster.daemons[2].host().run("sh", ["-ec", "umount --lazy $(which etcd)"]).unwrap();
    until!(cluster.json(0, "cluster status")["failures_tolerated"] == 1);
    until!(advice::findings(&cluster.daemons[2]).iter().all(|it| it["code"] != "store_member_damaged"));
    assert!(!cluster.daemons[2].log().contains("requested a new copy"));

    let _rolling = upgrade_etcd(&cluster, 2, 1);
    until!(!store.join("data/rejected").exists());
    until!(cluster.json(0, "cluster status")["failures_tolerated"] == 1);

    let _at_once = [0, 1].map(|host| upgrade_etcd(&cluster, host, 1));
    let [recover] = commands(&await_hint(&cluster, 1, "store_member_damaged", "recover` on h0 (or, if h0 is gone"));
    run(&cluster, 0, &recover);
    until!(cluster.json(0, "cluster status")["failures_tolerated"] == 1);
    cluster.converge("net", 3);
}
