//! Clients that accept no connections. All homes have the same private address.

use testkit::{Host, until};

use super::{filter_input, reach, request, voter_and_client};
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::{home, managed};

const POLICY: &str = "apiVersion: trunkline/v1
kind: NetworkPolicy
metadata: {name: open}
spec: {containerSelector: {}, ingress: [{}]}";

/// Adds host number N behind a router with the address 192.168.56.10N, and returns the router.
fn add_home(underlay: &mut Underlay) -> Host {
    let n = underlay.hosts.len();
    let (host, router) = home::behind_router(&format!("h{n}"), &underlay.switch, &format!("192.168.56.10{n}/24"));
    underlay.hosts.push(host);
    router
}

/// Applies a policy on `host`, which succeeds only if all other hosts respond to its query.
fn assert_queries_all(cluster: &Cluster<'_>, host: usize) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, POLICY).unwrap();
    cluster.ok(host, &format!("policy apply -f {}", file.path().display()));
}

/// Returns what `check` prints on `host`, where it must fail.
fn failed_check(cluster: &Cluster<'_>, host: usize, flags: &str) -> String {
    let output = cluster.cli(host, &format!("check --format json {flags}"));
    assert!(!output.success(), "{output}");
    output.stdout
}

#[test]
fn two_homes_answer_queries_and_report_that_they_have_no_tunnel() {
    let mut underlay = Underlay::new(1);
    // Packets to a private address vanish without an error.
    underlay.hosts[0].add_route("0.0.0.0/0", "192.168.56.5").unwrap();
    let router = add_home(&mut underlay);
    let _other_router = add_home(&mut underlay);
    let mut cluster = managed::form_from(managed::encrypting(&underlay, &["--remote-capture"]));
    for host in 0..3 {
        assert_queries_all(&cluster, host);
        cluster.ok(host, "check");
    }
    let report = cluster.ok(0, "check --peers");
    assert!(report.contains("Not tested: underlay to h1, underlay to h2 ("), "an unused tunnel is no pass: {report}");
    assert_eq!(cluster.ok(0, "cluster status").matches("behind NAT").count(), 2);

    cluster.ok(0, "network create -d overlay --internal -o dns=false --subnet 10.9.0.0/24 net");
    for n in 0..3 {
        until!(cluster.cli(n, &format!("run -d --net net --ip 10.9.0.1{n} --name c{n} sleep 3600")).success());
        reach(&cluster, n, &format!("c{n}"), "10.9.0.10");
    }
    cluster.ok(2, "explain c0 c1");
    until!(cluster.cli(2, "stats --no-stream --host h1").stdout.contains("c1 "));
    cluster.ok(2, "capture c1 --duration 1s -w /dev/null");
    cluster.ok(0, "check");
    // The tunnel's test takes most of a check's time. Until it ends, only the containers' test reports the two NATs.
    let report = testkit::wait_for("the tunnel's test has a result", || {
        let report = failed_check(&cluster, 1, "");
        assert!(report.contains("both behind NAT"), "{report}");
        report.contains("nat_blocks_tunnel").then_some(report)
    });
    assert!(report.contains("192.168.56.101:4799"), "{report}");
    let explanation = cluster.cli(0, "explain c1 c2");
    assert!(explanation.stdout.contains("both behind NAT"), "{explanation}");

    // The router gets a new address while idle connections to h1 exist.
    router.run("ip", ["address", "flush", "dev", "eth0"]).unwrap();
    router.add_address("eth0", "192.168.56.111/24").unwrap();
    assert_queries_all(&cluster, 2);

    cluster.daemons[0].restart().unwrap();
    cluster.ok(2, "capture c1 --duration 1s -w /dev/null");
    let removal = cluster.cli(0, "cluster remove --force h2");
    assert!(removal.success(), "{removal}");
    assert!(!removal.stderr.contains("h1"), "{removal}");
}

#[test]
fn queries_reach_a_home_through_any_member() {
    let mut underlay = Underlay::new(2);
    let _routers = [add_home(&mut underlay), add_home(&mut underlay)];
    let cluster = managed::form_from(managed::standalone(&underlay, &["--remote-capture"]));
    cluster.ok(0, "network create -d overlay --internal -o dns=false --subnet 10.9.0.0/24 net");
    for n in 1..4 {
        until!(cluster.cli(n, &format!("run -d --net net --name c{n} sleep 3600")).success());
    }
    cluster.ok(3, "capture c2 --duration 1s -w /dev/null");
    let report = failed_check(&cluster, 1, "--peers");
    assert!(report.contains("unencrypted overlay net"), "{report}");

    // The voter has relayed so far. Only the learner remains, and the store is down.
    underlay.connect(0, false);
    cluster.ok(3, "capture c2 --duration 1s -w /dev/null");
}

#[test]
fn member_relays_to_a_firewalled_client_but_only_for_enrolled_hosts() {
    let underlay = Underlay::new(2);
    let cluster = voter_and_client(&underlay, "cluster init");
    filter_input(&cluster, 1, "tcp dport 7947 drop");
    assert_queries_all(&cluster, 0);

    let response = request(&cluster, None, r#""standby""#);
    assert!(response.contains("permission_denied"), "{response}");
    cluster.ok(0, "cluster remove --force h1");
    let response = request(&cluster, Some(&cluster.daemons[1].state_dir().join("cluster")), r#""standby""#);
    assert!(response.contains("does not know this host"), "{response}");
}
