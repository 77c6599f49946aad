//! Tests an older version and the current version on one store.
//!
//! `cargo xtask upgrade` builds the older binary and passes its path in `TRUNKLINE_OLDER_BIN`.

mod access;
mod definitions;
mod status;

use std::path::PathBuf;

use crate::fixtures::cluster::{Cluster, Underlay, assert_no_packet_loss};

/// Returns the paths of the older and the current binary.
fn versions() -> [PathBuf; 2] {
    ["TRUNKLINE_OLDER_BIN", "TRUNKLINE_BIN"].map(|name| PathBuf::from(std::env::var_os(name).unwrap()))
}

/// Asserts that existing endpoints are connected and that both hosts can add and remove endpoints.
fn assert_healthy(cluster: &Cluster<'_>, step: &str) {
    println!("{step}");
    cluster.converge("net", 2);
    for host in 0..2 {
        let own = format!("c{host}");
        let other = 1 - host;
        cluster.ok(host, &format!("exec {own} ping -c 1 -W 5 10.9.0.1{other}"));
        cluster.ok(host, &format!("run -d --net net --name more{host} sleep 3600"));
    }
    cluster.converge("net", 4);
    for host in 0..2 {
        cluster.ok(host, &format!("exec more{host} ping -c 1 -W 5 10.9.0.1{}", 1 - host));
        cluster.ok(host, &format!("rm -f more{host}"));
    }
    cluster.converge("net", 2);
}

/// Upgrades and downgrades one host at a time while a ping runs.
#[test]
fn rolling_upgrade_and_downgrade_lose_no_packets() {
    let [older, newer] = versions();
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::start_program(&underlay, &etcd, &older);
    cluster.ok(0, "network create -d overlay --subnet 10.9.0.0/24 net");
    for host in 0..2 {
        cluster.wait_for_network(host, "net");
        cluster.ok(host, &format!("run -d --net net --ip 10.9.0.1{host} --name c{host} sleep 3600"));
    }
    assert_healthy(&cluster, "both have the older version");
    let ping = cluster.ping(0, "c0", "10.9.0.11", 3600);
    for (host, program, step) in [
        (0, &newer, "one host has this version"),
        (1, &newer, "both hosts upgraded"),
        (1, &older, "one host downgraded"),
        (0, &older, "both hosts downgraded"),
        (0, &newer, "one host upgraded again"),
    ] {
        cluster.daemons[host].restart_as(program).unwrap();
        assert_healthy(&cluster, step);
        // Restart the other host so that it reloads the records that this version wrote.
        cluster.daemons[1 - host].restart().unwrap();
        assert_healthy(&cluster, "and the other host was started again");
    }
    assert_no_packet_loss(ping);
    for host in 0..2 {
        cluster.ok(host, &format!("rm -f c{host}"));
    }
    cluster.ok(1, "network rm net");
}
