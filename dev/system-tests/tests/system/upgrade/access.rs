//! Tests who can connect after an upgrade, to containers and under policies that the older version has stored.

use std::net::{IpAddr, SocketAddr};

use testkit::{Sandbox, TestDaemon, until, wait_for};

use super::versions;
use crate::fixtures::docker::{DockerHost, PLUGINS};
use crate::fixtures::dual_stack::{self, DualStackLan};
use crate::fixtures::exchange::{self, tcp};

/// The older version reads the empty `from:` as everyone. The current one would refuse this file.
const POLICY: &str = "\
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  containerSelector: {matchNames: [db]}
  ingress:
    - from:
      ports: [{port: 5432}]
";
const OTHER_POLICY: &str = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: other}, \
                            spec: {containerSelector: {matchNames: [other]}}}";

fn start_older(lan: &DualStackLan) -> DockerHost<'_> {
    let [older, _] = versions();
    let node = DockerHost::with_daemon(TestDaemon::start_program_with(&lan.host, &older, &PLUGINS).unwrap());
    node.docker(
        "network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0 -o accept_ra=true \
         --subnet 192.168.1.0/24 --gateway 192.168.1.1 --ip-range 192.168.1.208/28 lan",
    );
    node
}

fn upgrade(node: &mut DockerHost<'_>) {
    let [_, newer] = versions();
    node.daemon.restart_as(&newer).unwrap();
    // This start reads whatever the first one has rewritten.
    node.daemon.restart().unwrap();
}

fn container(node: &DockerHost<'_>, name: &str) -> Sandbox {
    exchange::namespace(&node.docker(&format!("inspect -f {{{{.State.Pid}}}} {name}")))
}

fn apply(node: &DockerHost<'_>, policy: &str) {
    let applied = node.daemon.shell(&format!("echo '{policy}' | trunkline policy apply -f -")).unwrap();
    assert!(applied.success(), "{applied}");
}

#[test]
fn stored_policy_with_an_empty_from_keeps_its_meaning() {
    let lan = DualStackLan::new();
    let laptop = Sandbox::open(&lan.laptop.path()).unwrap();
    let mut node = start_older(&lan);
    node.start_container("--net lan --ip 192.168.1.5 --stop-timeout 0", "db");
    // A version that refuses the empty key has stored the explicit form instead.
    if !node.daemon.shell(&format!("echo '{POLICY}' | trunkline policy apply -f -")).unwrap().success() {
        apply(&node, &POLICY.replace("from:", "from: []"));
    }

    let assert_only_the_listed_port_is_open = |node: &DockerHost<'_>| {
        let db = container(node, "db");
        until!(tcp(&laptop, "192.168.1.5:5432".parse().unwrap(), &db, 5432).is_some());
        assert_eq!(tcp(&laptop, "192.168.1.5:22".parse().unwrap(), &db, 22), None);
    };
    assert_only_the_listed_port_is_open(&node);

    upgrade(&mut node);
    assert_only_the_listed_port_is_open(&node);

    // All policies share one record, which this rewrites. The new interface then gets its rules from that record.
    apply(&node, OTHER_POLICY);
    node.docker("restart db");
    assert_only_the_listed_port_is_open(&node);
}

#[test]
fn restarted_container_is_not_isolated_for_a_label_that_cannot_match() {
    let lan = DualStackLan::new();
    let laptop = Sandbox::open(&lan.laptop.path()).unwrap();
    let mut node = start_older(&lan);
    node.start_container(
        "--net lan --ip 192.168.1.5 --stop-timeout 0 -l routing.key=orders.* -l dbPass=hunter2",
        "audit",
    );
    until!(node.ok("endpoint ls --format json").contains("dbPass"));
    apply(&node, &OTHER_POLICY.replace("matchNames: [other]", "matchLabels: {routing.key: orders.created.eu}"));

    upgrade(&mut node);
    node.docker("restart audit");
    until!(tcp(&laptop, "192.168.1.5:22".parse().unwrap(), &container(&node, "audit"), 22).is_some());
    until!(!node.ok("endpoint ls --format json").contains("hunter2"));
}

fn router_address(node: &DockerHost<'_>, name: &str) -> IpAddr {
    let listing = || node.inside(name, "ip -6 -o address");
    wait_for("a SLAAC address", || dual_stack::addresses(&listing()).first().copied())
}

#[test]
fn ipv4_mapping_stays_open_to_the_lan_and_closes_to_the_internet() {
    let lan = DualStackLan::new();
    // The visitor's own unique local address would count as part of the LAN.
    lan.visitor.add_address("eth0", "2001:db8:2::7/64").unwrap();
    lan.visitor.run("ip", "route add fd00:1::/64 via fd00:2::1 src 2001:db8:2::7".split(' ')).unwrap();
    lan.router.add_route("2001:db8:2::/64", "fd00:2::7").unwrap();
    let [laptop, visitor] = [&lan.laptop, &lan.visitor].map(|host| Sandbox::open(&host.path()).unwrap());

    let mut node = start_older(&lan);
    node.start_container("--net lan --ip 192.168.1.5 --stop-timeout 0 -p 0.0.0.0:8080:80 -p 8443:443", "web");
    let assert_reachable = |node: &DockerHost<'_>| {
        let web = container(node, "web");
        let address = router_address(node, "web");
        until!(tcp(&laptop, "192.168.1.5:8080".parse().unwrap(), &web, 80).is_some());
        until!(tcp(&laptop, SocketAddr::new(address, 8080), &web, 80).is_some());
        until!(tcp(&visitor, SocketAddr::new(address, 8443), &web, 443).is_some());
    };
    assert_reachable(&node);

    upgrade(&mut node);
    assert_reachable(&node);
    // The older version's record lacks the mapping's address, so the daemon first has to read it from Docker.
    let mapped = SocketAddr::new(router_address(&node, "web"), 8080);
    until!(tcp(&visitor, mapped, &container(&node, "web"), 80).is_none());
    assert_reachable(&node);
    node.check();
}
