//! An older version and this one on one store, as during an upgrade. `cargo xtask upgrade` builds the older one, which
//! `TRUNKLINE_OLDER_BIN` names.

use crate::fixtures::cluster::{Cluster, Underlay, nothing_lost};
use std::path::PathBuf;

/// The programs: the older one, and this one.
fn versions() -> [PathBuf; 2] {
    ["TRUNKLINE_OLDER_BIN", "TRUNKLINE_BIN"].map(|name| PathBuf::from(std::env::var_os(name).unwrap()))
}

/// Everything that two hosts have, with one more endpoint on each, which goes again.
fn all_is_well(cluster: &Cluster<'_>, step: &str) {
    println!("{step}");
    cluster.converge("net", 2);
    for host in 0..2 {
        let (own, other) = (format!("c{host}"), 1 - host);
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

/// Host by host, with traffic all the time: the older version, one of each, the newer one, and back.
#[test]
fn host_by_host() {
    let [older, newer] = versions();
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::start_program(&underlay, &etcd, &older);
    cluster.ok(0, "network create -d overlay --subnet 10.9.0.0/24 net");
    for host in 0..2 {
        cluster.knows_network(host, "net");
        cluster.ok(host, &format!("run -d --net net --ip 10.9.0.1{host} --name c{host} sleep 3600"));
    }
    all_is_well(&cluster, "both have the older version");
    let ping = cluster.ping(0, "c0", "10.9.0.11", 3600);
    for (host, program, step) in [
        (0, &newer, "one host has this version"),
        (1, &newer, "both have it"),
        (1, &older, "one went back"),
        (0, &older, "both went back"),
        (0, &newer, "and one came again"),
    ] {
        cluster.daemons[host].restart_as(program).unwrap();
        all_is_well(&cluster, step);
        // The other one lists and follows what this one wrote.
        cluster.daemons[1 - host].restart().unwrap();
        all_is_well(&cluster, "and the other host was started again");
    }
    nothing_lost(ping);
    for host in 0..2 {
        cluster.ok(host, &format!("rm -f c{host}"));
    }
    cluster.ok(1, "network rm net");
}
