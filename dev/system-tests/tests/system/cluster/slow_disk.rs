//! A voter whose disk is slow is neither abandoned nor reported as down.

use testkit::until;

use super::{attach, voter_and_client};
use crate::fixtures::cluster::Underlay;
use crate::fixtures::managed;

/// k3s-io/k3s#14479.
#[test]
fn slow_disk_is_named_and_containers_still_start() {
    let underlay = Underlay::new(2);
    let cluster = voter_and_client(&underlay, "cluster init");
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    cluster.wait_for_network(1, "net");

    let etcd = managed::etcd_pid(&cluster.daemons[0]).unwrap().as_raw_nonzero();
    let line = format!("-fqq -o /dev/null -p {etcd} -e trace=fdatasync -e inject=fdatasync:delay_exit=2500000");
    let voter = &underlay.hosts[0];
    let mut strace = voter.spawn(voter.command("strace", line.split(' '))).unwrap();
    until!(!std::fs::read_to_string(format!("/proc/{etcd}/status")).unwrap().contains("TracerPid:\t0"));

    for host in 0..2 {
        cluster.ok(host, "run -d --net net sleep 3600");
        let printed = cluster.cli(host, "check").stdout;
        assert!(printed.contains("etcd on voter h0 has a slow disk"), "{printed}");
        assert!(printed.contains("[store_disk_slow]"), "{printed}");
        assert!(!printed.contains("store_member_down"), "{printed}");
    }
    let status = cluster.ok(1, "cluster status");
    assert!(status.contains("slow disk"), "{status}");

    strace.kill().unwrap();
    strace.wait().unwrap();
    attach(&cluster, 1);
    cluster.converge("net", 2);
}
