//! Clients use the store only through a member, and through any of them.

use rustix::process::{Pid, Signal, kill_process};
use testkit::until;

use super::{attach, etcdctl, filter_input, get, reach, voter_and_client};
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::managed;

/// Encodes a short length-delimited protobuf field.
fn field(number: u8, data: &[u8]) -> Vec<u8> {
    [&[(number << 3) | 2, data.len() as u8], data].concat()
}

/// Calls a method of etcd on each of h0's ports, with the certificate of `host`, from an admitted address.
fn call_etcd(cluster: &Cluster<'_>, host: usize, method: &str, message: &[u8]) {
    let daemon = &cluster.daemons[host];
    let body = cluster.daemons[0].run_dir().join("request");
    std::fs::write(&body, [&[0, 0, 0, 0, message.len() as u8], message].concat()).unwrap();

    for port in [7947, 7948, 7949] {
        let line = format!(
            "curl -sk -m 20 --http2 -E {}/cluster/host.pem -H 'content-type: application/grpc' \
             -H 'te: trailers' --data-binary @{} -o /dev/null https://192.168.56.11:{port}/etcdserverpb.{method}",
            daemon.state_dir().display(),
            body.display()
        );
        cluster.daemons[0].shell(&line).unwrap();
    }
}

/// GHSA-rfx7-8w68-q57q.
#[test]
fn client_cannot_write_in_a_nested_transaction() {
    let underlay = Underlay::new(2);
    let cluster = voter_and_client(&underlay, "cluster init");
    let put = [field(1, b"trunkline/v1/policy/"), field(2, b"forged")].concat();
    let nested = field(2, &field(4, &field(2, &field(2, &put))));

    call_etcd(&cluster, 1, "KV/Txn", &nested);
    assert_eq!(get(&cluster, "policy/"), "");
    call_etcd(&cluster, 0, "KV/Txn", &nested);
    assert_eq!(get(&cluster, "policy/"), "forged", "the same request works for a member");
}

#[test]
fn client_cannot_stop_the_store_with_an_alarm() {
    let underlay = Underlay::new(2);
    let cluster = voter_and_client(&underlay, "cluster init");
    let activate_corrupt = [8, 1, 16, 1, 24, 2];

    call_etcd(&cluster, 1, "Maintenance/Alarm", &activate_corrupt);
    assert_eq!(etcdctl(&cluster, 0, "alarm list").stdout, "");
    cluster.ok(0, "cluster remove h1");

    // The same request works for a member.
    call_etcd(&cluster, 0, "Maintenance/Alarm", &activate_corrupt);
    until!(etcdctl(&cluster, 0, "alarm list").stdout.contains("CORRUPT"));
}

/// Waits until h3 uses the store through only one member, and returns it. It also awaits queries from each member.
fn member_in_use(cluster: &Cluster<'_>) -> usize {
    let mut members = Vec::new();
    until!({
        let sockets = cluster.daemons[3].shell("ss -Htn state established dport = 7947").unwrap().stdout;
        members = (0..3).filter(|n| sockets.matches(&format!(".{}:7947", 11 + n)).count() > 1).collect();
        members.len() == 1
    });
    members[0]
}

/// Checks that h3 writes and watches without the member `lost`.
fn assert_client_works(cluster: &Cluster<'_>, lost: usize, network: &str) {
    attach(cluster, 3);
    let other = (lost + 1) % 3;
    attach(cluster, other);
    cluster.ok(other, &format!("network create -d overlay --internal {network}"));
    until!(cluster.ok(3, "network ls").contains(network));
}

#[test]
fn client_survives_a_member_that_hangs_is_cut_off_or_dies() {
    let underlay = Underlay::new(4);
    let mut cluster = managed::form(&underlay);
    filter_input(&cluster, 3, "tcp sport 7948 drop");
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    until!(cluster.cli(3, "run -d --net net --ip 10.9.0.13 --name c3 sleep 3600").success());

    let frozen = member_in_use(&cluster);
    let pid = Pid::from_raw(cluster.daemons[frozen].pid().unwrap().cast_signed()).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    assert_client_works(&cluster, frozen, "after-hang");
    kill_process(pid, Signal::CONT).unwrap();

    // The client still reaches this member, but the other voters do not.
    let isolated = member_in_use(&cluster);
    filter_input(&cluster, isolated, "iifname eth0 ip saddr 192.168.56.11-192.168.56.13 drop");
    assert_client_works(&cluster, isolated, "after-partition");
    underlay.hosts[isolated].run("nft", ["delete table inet test"]).unwrap();

    let dead = member_in_use(&cluster);
    managed::kill_daemon_and_etcd(&mut cluster, dead);
    assert_client_works(&cluster, dead, "after-death");
    cluster.ok((dead + 1) % 3, "run -d --net net --ip 10.9.0.20 --name new sleep 3600");
    reach(&cluster, 3, "c3", "10.9.0.20");
}
