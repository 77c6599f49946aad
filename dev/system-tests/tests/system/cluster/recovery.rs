//! Rebuilding the store after its quorum is lost.

use testkit::until;

use super::{attach, reach};
use crate::fixtures::advice;
use crate::fixtures::cluster::{Underlay, assert_no_packet_loss};
use crate::fixtures::managed::{self, roles};

#[test]
fn learner_takes_over_and_the_old_voter_follows() {
    let underlay = Underlay::new(2);
    let mut cluster = managed::form(&underlay);
    managed::add_net(&cluster);
    cluster.assert_fails(1, "cluster recover --yes", &["cluster_state", "needs no recovery"]);
    let ping = cluster.ping(1, "c1", "10.9.0.10", 3600);

    managed::kill_daemon_and_etcd(&mut cluster, 0);
    let summary = testkit::wait_for("the status suggests a recovery", || {
        let status = cluster.json(1, "cluster status");
        status["summary"].as_str().filter(|summary| summary.contains("recover` on h1")).map(str::to_owned)
    });
    let recover = advice::command(&summary, "recover");
    let declined = cluster.daemons[1].shell(&format!("echo no | {recover}")).unwrap();
    assert!(!declined.success(), "{declined}");
    assert!(declined.stderr.contains("(h0)"), "{declined}");
    let confirmed = cluster.daemons[1].shell(&format!("echo yes | {recover}")).unwrap();
    assert!(confirmed.success(), "{confirmed}\n{}", cluster.daemons[1].log());
    attach(&cluster, 1);
    cluster.assert_fails(1, "run --rm --net net --ip 10.9.0.10 true", &["address_in_use"]);

    cluster.daemons[0].launch().unwrap();
    until!(roles(&cluster, 0) == ["h0=learner", "h1=voter"]);
    attach(&cluster, 0);
    cluster.converge("net", 2);
    assert_no_packet_loss(ping);
}

#[test]
fn backup_restores_the_cluster_on_a_new_machine() {
    let underlay = Underlay::new(3);
    let mut cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, "cluster init");
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    cluster.ok(0, "run -d --net net --ip 10.9.0.10 --name c0 sleep 3600");
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup.json").display().to_string();
    cluster.ok(0, &format!("cluster backup {backup}"));
    // The backup knows neither this host nor its container.
    cluster.ok(1, &format!("cluster join {}", cluster.ok(0, "cluster token -q --client-only")));
    cluster.ok(1, "run -d --net net --ip 10.9.0.11 --name c1 sleep 3600");
    let snapshots = cluster.daemons[0].state_dir().join("cluster/snapshots");
    let snapshot = || {
        std::fs::read_dir(&snapshots).ok()?.flatten().map(|file| file.path()).find(|p| p.extension().unwrap() == "json")
    };
    until!(snapshot().is_some());

    managed::power_off(&mut cluster, 0);
    cluster.assert_fails(1, "cluster recover --yes", &["cluster_state", "is a client"]);
    cluster.assert_fails(2, "cluster recover --yes --backup /etc/passwd", &["not a cluster backup"]);
    let from_snapshot = format!("cluster recover --yes --backup {}", snapshot().unwrap().display());
    cluster.assert_fails(2, &from_snapshot, &["no CA keys"]);
    cluster.ok(2, &format!("cluster recover --yes --backup {backup}"));
    cluster.ok(1, &format!("cluster join {}", cluster.ok(2, "cluster token -q")));
    attach(&cluster, 1);
    until!(cluster.cli(2, "run -d --net net --ip 10.9.0.12 --name c2 sleep 3600").success());
    reach(&cluster, 2, "c2", "10.9.0.11");

    // The old voter knows nothing of the new machine, which must therefore contact it.
    cluster.daemons[0].launch().unwrap();
    until!(roles(&cluster, 0) == ["h0=learner", "h1=client", "h2=voter"]);
    until!(cluster.cli(0, "run -d --net net --ip 10.9.0.10 --name rebooted sleep 3600").success());
    reach(&cluster, 2, "c2", "10.9.0.10");
}
