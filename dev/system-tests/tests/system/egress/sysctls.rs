//! Tests that egress leaves the host's sysctls as it found them.

use crate::fixtures::cluster::{Cluster, Underlay};

#[test]
fn sysctls_change_only_while_needed_and_survive_restart() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let host = &underlay.hosts[0];
    let mut cluster = Cluster::start(&underlay, &etcd);
    // The kernel overwrites the last three settings when the global forwarding settings change.
    for (key, value) in [
        ("ipv6/conf/eth0/accept_ra", "1"),
        ("ipv4/conf/all/accept_redirects", "0"),
        ("ipv4/conf/lo/forwarding", "1"),
        ("ipv6/conf/lo/forwarding", "1"),
    ] {
        host.sysctl(&format!("net/{key}"), value).unwrap();
    }
    let list = "cd /proc/sys/net && grep -rs '' ipv4/ip_forward ipv[46]/conf/all ipv[46]/conf/default ipv[46]/conf/lo \
                ipv[46]/conf/eth0 | sort";
    let sysctls = || host.run("sh", ["-c", list]).unwrap().stdout;
    let before = sysctls();
    let changed = |family: &str| {
        let is_changed = |line: &&str| line.starts_with(family) && !before.lines().any(|old| old == *line);
        sysctls().lines().filter(is_changed).map(str::to_owned).collect::<Vec<_>>()
    };
    cluster.ok(0, "network create -d overlay --subnet 10.9.0.0/24 four");
    cluster.ok(0, "network create -d overlay --ipv6 --subnet 10.10.0.0/24 six");
    cluster.ok(0, "run -d --net four --name a sleep 3600");
    assert_eq!(changed("ipv6"), [""; 0]);
    cluster.ok(0, "run -d --net six --name b sleep 3600");
    assert_eq!(changed("ipv6"), ["ipv6/conf/all/forwarding:2"]);
    cluster.daemons[0].restart().unwrap();
    cluster.ok(0, "rm -f b");
    assert_eq!(changed("ipv6"), [""; 0]);
    assert_eq!(testkit::own_links(cluster.ok(0, "parent ls -q").lines()), ["eth0"]);
    cluster.ok(0, "rm -f a");
    assert_eq!(changed("ip"), [""; 0]);
}
