//! Hosts that each have their own network on one LAN when they form a cluster.

use std::collections::BTreeSet;

use testkit::until;

use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::{advice, managed};

const CREATE: &str = "network create -o parent=eth0 --subnet 192.168.56.0/24";
const NETWORKS: [&str; 2] = ["media", "iot"];

/// Starts three containers on each host's network, and asserts that all have different addresses.
fn start_containers(cluster: &Cluster<'_>, prefix: &str) {
    let mut addresses = BTreeSet::new();
    for n in 0..3 {
        for (host, network) in NETWORKS.into_iter().enumerate() {
            let name = format!("{prefix}{host}{n}");
            until!(cluster.cli(host, &format!("run -d --net {network} --name {name} sleep 3600")).success());
            let shown = cluster.ok(host, &format!("exec {name} ip -4 -o address show eth0"));
            let address = shown.split_whitespace().find(|word| word.contains('/')).unwrap();
            assert!(addresses.insert(address.to_owned()), "{address} is among {addresses:?}");
        }
    }
}

#[test]
fn overlapping_ranges_survive_a_join_a_reboot_and_a_leave() {
    let underlay = Underlay::new(2);
    let mut cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, &format!("{CREATE} --ip-range 192.168.56.128/26 media"));
    cluster.ok(1, &format!("{CREATE} --ip-range 192.168.56.128/25 iot"));
    cluster.ok(0, "run -d --net media --ip 192.168.56.130 --name films sleep 3600");
    cluster.ok(1, "run -d --net iot --ip 192.168.56.131 --name hub sleep 3600");

    cluster.ok(0, "cluster init");
    managed::join(&cluster, 1);
    cluster.ok(0, "exec films ping -c 1 -W 60 192.168.56.131");
    cluster.assert_fails(0, "run --rm --net media --ip 192.168.56.131 true", &["address_in_use"]);
    cluster.assert_fails(1, "run --rm --net iot --ip 192.168.56.130 true", &["address_in_use"]);
    start_containers(&cluster, "joined");

    for host in 0..2 {
        managed::power_off(&mut cluster, host);
    }
    for daemon in &mut cluster.daemons {
        daemon.launch().unwrap();
    }
    start_containers(&cluster, "booted");

    for host in [1, 0] {
        cluster.ok(host, "cluster leave");
        cluster.ok(host, &format!("exec booted{host}0 ping -c 1 -W 60 192.168.56.5"));
        cluster.ok(host, &format!("run --rm --net {} true", NETWORKS[host]));
    }
}

#[test]
fn host_is_told_how_to_free_its_own_address() {
    let underlay = Underlay::new(2);
    let cluster = managed::standalone(&underlay, &[]);
    for (host, network) in NETWORKS.into_iter().enumerate() {
        // The hosts have no address in this subnet, so each takes the first free one.
        cluster.ok(host, &format!("network create -o parent=eth0 --subnet 10.8.0.0/24 -o host_access=true {network}"));
    }

    let join = format!("cluster join {}", cluster.ok(0, "cluster init -q"));
    let error = cluster.assert_fails(1, &join, &["store_conflict", "in use in the cluster"]);
    advice::run(&cluster.daemons[1], &error.replace("NETWORK", "iot"), "host_access=false");
    cluster.ok(1, &join);
    cluster.ok(1, "network update -o host_access=true iot");
    cluster.ok(1, "run --rm --net iot true");
}
