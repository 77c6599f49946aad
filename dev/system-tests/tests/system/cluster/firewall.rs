//! Who can open a connection to etcd's ports.

use testkit::{Dockerd, Host, until};

use super::attach;
use crate::fixtures::cluster::Underlay;
use crate::fixtures::managed::{self, roles};

const VOTER: &str = "192.168.56.11";
const LEARNER: &str = "192.168.56.12";

/// Returns which of the cluster port and etcd's two ports accept a connection. `prefix` runs the client on `host`.
fn open_ports(host: &Host, prefix: &str, address: &str) -> Vec<u16> {
    let connects = |port: &u16| {
        let line = format!("{prefix} timeout 20 bash -c 'exec 3<>/dev/tcp/{address}/{port}'");
        host.output("sh", ["-c", &line]).unwrap().success()
    };
    [7947, 7948, 7949].into_iter().filter(connects).collect()
}

#[test]
fn only_members_can_connect_to_etcd() {
    let underlay = Underlay::new(3);
    let [voter, learner, client] = &underlay.hosts[..] else { unreachable!() };
    let mut cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, "cluster init");
    managed::join(&cluster, 1);
    cluster.ok(2, &format!("cluster join {}", cluster.ok(0, "cluster token -q --client-only")));
    assert_eq!(roles(&cluster, 0), ["h0=voter", "h1=learner", "h2=client"]);

    let dockerd = Dockerd::start(voter).unwrap();
    let docker = |line: &str| dockerd.docker(line.split(' ')).unwrap().stdout;
    docker("network create br");
    docker("run -d --net br --name evil busybox sleep 3600");
    let in_container = format!("nsenter -n -t {}", docker("inspect -f {{.State.Pid}} evil").trim());

    // The cluster port shows that a sender has a path.
    for member in [VOTER, LEARNER] {
        until!(open_ports(voter, "", member) == [7947, 7948, 7949]);
        assert_eq!(open_ports(&underlay.store, "", member), [7947], "a stranger");
        assert_eq!(open_ports(client, "", member), [7947], "a client");
        assert_eq!(open_ports(voter, &in_container, member), [7947], "a member's container");
        assert_eq!(open_ports(voter, "setpriv --reuid 12345 --clear-groups", member), [7947], "a member's user");
    }

    // The rules need no daemon, and a running one restores them.
    cluster.daemons[0].kill9().unwrap();
    assert_eq!(open_ports(learner, "", VOTER), [7948, 7949]);
    assert_eq!(open_ports(client, "", VOTER), [0; 0]);
    cluster.daemons[0].launch().unwrap();

    voter.run("nft", ["delete table inet trunkline-store"]).unwrap();
    until!(open_ports(client, "", VOTER) == [7947]);
    until!(cluster.cli(0, "check").success());
    cluster.ok(1, "cluster leave");
    assert!(!learner.run("nft", ["list tables"]).unwrap().stdout.contains("trunkline-store"));
    until!(open_ports(learner, "", VOTER) == [7947]);
}

#[test]
fn member_is_admitted_from_the_address_that_it_really_uses() {
    let underlay = Underlay::new(2);
    let learner = &underlay.hosts[1];
    let send_from = |address: &str| {
        learner.add_address("eth0", &format!("{address}/24")).unwrap();
        learner.run("ip", format!("route replace {VOTER} dev eth0 src {address}").split(' ')).unwrap();
    };
    let mut cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, "cluster init");
    send_from("192.168.56.112");
    cluster.ok(1, &format!("cluster join --advertise {LEARNER} {}", cluster.ok(0, "cluster token -q")));
    assert_eq!(roles(&cluster, 0), ["h0=voter", "h1=learner"]);

    send_from("192.168.56.113");
    until!(open_ports(learner, "", VOTER) == [7947, 7948, 7949]);
    managed::power_off(&mut cluster, 0);
    cluster.daemons[0].launch().unwrap();
    until!(cluster.cli(1, "network create -d overlay --internal --subnet 10.9.0.0/24 net").success());
    attach(&cluster, 1);
}

#[test]
fn etcd_runs_without_its_rules_and_check_reports_that() {
    let underlay = Underlay::new(1);
    let cluster = managed::standalone(&underlay, &[]);
    // Each host has its own mount namespace.
    underlay.hosts[0].run("sh", ["-c", "mount --bind /bin/false $(which nft)"]).unwrap();
    cluster.ok(0, "cluster init");

    let check = cluster.cli(0, "check --format json");
    assert!(!check.success(), "{check}");
    assert!(check.stdout.contains("store_unprotected"), "{check}");
}
