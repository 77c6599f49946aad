//! Overlay tests that inject daemon, etcd and network failures.
//!
//! A background ping checks that unaffected traffic loses no packets. Afterward, each host must converge on the store.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kernel::Rtnl;
use model::request::{ConnectRequest, EndpointSpec, Target};
use testkit::{EtcdOptions, Host, Sandbox, StoreServer, Switch, until, until_eq};

use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay, assert_no_packet_loss};
use crate::fixtures::test_engine::{TestEngine, VTEP, spec};

/// A delay long enough for a host's store lease to expire.
const LEASE_EXPIRY_DELAY: Duration = Duration::from_secs(20);

#[test]
fn store_outage_keeps_traffic_and_allows_detach() {
    let underlay = Underlay::new(2);
    let mut etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    cluster.ok(0, "run -d --net net --ip 10.9.0.50 --name gone sleep 3600");
    cluster.converge("net", 3);
    let ping = cluster.ping(0, "c0", "10.9.0.11", 300);
    etcd.members[0].stop().unwrap();
    until!(cluster.ok(0, "status --format json").contains("unreachable"));
    cluster.assert_fails(0, "run -d --net net --name new sleep 3600", &["net", "[store_unreachable]"]);
    cluster.assert_fails(1, "network create -d overlay other", &["[store_unreachable]"]);
    // Detaching still works, and the same host can reuse the address.
    cluster.ok(0, "rm -f gone");
    cluster.ok(0, "run -d --net net --ip 10.9.0.50 --name again sleep 3600");
    cluster.ok(0, "exec again true");
    etcd.members[0].launch().unwrap();
    cluster.converge("net", 3);
    assert_no_packet_loss(ping);
    assert!(cluster.peers(1, "net").contains(&"10.9.0.50".to_owned()));
    cluster.ok(1, "exec c1 ping -c 1 10.9.0.50");
    cluster.ok(0, "rm -f again");
    cluster.converge("net", 2);
}

#[test]
fn daemon_restart_during_store_outage_loses_no_packets() {
    let underlay = Underlay::new(2);
    let mut etcd = underlay.etcd(1);
    let mut cluster = Cluster::with_net(&underlay, &etcd);
    cluster.ok(1, "run -d --net net --ip 10.9.0.50 --name gone sleep 3600");
    cluster.converge("net", 3);
    let mut ping = cluster.ping(0, "c0", "10.9.0.11", 300);
    etcd.members[0].stop().unwrap();
    cluster.daemons[1].kill9().unwrap();
    cluster.daemons[1].launch().unwrap();
    assert!(ping.wait_for(20));
    cluster.ok(1, "rm -f gone");
    cluster.daemons[1].restart().unwrap();
    etcd.members[0].launch().unwrap();
    cluster.converge("net", 2);
    assert_no_packet_loss(ping);
}

#[test]
fn store_hang_beyond_lease_keeps_peers() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    let ping = cluster.ping(0, "c0", "10.9.0.11", 300);
    etcd.members[0].pause().unwrap();
    let hung = Instant::now();
    cluster.assert_fails(0, "run -d --net net --name new sleep 3600", &["net"]);
    until!(hung.elapsed() > LEASE_EXPIRY_DELAY);
    // An unresponsive store must not cause peers to be marked as failed.
    assert_eq!(cluster.peers(0, "net"), ["10.9.0.11"]);
    etcd.members[0].resume().unwrap();
    until!(cluster.host_status(0, 1) == "alive" && cluster.host_status(1, 0) == "alive");
    cluster.converge("net", 2);
    assert_no_packet_loss(ping);
}

#[test]
fn store_member_replacement_loses_no_packets() {
    let underlay = Underlay::new(2);
    let mut etcd = underlay.etcd(3);
    let cluster = Cluster::with_net(&underlay, &etcd);
    let ping = cluster.ping(0, "c0", "10.9.0.11", 300);
    for (index, member) in etcd.members.iter_mut().enumerate() {
        member.kill9().unwrap();
        let name = format!("during{index}");
        until!(cluster.cli(0, &format!("run -d --net net --name {name} sleep 3600")).success());
        cluster.converge("net", 3);
        member.launch().unwrap();
        cluster.ok(0, &format!("rm -f {name}"));
        cluster.converge("net", 2);
    }
    etcd.replace(1, underlay.site(3), &EtcdOptions::default()).unwrap();
    cluster.ok(1, "run -d --net net --name after sleep 3600");
    cluster.converge("net", 3);
    assert_no_packet_loss(ping);
}

#[test]
fn hosts_rewrite_records_after_snapshot_restore() {
    let underlay = Underlay::new(2);
    let mut etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    let snapshot = etcd.members[0].snapshot().unwrap();
    for n in 0..5 {
        cluster.ok(n % 2, &format!("run -d --net net --ip 10.9.0.{} --name later{n} sleep 3600", 100 + n));
    }
    cluster.converge("net", 7);
    let ping = cluster.ping(0, "c0", "10.9.0.11", 300);
    let late = cluster.ping(0, "later0", "10.9.0.101", 300);
    etcd.members[0].restore(&snapshot).unwrap();
    let stored = |name: &str| {
        let all = etcd.members[0].ctl(&["get", "--prefix", "--print-value-only", "trunkline/v1/endpoint/"]);
        all.is_ok_and(|all| all.contains(&format!("\"name\":\"{name}\"")))
    };
    // Each host rewrites the records of its own endpoints.
    until!((0..5).all(|n| stored(&format!("later{n}"))));
    cluster.converge("net", 7);
    assert_no_packet_loss(ping);
    assert_no_packet_loss(late);
    cluster.assert_fails(
        1,
        "run -d --net net --ip 10.9.0.100 --name twice sleep 3600",
        &["10.9.0.100", "[address_in_use]"],
    );
}

/// Disconnects one host for `duration`, changes endpoints on both sides, and checks convergence.
fn partition(duration: Duration) {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    cluster.ok(2, "run -d --net net --ip 10.9.0.50 --name leaves sleep 3600");
    cluster.ok(2, "run -d --net net --ip 10.9.0.51 --name moves sleep 3600");
    cluster.converge("net", 5);
    let ping = cluster.ping(0, "c0", "10.9.0.11", 600);
    underlay.connect(2, false);
    let disconnected_at = Instant::now();
    cluster.ok(0, "run -d --net net --ip 10.9.0.60 --name joins sleep 3600");
    cluster.ok(2, "rm -f leaves");
    cluster.ok(2, "rm -f moves");
    until!(cluster.cli(2, "run -d --net net --ip 10.9.0.51 --name moved sleep 3600").success());
    until!(disconnected_at.elapsed() > duration);
    underlay.connect(2, true);
    until!(cluster.host_status(0, 2) == "alive" && cluster.host_status(2, 0) == "alive");
    cluster.converge("net", 5);
    assert_no_packet_loss(ping);
    // Retry, because packets can be lost until the hosts resolve each other's underlay MAC addresses again.
    let reaches = |host, from: &str, to: &str| cluster.cli(host, &format!("exec {from} ping -c 1 -W 1 {to}")).success();
    for address in ["10.9.0.10", "10.9.0.60", "10.9.0.51"] {
        until!(reaches(1, "c1", address));
    }
    until!(reaches(2, "c2", "10.9.0.60"));
}

#[test]
fn cluster_converges_after_10_second_partition() {
    partition(Duration::from_secs(10));
}

#[test]
fn cluster_converges_after_75_second_partition() {
    partition(Duration::from_secs(75));
}

#[test]
fn failed_host_keeps_addresses_until_removed() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::with_net(&underlay, &etcd);
    let ping = cluster.ping(0, "c0", "10.9.0.11", 600);
    // Simulate a host failure by killing its daemon and sandbox and disconnecting it.
    let process = cluster.json(2, "ps")[0]["pid"].to_string();
    cluster.daemons[2].kill9().unwrap();
    underlay.hosts[2].run("kill", ["-9", &process]).unwrap();
    underlay.connect(2, false);
    until!(cluster.host_status(0, 2) == "failed" && cluster.host_status(1, 2) == "failed");
    assert_eq!(cluster.peers(0, "net"), ["10.9.0.11"]);
    // The failed host's address stays reserved until `cluster remove`.
    let error = cluster.assert_fails(0, "run -d --net net --ip 10.9.0.12 --name heir sleep 3600", &["10.9.0.12"]);
    advice::run(&cluster.daemons[1], &error, "cluster remove");
    until!(cluster.cli(0, "run -d --net net --ip 10.9.0.12 --name heir sleep 3600").success());
    cluster.converge("net", 3);
    assert_no_packet_loss(ping);
    // The removed host rejoins and must not reclaim the reassigned address.
    underlay.connect(2, true);
    cluster.daemons[2].launch().unwrap();
    cluster.converge("net", 3);
    cluster.ok(1, "exec c1 ping -c 1 10.9.0.12");
}

#[test]
fn failed_host_regains_connectivity_on_return() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::with_net(&underlay, &etcd);
    cluster.daemons[1].kill9().unwrap();
    underlay.connect(1, false);
    until!(cluster.host_status(0, 1) == "failed");
    assert!(cluster.peers(0, "net").is_empty());
    underlay.connect(1, true);
    cluster.daemons[1].launch().unwrap();
    cluster.converge("net", 2);
    cluster.ok(0, "exec c0 ping -c 1 10.9.0.11");
}

#[test]
fn daemon_failure_keeps_peers_while_vtep_responds() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::with_net(&underlay, &etcd);
    let ping = cluster.ping(0, "c0", "10.9.0.11", 600);
    cluster.daemons[1].kill9().unwrap();
    until!(cluster.host_status(0, 1) == "unknown");
    // Wait well past the failure timeout. The host is not marked as failed because its VTEP still responds.
    thread::sleep(LEASE_EXPIRY_DELAY * 2);
    assert_eq!(cluster.host_status(0, 1), "unknown");
    assert_eq!(cluster.peers(0, "net"), ["10.9.0.11"]);
    assert_no_packet_loss(ping);
    cluster.daemons[1].launch().unwrap();
    cluster.converge("net", 2);
}

/// Commands that break the interfaces in an overlay's namespace.
const LINK_DAMAGE: [&str; 6] = [
    "ip link set vxlan0 nomaster",
    "ip link set vxlan0 down",
    "ip link set br0 down",
    "ip link set veth0 nomaster",
    "ip link set veth0 down",
    "ip link set vxlan0 mtu 1000",
];

/// This engine never audits, so only a notification from the kernel can cause a repair.
#[test]
fn damaged_links_are_repaired_without_an_audit() {
    let switch = Switch::plain().unwrap();
    let host = Arc::new(Host::joined("host", &switch, &format!("{VTEP}/24")).unwrap());
    let kernel = host.enter(|| Rtnl::open().unwrap()).unwrap();
    let engine_host = Arc::clone(&host);
    let fixture = TestEngine::with(kernel, Box::new(move |inside| engine_host.enter(inside).unwrap()));
    let sandbox = Sandbox::new().unwrap();

    let engine = &fixture.engine;
    let target = Target::Path(sandbox.path());
    let request = ConnectRequest { target: target.clone(), endpoint: EndpointSpec::default(), define: None };
    host.enter(|| engine.create_network(&spec("overlay", "net", &["10.9.0.0/24"], &[])).unwrap()).unwrap();
    host.enter(|| engine.connect("net", &request).unwrap()).unwrap();

    let overlay = Sandbox::open(&engine.network("net").unwrap().netns.unwrap()).unwrap();
    let inside = |line: &str| {
        let output = overlay.enter(|| testkit::command("sh").args(["-c", line]).output().unwrap()).unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let links = || inside("ip -o link show up | grep -oE ': [a-z0-9]+[:@]|mtu [0-9]+|master [a-z0-9]+' | sort");
    let healthy = links();
    for line in LINK_DAMAGE {
        inside(line);
        until_eq(line, &healthy, links);
    }

    host.enter(|| engine.disconnect("net", &target).unwrap()).unwrap();
    host.enter(|| engine.remove_network("net").unwrap()).unwrap();
}

#[test]
fn manual_kernel_changes_are_repaired() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    for line in [
        "bridge fdb del 02:42:0a:09:00:0b dev vxlan0",
        "ip neigh del 10.9.0.11 dev vxlan0",
        "ip neigh flush dev vxlan0 nud permanent",
        "ip neigh replace 10.9.0.11 lladdr 02:00:00:00:00:01 dev vxlan0 nud permanent",
        "bridge fdb replace 02:42:0a:09:00:0b dev vxlan0 dst 192.168.56.99 self permanent",
    ] {
        let output = cluster.inside(0, "net", line);
        assert!(output.success(), "{output}");
        until!(cluster.drift(0, "net").is_empty());
        cluster.ok(0, "exec c0 ping -c 1 10.9.0.11");
    }
    for line in LINK_DAMAGE {
        let output = cluster.inside(0, "net", line);
        assert!(output.success(), "{output}");
        until!(cluster.cli(0, "check").success() && cluster.drift(0, "net").is_empty());
        cluster.ok(0, "exec c0 ping -c 1 -W 1 10.9.0.11");
    }
    for line in ["ip link del vxlan0", "ip link del br0"] {
        let output = cluster.inside(0, "net", line);
        assert!(output.success(), "{output}");
        until!(cluster.cli(0, "exec c0 ping -c 1 -W 1 10.9.0.11").success());
        cluster.converge("net", 2);
    }
}

#[test]
fn concurrent_attaches_get_distinct_addresses() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    for n in 1..3 {
        cluster.wait_for_network(n, "net");
    }
    let sandboxes: Vec<Sandbox> = (0..40).map(|_| Sandbox::new().unwrap()).collect();
    thread::scope(|scope| {
        for (n, sandbox) in sandboxes.iter().enumerate() {
            let cluster = &cluster;
            scope.spawn(move || cluster.ok(n % 3, &format!("network connect net {}", sandbox.path().display())));
        }
    });
    cluster.converge("net", 40);
    let all = cluster.json(0, "endpoint ls");
    let mut addresses: Vec<String> =
        all.as_array().unwrap().iter().map(|e| e["addresses"][0].as_str().unwrap().to_owned()).collect();
    addresses.sort();
    addresses.dedup();
    assert_eq!(addresses.len(), 40);
    let peer_count = |host: usize| cluster.peers(host, "net").len();
    assert_eq!((peer_count(0), peer_count(1), peer_count(2)), (26, 27, 27));
    drop(sandboxes);
    cluster.converge("net", 0);
    for host in &underlay.hosts[..3] {
        assert!(host.links().unwrap().len() == 2);
    }
}

#[test]
fn concurrent_claims_of_one_address_have_one_winner() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    cluster.wait_for_network(1, "net");
    for round in 0..20 {
        let sandboxes = [Sandbox::new().unwrap(), Sandbox::new().unwrap()];
        let outputs: Vec<_> = thread::scope(|scope| {
            let claim = |host: usize| {
                let path = sandboxes[host].path();
                let line = format!("network connect --ip 10.9.0.77 net {}", path.display());
                let cluster = &cluster;
                scope.spawn(move || cluster.cli(host, &line))
            };
            let claims = [claim(0), claim(1)];
            claims.into_iter().map(|claim| claim.join().unwrap()).collect()
        });
        let won = outputs.iter().filter(|output| output.success()).count();
        assert_eq!(won, 1, "round {round}: {outputs:?}");
        let loser = outputs.iter().find(|output| !output.success()).unwrap();
        assert!(loser.stderr.contains("10.9.0.77"), "{loser}");
        assert!(loser.stderr.contains("[address_in_use]"), "{loser}");
        drop(sandboxes);
        cluster.converge("net", 0);
    }
}
