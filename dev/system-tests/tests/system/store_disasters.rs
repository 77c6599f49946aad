//! Tests that running containers keep their addresses when a real store is restored, replaced, full or leaderless.

use testkit::{EtcdOptions, EtcdServer, Sandbox, StoreServer, until};

use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay, assert_no_packet_loss};
use crate::store_scenarios::recover_from;
use crate::store_scenarios::servers::Backend;

fn state(cluster: &Cluster<'_>, host: usize) -> String {
    cluster.json(host, "status")["store_state"]["state"].as_str().unwrap().to_owned()
}

/// Debian 12's etcd has no `--bump-revision`, so this test raises the revision with writes before the hosts connect.
#[test]
fn etcd_restore_with_higher_revision_is_detected() {
    let underlay = Underlay::new(2);
    let mut etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    let server = &mut etcd.members[0];
    let snapshot = server.snapshot().unwrap();
    recover_from(cluster, || {
        let block = "table ip f { chain c { type filter hook output priority 0; tcp dport 2379 drop; }; }";
        underlay.hosts[0].run("nft", [block]).unwrap();
        server.restore(&snapshot).unwrap();
        for _ in 0..14 {
            server.ctl(&["put", "filler", "x"]).unwrap();
        }
        let last = server.ctl(&["put", "filler", "x", "-w", "json"]).unwrap();
        let revision = serde_json::from_str::<serde_json::Value>(&last).unwrap()["header"]["revision"].to_string();
        server.ctl(&["compact", &revision]).unwrap();
        underlay.hosts[0].run("nft", ["delete table ip f"]).unwrap();
    });
}

#[test]
fn wiped_etcd_is_detected() {
    let underlay = Underlay::new(2);
    let mut etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    recover_from(cluster, || etcd.members[0].wipe().unwrap());
}

/// The hosts list both servers, and firewall rules decide which one each host reaches.
#[test]
fn host_on_old_etcd_stops_allocating_and_moves_to_new_one() {
    let underlay = Underlay::new(2);
    let [old, mut new] = [0, 1].map(|n| EtcdServer::start_with(underlay.site(n), EtcdOptions::default()).unwrap());
    let block = |host: usize, server: &EtcdServer<'_>| {
        let rule = format!("ip daddr {} meta l4proto tcp reject with tcp reset", server.address().ip());
        let table = format!("table ip f {{ chain c {{ type filter hook output priority 0; {rule}; }}; }}");
        underlay.hosts[host].run("nft", [format!("add table ip f; delete table ip f; {table}")]).unwrap();
    };
    for host in 0..2 {
        block(host, &new);
    }
    let cluster = Cluster::with_net_on(&underlay, &format!("{},{}", old.url(), new.address()));
    let ping = cluster.ping(0, "c0", "10.9.0.11", 600);
    new.restore(&old.snapshot().unwrap()).unwrap();
    block(0, &old);
    cluster.ok(0, &format!("store promote --store {}", new.url()));
    until!(state(&cluster, 1) == "stale");
    cluster.assert_fails(1, "run -d --net net sleep 3600", &["[store_stale]", "epoch 2"]);
    underlay.hosts[1].run("nft", ["delete table ip f"]).unwrap();
    cluster.converge("net", 2);
    cluster.ok(1, "run -d --net net --name after sleep 3600");
    cluster.converge("net", 3);
    assert_no_packet_loss(ping);
}

#[test]
fn full_etcd_is_reported_and_recovers_without_restart() {
    let underlay = Underlay::new(2);
    let options = EtcdOptions { arguments: vec!["--quota-backend-bytes=1048576".into()], ..EtcdOptions::default() };
    let etcd = EtcdServer::start_with(underlay.site(0), options).unwrap();
    let cluster = Cluster::with_net_on(&underlay, &etcd.url());
    cluster.ok(0, "run -d --net net --ip 10.9.0.50 --name gone sleep 3600");
    let ping = cluster.ping(0, "c0", "10.9.0.11", 600);
    until!(etcd.ctl(&["put", "junk", &"x".repeat(100_000)]).is_err());
    let error = cluster.assert_fails(0, "run -d --net net sleep 3600", &["[store_full]", "etcdctl compact"]);
    assert_eq!([state(&cluster, 0), state(&cluster, 1)], ["full", "full"]);
    cluster.ok(0, "rm -f gone");
    let etcdctl = |line: &str| etcd.ctl(&line.split(' ').collect::<Vec<_>>()).unwrap();
    let status = etcdctl(&advice::arguments(&error, "etcdctl endpoint"));
    let revision = status.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")).unwrap();
    for step in ["etcdctl compact", "etcdctl defrag", "etcdctl alarm"] {
        etcdctl(&advice::arguments(&error, step).replace("REVISION", revision));
    }
    cluster.converge("net", 2);
    cluster.ok(1, "run -d --net net --ip 10.9.0.50 --name heir sleep 3600");
    assert_no_packet_loss(ping);
}

#[test]
fn attach_survives_leader_election() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(3);
    let cluster = Cluster::with_net(&underlay, &etcd);
    // A paused leader accepts requests and never responds, so the outcome of a commit is unknown.
    let leader = etcd.members.iter().find(|member| member.is_leader()).unwrap();
    let sandbox = Sandbox::new().unwrap();
    leader.pause().unwrap();
    cluster.ok(0, &format!("network connect --ip 10.9.0.77 net {}", sandbox.path().display()));
    leader.resume().unwrap();
    cluster.converge("net", 2);
}
