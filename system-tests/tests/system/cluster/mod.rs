//! Tests of the managed cluster, with the real etcd.

mod joining;
mod membership;
mod recovery;
mod security;

use crate::fixtures::cluster::Cluster;
use testkit::{Output, until};

/// Waits until `host` can attach a new container to `net`.
fn attach(cluster: &Cluster<'_>, host: usize) {
    until!(cluster.cli(host, "run --rm --net net true").success());
}

/// Waits until the sandbox `from` on `host` reaches `address`.
fn reach(cluster: &Cluster<'_>, host: usize, from: &str, address: &str) {
    until!(cluster.cli(host, &format!("exec {from} ping -c 1 -W 1 {address}")).success());
}

/// Returns an etcdctl command line for h0's etcd, with the certificate in the directory `credentials`.
fn etcdctl_line(credentials: &std::path::Path, arguments: &str) -> String {
    let directory = credentials.display();
    format!(
        "etcdctl --endpoints https://192.168.56.11:7948 --dial-timeout 2s --command-timeout 3s --cacert \
         {directory}/ca.pem --cert {directory}/host.pem --key {directory}/host.pem {arguments}"
    )
}

/// Runs etcdctl against h0's etcd, with the certificate of `host`.
fn etcdctl(cluster: &Cluster<'_>, host: usize, arguments: &str) -> Output {
    let daemon = &cluster.daemons[host];
    daemon.shell(&etcdctl_line(&daemon.state_dir().join("cluster"), arguments)).unwrap()
}

/// Adds nftables rules to the input hook of a host. They are in the table `inet test`.
fn filter_input(cluster: &Cluster<'_>, host: usize, rules: &str) {
    let table = format!("table inet test {{ chain input {{ type filter hook input priority 0; {rules}; }}; }}");
    cluster.daemons[host].host().run("nft", [table]).unwrap();
}
