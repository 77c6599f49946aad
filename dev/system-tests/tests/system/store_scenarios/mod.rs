//! One table of scenarios, each of which runs on etcd and on Consul with the server's default settings.
//!
//! The rows whose names start with `slow_` belong to the extended suite.

pub(crate) mod servers;

use std::thread::sleep;
use std::time::{Duration, Instant};

use servers::Backend;
use testkit::{Host, until};

use crate::fixtures::cluster::{Cluster, Underlay, assert_no_packet_loss};
use crate::fixtures::host::unwrapped;

/// Declares each scenario as a test in the modules `etcd` and `consul`.
macro_rules! on_both_stores {
    ($($scenario:ident),* $(,)?) => {
        mod etcd {
            $(#[test]
            fn $scenario() {
                super::$scenario::<testkit::EtcdServer<'_>>(&super::Underlay::new(2));
            })*
        }

        mod consul {
            $(#[test]
            fn $scenario() {
                super::$scenario::<testkit::ConsulServer<'_>>(&super::Underlay::new(2));
            })*
        }
    };
}

on_both_stores! {
    restart_loses_no_packets_and_is_not_a_restore,
    changes_made_while_a_host_is_off_remain,
    restore_is_detected,
    slow_restore_that_loses_no_allocation_is_detected,
    slow_restart_after_deletions_are_forgotten_is_not_a_restore,
    slow_silent_watch_is_replaced,
    slow_lost_leader_only_delays_new_containers,
}

/// A key that the hosts ignore. With Consul, their watches receive it.
const UNUSED_KEY: &str = "trunkline/v1/unused/";

fn assert_no_restore(cluster: &Cluster<'_>) {
    for daemon in &cluster.daemons {
        let log = daemon.log();
        assert!(!log.contains("restored"), "{log}");
    }
}

/// Applies a policy that lets nothing but `ingress` reach c1. The command fails if h1 is off, but stores the policy.
fn apply_policy(cluster: &Cluster<'_>, name: &str, ingress: &str) {
    let policy = format!(
        "{{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {{name: {name}}}, \
         spec: {{containerSelector: {{matchNames: [c1]}}, ingress: [{ingress}]}}}}"
    );
    let applied = cluster.daemons[0].shell(&format!("echo '{policy}' | trunkline policy apply -f -")).unwrap();
    assert!(applied.stdout.contains(&format!("policy {name} created")), "{applied}");
}

fn restart_loses_no_packets_and_is_not_a_restore<'h, S: Backend<'h>>(underlay: &'h Underlay) {
    let store = S::start_cluster(underlay, 1);
    let mut cluster = Cluster::with_net_on(underlay, &store.url());
    let mut ping = cluster.ping(0, "c0", "10.9.0.11", 120);
    for host in [0, 1] {
        cluster.daemons[host].kill9().unwrap();
        assert!(ping.wait_for(10));
        cluster.daemons[host].launch().unwrap();
        assert!(ping.wait_for(10));
        cluster.daemons[host].restart().unwrap();
        assert!(ping.wait_for(10));
    }
    assert_no_packet_loss(ping);
    cluster.converge("net", 2);
    assert_no_restore(&cluster);
}

fn changes_made_while_a_host_is_off_remain<'h, S: Backend<'h>>(underlay: &'h Underlay) {
    let store = S::start_cluster(underlay, 1);
    let mut cluster = Cluster::with_net_on(underlay, &store.url());
    cluster.ok(0, "network create -d overlay --internal --subnet 10.7.0.0/24 removed");
    cluster.ok(0, "network create -d overlay --internal --subnet 10.8.0.0/24 recreated");
    apply_policy(&cluster, "removed", "{}");
    apply_policy(&cluster, "recreated", "{}");
    cluster.wait_for_network(1, "recreated");

    cluster.daemons[1].stop().unwrap();
    cluster.ok(0, "network rm removed recreated");
    cluster.ok(0, "network create -d overlay --internal --subnet 10.6.0.0/24 recreated");
    cluster.cli(0, "policy rm removed recreated");
    apply_policy(&cluster, "recreated", "{ports: [{port: 80}]}");
    cluster.daemons[1].launch().unwrap();

    cluster.ok(1, "run -d --net recreated --ip 10.6.0.9 --name new sleep 3600");
    cluster.converge("recreated", 1);
    for host in [0, 1] {
        assert!(!cluster.cli(host, "network inspect removed").success(), "the network is back on h{host}");
        assert_eq!(cluster.ok(host, "policy ls -q"), "recreated");
    }
    // Both of the earlier policies allowed this.
    assert!(!cluster.cli(0, "exec c0 ping -c 1 -W 1 10.9.0.11").success());
    assert_no_restore(&cluster);
}

/// Makes `disaster` lose a container and a network of h1, whose daemon returns only after h0 has noticed the loss.
pub(crate) fn recover_from(mut cluster: Cluster<'_>, disaster: impl FnOnce()) {
    cluster.ok(1, "run -d --net net --ip 10.9.0.2 --name later sleep 3600");
    cluster.ok(1, "network create -d overlay --subnet 10.10.0.0/24 newer");
    cluster.ok(0, "run -d --net net --ip 10.9.0.3 --name local sleep 3600");
    cluster.converge("net", 4);
    let ping = cluster.ping(0, "c0", "10.9.0.2", 600);
    cluster.daemons[1].kill9().unwrap();
    disaster();
    until!(unwrapped(&cluster.ok(0, "status")).contains("waiting for the records of h1"));
    cluster.assert_fails(0, "network create -d overlay other", &["[store_recovering]"]);
    cluster.daemons[1].launch().unwrap();
    cluster.converge("net", 4);
    cluster.assert_fails(0, "run -d --net net --ip 10.9.0.2 sleep 3600", &["[address_in_use]"]);
    cluster.ok(0, "network inspect newer");
    assert!(cluster.ok(1, "status --verbose").contains("(epoch 2)"));
    assert_no_packet_loss(ping);
}

fn restore_is_detected<'h, S: Backend<'h>>(underlay: &'h Underlay) {
    let mut store = S::start_cluster(underlay, 1);
    let cluster = Cluster::with_net_on(underlay, &store.url());
    let backup = store.members[0].back_up();
    recover_from(cluster, || store.members[0].restore_backup(&backup));
}

/// No daemon sees the restore happen, and the epoch's keys are unchanged, so only the store's revision reveals it.
fn slow_restore_that_loses_no_allocation_is_detected<'h, S: Backend<'h>>(underlay: &'h Underlay) {
    let mut store = S::start_cluster(underlay, 1);
    let mut cluster = Cluster::with_net_on(underlay, &store.url());
    let backup = store.members[0].back_up();
    apply_policy(&cluster, "lost", "{}");
    for daemon in &mut cluster.daemons {
        daemon.stop().unwrap();
    }

    store.members[0].restore_backup(&backup);
    for daemon in &mut cluster.daemons {
        daemon.launch().unwrap();
    }
    until!(cluster.ok(1, "status --verbose").contains("(epoch 2)"));
    cluster.converge("net", 2);
}

fn slow_restart_after_deletions_are_forgotten_is_not_a_restore<'h, S: Backend<'h>>(underlay: &'h Underlay) {
    let store = S::start_cluster(underlay, 1);
    let server = &store.members[0];
    let mut cluster = Cluster::with_net_on(underlay, &store.url());

    // The last change that the hosts see must be a deletion, so they get no chance to write at shutdown.
    server.put(UNUSED_KEY, "x");
    sleep(Duration::from_secs(2));
    server.delete(UNUSED_KEY);
    sleep(Duration::from_secs(2));
    for daemon in &mut cluster.daemons {
        daemon.kill9().unwrap();
    }

    server.forget_deletions("trunkline/v1/");
    for daemon in &mut cluster.daemons {
        daemon.launch().unwrap();
    }
    cluster.converge("net", 2);
    assert_no_restore(&cluster);
}

/// Returns the local port of the connection to `port` on which `host` has received the most.
fn busiest_connection(host: &Host, port: u16) -> String {
    let connections = host.run("ss", format!("-HOtni state established dport {port}").split(' ')).unwrap().stdout;
    let parsed = connections.lines().filter_map(|line| {
        let received: u64 = line.split_once("bytes_received:")?.1.split(' ').next()?.parse().ok()?;
        let (_, local_port) = line.split_whitespace().nth(2)?.rsplit_once(':')?;
        Some((received, local_port))
    });
    parsed.max().unwrap().1.to_owned()
}

/// A firewall loses the state of the watch's connection, while the host's other connections keep working.
fn slow_silent_watch_is_replaced<'h, S: Backend<'h>>(underlay: &'h Underlay) {
    let store = S::start_cluster(underlay, 1);
    let server = &store.members[0];
    let cluster = Cluster::with_net_on(underlay, &store.url());

    // A large value marks the watch's connection. With etcd, there is only one.
    server.put(UNUSED_KEY, &"x".repeat(120_000));
    sleep(Duration::from_secs(2));
    let port = busiest_connection(&underlay.hosts[1], server.address().port());
    let rules = format!(
        "table ip f {{ chain i {{ type filter hook input priority 0; tcp dport {port} drop; }}; \
         chain o {{ type filter hook output priority 0; tcp sport {port} drop; }}; }}"
    );
    underlay.hosts[1].run("nft", [rules]).unwrap();
    let silenced = Instant::now();

    // Gossip would also announce a container, but only the watch delivers a network.
    cluster.ok(0, "network create -d overlay --internal --subnet 10.8.0.0/24 later");
    until!(cluster.ok(1, "network ls").contains("later"));
    assert!(silenced.elapsed() < Duration::from_secs(90), "{:?}", silenced.elapsed());
    cluster.ok(0, "run -d --net net --name new sleep 3600");
    cluster.converge("net", 3);
    assert_no_restore(&cluster);
}

/// Consul's election outlasts the time that an attach waits, so the first attempt may fail.
fn slow_lost_leader_only_delays_new_containers<'h, S: Backend<'h>>(underlay: &'h Underlay) {
    const START: &str = "run -d --net net --ip 10.9.0.77 --name new sleep 3600";
    let mut store = S::start_cluster(underlay, 3);
    let cluster = Cluster::with_net_on(underlay, &store.url());
    let ping = cluster.ping(0, "c0", "10.9.0.11", 600);

    store.members.iter_mut().find(|member| member.is_leader()).unwrap().kill9().unwrap();
    testkit::until("the container starts", || {
        let output = cluster.cli(0, START);
        assert!(output.success() || output.stderr.contains("[store_unreachable]"), "{output}");
        output.success()
    });

    cluster.converge("net", 3);
    cluster.ok(1, "exec c1 ping -c 1 10.9.0.77");
    assert_no_packet_loss(ping);
    assert_no_restore(&cluster);
}
