//! How hosts choose, keep and advertise their addresses.

use testkit::{Host, Port, Switch, until};

use super::{attach, reach, token_in};
use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::managed::{self, roles};

fn shell(host: &Host, line: &str) -> String {
    host.run("sh", ["-ec", line]).unwrap().stdout
}

/// Adds the interface `name` with `address`, and routes everything else to `gateway` on it.
fn add_uplink(host: &Host, name: &str, address: &str, gateway: &str) {
    shell(host, &format!("ip link add {name} type veth peer name {name}p; ip link set {name}p up"));
    host.add_address(name, address).unwrap();
    shell(host, &format!("ip link set {name} up; ip route replace default via {gateway}"));
}

fn vtep(cluster: &Cluster<'_>, host: usize) -> String {
    let hosts = cluster.json(host, "host ls");
    hosts.as_array().unwrap().iter().find(|host| host["this"] == true).unwrap()["vtep"].as_str().unwrap().into()
}

/// k3s-io/k3s#72.
#[test]
fn address_that_all_vms_share_is_avoided_and_join_names_a_working_one() {
    let underlay = Underlay::new(2);
    for host in &underlay.hosts {
        add_uplink(host, "nat0", "10.0.2.15/24", "10.0.2.2");
    }
    let cluster = managed::standalone(&underlay, &[]);
    let token = cluster.ok(0, "cluster init -q --advertise nat0");
    let error =
        cluster.assert_fails(1, &format!("cluster join {token}"), &["10.0.2.15", "init --advertise 192.168.56.11"]);
    advice::run(&cluster.daemons[0], &error, "cluster leave");
    assert!(cluster.ok(0, "cluster init").contains("192.168.56.11"));
    managed::join(&cluster, 1);
    assert_eq!(roles(&cluster, 0), ["h0=voter", "h1=learner"]);
}

#[test]
fn temporary_ipv6_address_is_not_chosen() {
    let underlay = Underlay::new(1);
    let host = &underlay.hosts[0];
    shell(
        host,
        "sysctl -w net.ipv6.conf.eth0.disable_ipv6=0 net.ipv6.conf.eth0.use_tempaddr=2
         ip address add fd56::11/64 dev eth0 nodad mngtmpaddr valid_lft 9000 preferred_lft 9000
         ip route add default via fd56::1",
    );
    // The kernel prefers the temporary address once it has passed duplicate address detection.
    until!(!shell(host, "ip route get 2001:db8::1").contains("src fd56::11 "));
    let cluster = managed::standalone(&underlay, &[]);
    let printed = cluster.cli(0, "cluster init");
    assert!(printed.stdout.contains("on fd56::11."), "{printed}");
    assert!(printed.stderr.contains("fd56::11 is a dynamic address"), "{printed}");
}

#[test]
fn daemon_starts_before_its_address_and_keeps_it() {
    let underlay = Underlay::new(2);
    let mut cluster = managed::form(&underlay);
    managed::add_net(&cluster);
    let host = &underlay.hosts[0];
    managed::kill_daemon_and_etcd(&mut cluster, 0);
    shell(host, "ip address flush dev eth0");
    cluster.daemons[0].launch().unwrap();
    // Neither a default route elsewhere nor another address family replaces the missing address.
    add_uplink(host, "wan0", "198.51.100.7/24", "198.51.100.1");
    shell(host, "sysctl -w net.ipv6.conf.eth0.disable_ipv6=0; ip address add fd56::11/64 dev eth0 nodad");
    cluster.daemons[0].restart().unwrap();
    assert_eq!(vtep(&cluster, 0), "192.168.56.11");
    let found = cluster.cli(0, "check --format json").stdout;
    assert!(found.contains("underlay_down"), "{found}");
    assert!(found.contains("--advertise"), "{found}");

    host.add_address("eth0", "192.168.56.11/24").unwrap();
    attach(&cluster, 0);
    reach(&cluster, 1, "c1", "10.9.0.10");
    cluster.converge("net", 2);
}

/// k3s-io/k3s#2434. The router does not let h1 reach its own public address.
#[test]
fn voter_behind_one_to_one_nat_serves_the_store_and_a_plain_overlay() {
    let mut underlay = Underlay::new(1);
    let vpc = Switch::plain().unwrap();
    let router = Host::joined("r", &underlay.switch, "192.168.56.101/24").unwrap();
    router.plug(&vpc, "vpc", &Port::Plain).unwrap();
    router.add_address("vpc", "172.31.0.1/24").unwrap();
    router.forward().unwrap();
    let rules = "table ip nat {
        chain pre { type nat hook prerouting priority dstnat; iifname eth0 dnat to 172.31.0.11; }
        chain post { type nat hook postrouting priority srcnat; oifname eth0 masquerade; }
    }";
    shell(&router, &format!("echo '{rules}' | nft -f -"));
    underlay.hosts.push(Host::joined("h1", &vpc, "172.31.0.11/24").unwrap());
    underlay.hosts[1].add_route("0.0.0.0/0", "172.31.0.1").unwrap();
    let mut cluster = managed::standalone(&underlay, &[]);

    let token = cluster.ok(1, "cluster init -q");
    let error = cluster.assert_fails(0, &format!("cluster join {token}"), &["172.31.0.11:7947", "--advertise"]);
    advice::run(&cluster.daemons[1], &error, "cluster leave");
    cluster.assert_fails(1, "cluster init --advertise 172.31.0.99", &["not assigned"]);
    let printed = advice::run(&cluster.daemons[1], &error.replace("ADDRESS", "192.168.56.101"), "cluster init");
    cluster.ok(0, &format!("cluster join {}", token_in(&printed)));
    assert_eq!(roles(&cluster, 0), ["h0=learner", "h1=voter"]);
    managed::add_net(&cluster);
    reach(&cluster, 0, "c0", "10.9.0.11");
    for host in 0..2 {
        until!(cluster.cli(host, "check --peers").success());
    }

    // A new private address changes nothing for the other hosts.
    managed::kill_daemon_and_etcd(&mut cluster, 1);
    shell(&underlay.hosts[1], "ip address flush dev eth0; ip address add 172.31.0.12/24 dev eth0");
    underlay.hosts[1].add_route("0.0.0.0/0", "172.31.0.1").unwrap();
    shell(&router, &format!("nft flush ruleset; echo '{}' | nft -f -", rules.replace("0.11", "0.12")));
    cluster.daemons[1].launch().unwrap();
    assert_eq!(vtep(&cluster, 1), "192.168.56.101");
    for host in 0..2 {
        attach(&cluster, host);
    }
}
