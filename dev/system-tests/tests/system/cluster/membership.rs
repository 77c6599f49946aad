//! The roles of hosts as the cluster grows and shrinks.

use testkit::until;

use super::{attach, filter_input, reach, token_in};
use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::managed::{self, etcd_pid, roles};

#[test]
fn lost_voters_are_replaced_and_two_voters_become_one() {
    let underlay = Underlay::new(4);
    let mut cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, "cluster init");
    for host in 1..3 {
        drop(managed::join(&cluster, host));
    }
    let printed = cluster.ok(0, "cluster token");
    assert!(printed.contains("is for a client"), "{printed}");
    let printed = advice::run(&cluster.daemons[0], &printed, "--member");
    cluster.ok(3, &format!("cluster join {}", token_in(&printed)));
    assert_eq!(roles(&cluster, 3), ["h0=voter", "h1=voter", "h2=voter", "h3=client"]);
    assert_eq!(cluster.json(3, "cluster status")["failures_tolerated"], 1);
    let error = cluster.assert_fails(3, "cluster token", &["cluster_state", "h0 or h1 or h2"]);
    assert!(advice::run(&cluster.daemons[0], &error, "cluster token").contains("cluster join"));
    managed::add_net(&cluster);
    cluster.assert_fails(1, "cluster remove h0", &["host_active", "--force"]);

    managed::power_off(&mut cluster, 0);
    attach(&cluster, 3);
    assert_eq!(cluster.json(3, "cluster status")["failures_tolerated"], 0);
    let found = cluster.cli(3, "check --format json").stdout;
    assert!(
        ["store_member_down", "does not survive", "cluster remove --force h0"].iter().all(|p| found.contains(p)),
        "{found}"
    );
    cluster.assert_fails(1, "cluster remove --force h2", &["cluster_state", "h0 is down"]);
    // The command's other name must not leave a dead voter behind.
    let removed = cluster.cli(1, "host rm --force h0");
    assert!(removed.success(), "{removed}");
    assert!(removed.stderr.contains("CA keys"), "{removed}");
    until!(roles(&cluster, 1) == ["h1=voter", "h2=voter", "h3=voter"]);
    until!(cluster.cli(3, "run --rm --net net --ip 10.9.0.10 true").success());

    cluster.ok(1, "cluster leave");
    until!(roles(&cluster, 3) == ["h2=voter", "h3=learner"] && cluster.json(3, "cluster status")["converged"] == true);
    attach(&cluster, 3);
    reach(&cluster, 2, "c2", "10.9.0.13");

    // The removed voter finds out before it starts its etcd, and deletes its data and the CA keys.
    cluster.daemons[0].launch().unwrap();
    until!(cluster.ok(0, "cluster status").contains("was removed"));
    until!(!cluster.daemons[0].state_dir().join("store").exists());
    // It must not take back an address that it remembers, or blame the hosts that reject it.
    cluster.assert_fails(0, "run --rm --net net --ip 10.9.0.10 true", &["host_removed"]);
    let found = cluster.cli(0, "check --format json").stdout;
    assert!(found.contains("host_removed"), "{found}");
    assert!(!found.contains("unreachable"), "{found}");
    advice::run(&cluster.daemons[0], &found, "cluster leave");
    attach(&cluster, 0);
}

#[test]
fn leaving_during_an_outage_keeps_what_changed_and_leaks_nothing() {
    let underlay = Underlay::new(2);
    let mut cluster = managed::form(&underlay);
    let lan = "-o parent=eth0 -o host_access=true --subnet 192.168.56.0/24 --ip-range 192.168.56.128/25";
    cluster.ok(0, &format!("network create {lan} once"));
    cluster.ok(0, "network create -d overlay -o host_access=true --subnet 10.7.0.0/24 unused");
    cluster.ok(0, "network create -o parent=eth0 --subnet 10.8.0.0/24 kept");
    until!(cluster.cli(1, "run --rm --net kept true").success());
    cluster.ok(1, "run --rm --net once true");
    for name in ["gone", "restarted", "stopped"] {
        cluster.ok(1, &format!("run -d --net kept --name {name} sleep 3600"));
    }
    let address =
        |cluster: &Cluster<'_>, name: &str| cluster.ok(1, &format!("exec {name} ip -4 -br address show eth0"));
    let last_word = |line: String| line.split_whitespace().last().unwrap().to_owned();
    let before = ["restarted", "stopped"].map(|name| last_word(address(&cluster, name)));

    managed::power_off(&mut cluster, 0);
    until!(cluster.json(1, "status")["store_state"]["state"] == "unreachable");
    // The voter explains both the outage and its own silence.
    crate::background_checks::await_findings(&cluster.daemons[1], &["store_member_down"]);
    cluster.ok(1, "rm -f gone restarted stopped");
    cluster.ok(1, "run -d --net kept --name restarted sleep 3600");
    cluster.ok(1, "cluster leave --force");
    cluster.ok(1, "check");
    cluster.ok(1, "run -d --net kept --name stopped sleep 3600");
    assert_eq!(["restarted", "stopped"].map(|name| last_word(address(&cluster, name))), before);

    cluster.ok(1, "rm -f restarted stopped");
    cluster.ok(1, "network rm kept");
    assert_eq!(cluster.json(1, "network ls"), serde_json::json!([]));
    let remains = cluster.daemons[1].shell("ip link; nft list tables").unwrap().stdout;
    assert!(!remains.contains("trunkline"), "{remains}");
}

#[test]
fn unreachable_host_stays_a_client_until_its_ports_open() {
    let underlay = Underlay::new(2);
    let cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, "cluster init");
    // Like a host behind NAT, h1 accepts no TCP connections.
    filter_input(&cluster, 1, "tcp flags == syn drop");
    let printed = managed::join(&cluster, 1);
    assert!(printed.starts_with("Joined the cluster as a client"), "{printed}");
    assert!(printed.contains("7947"), "{printed}");
    cluster.ok(1, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    attach(&cluster, 1);

    underlay.hosts[1].run("nft", ["delete table inet test"]).unwrap();
    filter_input(&cluster, 1, "tcp dport 7949 reject with tcp reset");
    until!(cluster.ok(0, "cluster status").contains("192.168.56.12:7949"));
    assert!(etcd_pid(&cluster.daemons[1]).is_none());
    underlay.hosts[1].run("nft", ["delete table inet test"]).unwrap();
    until!(roles(&cluster, 0) == ["h0=voter", "h1=learner"]);
}
