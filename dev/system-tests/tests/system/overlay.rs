//! Tests of overlay network features across hosts, using real daemons and etcd.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use testkit::{EtcdCluster, TestDaemon, until};

use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay};

/// Starts a cluster, creates the overlay `net` with the flags in `network`, and waits until both hosts have it.
fn start_overlay<'h>(underlay: &'h Underlay, etcd: &EtcdCluster<'_>, network: &str) -> Cluster<'h> {
    let cluster = Cluster::start(underlay, etcd);
    cluster.ok(0, &format!("network create -d overlay {network} net"));
    cluster.wait_for_network(1, "net");
    cluster
}

/// Starts sandbox `a` on the first host and `b` on the second, each with its entry in `options`.
fn with_processes(cluster: &Cluster<'_>, options: [&str; 2]) {
    for (host, name) in [(0, "a"), (1, "b")] {
        cluster.ok(host, &format!("run -d --net net {} --name {name} sleep 3600", options[host]));
    }
    cluster.converge("net", 2);
}

fn pings(cluster: &Cluster<'_>, host: usize, from: &str, to: &str) {
    let output = cluster.cli(host, &format!("exec {from} ping -c 2 -i 0.2 -W 2 {to}"));
    assert!(output.success(), "{output}");
    assert!(output.stdout.contains(" 0% packet loss"), "{output}");
}

#[test]
fn several_subnets_reach_each_other() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster =
        start_overlay(&underlay, &etcd, "--internal --subnet 10.11.0.0/24 --subnet 10.12.0.0/24 --subnet fd00:11::/64");
    with_processes(&cluster, ["--ip 10.11.0.5 --ip6 fd00:11::5", "--ip 10.12.0.6 --ip6 fd00:11::6"]);
    for (from, to) in [("a", ["10.12.0.6", "fd00:11::6", "10.11.0.1"]), ("b", ["10.11.0.5", "fd00:11::5", "10.12.0.1"])]
    {
        let host = usize::from(from == "b");
        for to in to {
            pings(&cluster, host, from, to);
        }
    }
    // Routing between subnets also works within one host.
    cluster.ok(0, "run -d --net net --ip 10.12.0.9 --name c sleep 3600");
    pings(&cluster, 0, "a", "10.12.0.9");
    // The gateway has the same MAC address on every host, so it does not change when an endpoint moves.
    let mac = |host: usize| {
        let bridge = cluster.inside(host, "net", "ip -brief link show br0").stdout;
        bridge.split_whitespace().nth(2).unwrap().parse::<model::MacAddr>().unwrap()
    };
    assert_eq!(mac(0), mac(1));
    cluster.ok(0, "exec a ping -c 1 -M do -s 1422 10.12.0.6");
    assert!(!cluster.cli(0, "exec a ping -c 1 -W 1 -M do -s 1423 10.12.0.6").success());
}

#[test]
fn vni_port_and_mtu_options_are_applied() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let options = "--internal --subnet 10.9.0.0/24 -o com.docker.network.driver.overlay.vxlanid_list=5000 \
                   -o vxlan_port=4790 -o mtu=1300";
    let cluster = start_overlay(&underlay, &etcd, options);
    cluster.assert_fails(1, "network create -d overlay -o vxlanid_list=5000 other", &["[vni_in_use]", "5000", "net"]);
    with_processes(&cluster, ["", ""]);
    let shown = cluster.inside(1, "net", "ip -d link show vxlan0").stdout;
    assert!(["vxlan id 5000", "dstport 4790", "mtu 1300"].iter().all(|word| shown.contains(word)), "{shown}");
    assert!(cluster.ok(0, "exec a cat /sys/class/net/eth0/mtu").contains("1300"));
    pings(&cluster, 0, "a", "10.9.0.3");
    // Automatic VNI allocation still starts at 256.
    cluster.ok(1, "network create -d overlay other");
    assert_eq!(cluster.ok(1, "network inspect -f {{.vni}} other"), "256");
}

#[test]
fn lazy_peers_are_installed_on_demand() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = start_overlay(&underlay, &etcd, "--internal --subnet 10.9.0.0/24 -o peers=lazy");
    with_processes(&cluster, ["--ip 10.9.0.10", "--ip 10.9.0.11"]);
    cluster.ok(1, "run -d --net net --ip 10.9.0.12 --name unasked sleep 3600");
    cluster.converge("net", 3);
    let tables = |host: usize| {
        let neighbors = cluster.inside(host, "net", "ip neigh show dev vxlan0 nud permanent").stdout;
        neighbors + &cluster.inside(host, "net", "bridge fdb show dev vxlan0 | grep dst").stdout
    };
    assert_eq!(tables(0), "");
    until!(cluster.cli(0, "exec a ping -c 1 -W 2 10.9.0.11").success());
    pings(&cluster, 0, "a", "10.9.0.11");
    let now = tables(0);
    assert!(now.contains("10.9.0.11"), "{now}");
    assert!(now.contains("02:42:0a:09:00:0b dst 192.168.56.12"), "{now}");
    assert!(!now.contains("10.9.0.12"), "{now}");
    assert!(!now.contains("02:42:0a:09:00:0c"), "{now}");
    // Pinging an unassigned address adds no entries.
    assert!(!cluster.cli(0, "exec a ping -c 1 -W 1 10.9.0.99").success());
    assert_eq!(tables(0), now);
    cluster.ok(1, "rm -f b");
    until!(tables(0).is_empty());
}

#[test]
fn address_is_reachable_after_moving_between_hosts() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    for round in 0..3 {
        let from = round % 2;
        let to = (round + 1) % 2;
        let name = |n: usize| format!("mover{n}");
        if round == 0 {
            cluster.ok(from, "run -d --net net --ip 10.9.0.77 --name mover0 sleep 3600");
        }
        cluster.converge("net", 4);
        pings(&cluster, 2, "c2", "10.9.0.77");
        cluster.ok(from, &format!("rm -f {}", name(round)));
        until!({
            let line = format!("run -d --net net --ip 10.9.0.77 --name {} sleep 3600", name(round + 1));
            cluster.cli(to, &line).success()
        });
        cluster.converge("net", 4);
        pings(&cluster, 2, "c2", "10.9.0.77");
        pings(&cluster, from, &format!("c{from}"), "10.9.0.77");
        pings(&cluster, to, &format!("c{to}"), "10.9.0.77");
    }
}

#[test]
fn overlay_works_over_ipv6_underlay() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    for (n, host) in underlay.hosts.iter().enumerate() {
        host.add_address("eth0", &format!("fd00:56::{}/64", 11 + n)).unwrap();
    }
    let store = etcd.url();
    let daemons: Vec<TestDaemon<'_>> = (0..2)
        .map(|n| {
            let vtep = format!("fd00:56::{}", 11 + n);
            let name = underlay.hosts[n].name();
            let arguments = ["--store", &store, "--advertise", &vtep, "--host-name", name];
            TestDaemon::start_with(&underlay.hosts[n], &arguments).unwrap()
        })
        .collect();
    daemons[0]
        .ok("network create -d overlay --internal --subnet 10.9.0.0/24 --subnet fd09::/64 net".split(' '))
        .unwrap();
    until!(daemons[1].cli(["network", "inspect", "net"]).unwrap().success());
    daemons[0].ok("run -d --net net --ip 10.9.0.10 --ip6 fd09::10 --name a sleep 3600".split(' ')).unwrap();
    daemons[1].ok("run -d --net net --ip 10.9.0.11 --ip6 fd09::11 --name b sleep 3600".split(' ')).unwrap();
    for to in ["10.9.0.11", "fd09::11"] {
        until!(daemons[0].cli(["exec", "a", "ping", "-c", "1", "-W", "1", to]).unwrap().success());
    }
    // VXLAN over IPv6 adds 70 bytes of overhead.
    daemons[0].ok("exec a ping -c 1 -M do -s 1402 10.9.0.11".split(' ')).unwrap();
    assert!(daemons[0].ok(["exec", "a", "cat", "/sys/class/net/eth0/mtu"]).unwrap().contains("1430"));
}

#[test]
fn names_and_addresses_are_unique_across_hosts() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = start_overlay(&underlay, &etcd, "--internal --subnet 10.9.0.0/29");
    cluster.assert_fails(1, "network create -d overlay --subnet 10.7.0.0/24 net", &["net", "[network_exists]"]);
    cluster.assert_fails(1, "network create -d overlay --subnet 10.9.0.0/16 wider", &["10.9.0.0"]);
    cluster.ok(0, "run -d --net net --name x1 sleep 3600");
    cluster.converge("net", 1);
    let in_use = cluster.assert_fails(1, "network rm net", &["net", "[network_in_use]"]);
    cluster.assert_fails(1, "run -d --net net --ip 10.9.0.2 --name x2 sleep 3600", &["10.9.0.2"]);
    // The /29 has five addresses besides the gateway, and one is already in use.
    for n in 0..4 {
        cluster.ok(usize::from(n % 2 == 0), &format!("run -d --net net --name y{n} sleep 3600"));
    }
    cluster.assert_fails(1, "run -d --net net --name z sleep 3600", &["[pool_exhausted]", "net"]);
    advice::follow(&cluster.daemons[0], &in_use);
    until!(cluster.cli(1, "run -d --net net --name z sleep 3600").success());
    cluster.converge("net", 5);
    let default = cluster.ok(0, "network create -d overlay first");
    assert_eq!(default.len(), 64);
    assert_eq!(cluster.ok(0, "network inspect -f {{.subnets}} first").matches("10.199.0.0/24").count(), 1);
}

/// Creates the same overlay on two dual-stack hosts that share no store, and checks connectivity.
fn check_storeless_overlay(name: &str, options: [&str; 2]) {
    let underlay = Underlay::new(2);
    for (n, host) in underlay.hosts.iter().enumerate() {
        host.add_address("eth0", &format!("fd00:56::{}/64", 11 + n)).unwrap();
    }
    let daemons: Vec<_> = underlay.hosts.iter().map(|host| TestDaemon::start(host).unwrap()).collect();
    for (n, range) in ["10.9.0.0/25", "10.9.0.128/25"].iter().enumerate() {
        let create = format!(
            "network create -d overlay --internal --subnet 10.9.0.0/24 --ip-range {range} -o vxlanid_list=88 {} {name}",
            options[n]
        );
        daemons[n].ok(create.split(' ')).unwrap();
        let run = format!("run -d --net {name} --ip 10.9.0.{} --name c{n} sleep 3600", 10 + 200 * n);
        daemons[n].ok(run.split(' ')).unwrap();
    }
    for (n, to) in ["10.9.0.210", "10.9.0.10"].iter().enumerate() {
        let line = format!("exec c{n} ping -c 1 -W 2 {to}");
        until!(daemons[n].cli(line.split(' ')).unwrap().success());
        // An MTU-sized packet passes without fragmentation.
        let mtu: u32 = daemons[n]
            .ok(["exec", &format!("c{n}"), "cat", "/sys/class/net/eth0/mtu"])
            .unwrap()
            .trim()
            .parse()
            .unwrap();
        let full = format!("exec c{n} ping -c 1 -W 2 -M do -s {} {to}", mtu - 28);
        daemons[n].ok(full.split(' ')).unwrap();
    }
    for (n, daemon) in daemons.iter().enumerate() {
        daemon.ok(["rm", "-f", &format!("c{n}")]).unwrap();
        daemon.ok(["network", "rm", name]).unwrap();
        daemon.ok(["check"]).unwrap();
        assert_eq!(underlay.hosts[n].links().unwrap().len(), 2);
    }
}

#[test]
fn point_to_point_works_over_ipv4() {
    check_storeless_overlay("net", ["-o remote=192.168.56.12", "-o remote=192.168.56.11"]);
}

#[test]
fn point_to_point_works_over_ipv6() {
    check_storeless_overlay("net", ["-o remote=fd00:56::12", "-o remote=fd00:56::11"]);
}

#[test]
fn group_works_over_ipv4() {
    check_storeless_overlay("net", ["-o group=239.1.1.1 -o parent=eth0"; 2]);
}

#[test]
fn group_works_over_ipv6() {
    check_storeless_overlay("net", ["-o group=ff05::100 -o parent=eth0"; 2]);
}

/// Overlays need `nft` for their egress and their packet filters.
#[test]
fn attach_fails_cleanly_without_nft() {
    let underlay = Underlay::new(1);
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("trunkline");
    let program = testkit::program().unwrap();
    let text = format!("#!/bin/sh\nPATH={} exec {} \"$@\"\n", directory.path().display(), program.display());
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let daemon =
        TestDaemon::start_program_with(&underlay.hosts[0], &script, &["--advertise", "192.168.56.11"]).unwrap();
    let forwards = || underlay.hosts[0].output("cat", ["/proc/sys/net/ipv4/ip_forward"]).unwrap().stdout;
    let before = (underlay.hosts[0].links().unwrap(), forwards());
    daemon.ok("network create -d overlay --subnet 10.9.0.0/24 net".split(' ')).unwrap();
    let rejected = daemon.cli("run -d --net net --name c /bin/sleep 3600".split(' ')).unwrap();
    let hint = "apt install nftables";
    assert!(!rejected.success(), "{rejected}");
    assert!(rejected.stderr.contains(hint), "{rejected}");
    assert!(
        !["failed to roll back", "failed to clean up"].iter().any(|text| daemon.log().contains(text)),
        "{}",
        daemon.log()
    );
    assert_eq!(daemon.ok(["endpoint", "ls", "-q"]).unwrap(), "");
    assert_eq!((underlay.hosts[0].links().unwrap(), forwards()), before);
    daemon.ok(["check"]).unwrap();
    // An internal overlay has no egress, but must not run unprotected.
    daemon.ok("network create -d overlay --internal --subnet 10.10.0.0/24 inner".split(' ')).unwrap();
    let rejected = daemon.cli("run --net inner --rm /bin/true".split(' ')).unwrap();
    assert!(!rejected.success(), "{rejected}");
    assert!(rejected.stderr.contains(hint), "{rejected}");
    daemon.ok(["network", "rm", "net", "inner"]).unwrap();
}
