//! Tests of the managed cluster, with the real etcd.

mod addresses;
mod clients;
mod cut_off;
mod firewall;
mod instructions;
mod joining;
mod membership;
mod nat;
mod one_lan;
mod recovery;
mod repair;
mod revocation;
mod security;
mod slow_disk;

use std::path::Path;
use std::sync::Arc;

use store::{Options, Store};
use testkit::{Output, until};

use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::managed;

/// Creates a cluster of the voter h0 and the client h1.
fn voter_and_client<'h>(underlay: &'h Underlay, init: &str) -> Cluster<'h> {
    let cluster = managed::standalone(underlay, &[]);
    cluster.ok(0, init);
    cluster.ok(1, &format!("cluster join {}", cluster.ok(0, "cluster token -q --client-only")));
    cluster
}

/// Returns the token in the output of `cluster init` or `cluster token`.
fn token_in(printed: &str) -> String {
    printed.split_once("cluster join ").unwrap().1.split_whitespace().next().unwrap().to_owned()
}

/// Sends a request from h1 to h0's cluster port, with the certificate in `credentials` if given.
fn request(cluster: &Cluster<'_>, credentials: Option<&Path>, body: &str) -> String {
    let certificate = credentials.map(|path| format!("-cert {}/host.pem", path.display())).unwrap_or_default();
    let frame = format!("printf '\\0\\0\\{:o}\\{:o}%s' '{body}'", body.len() / 256, body.len() % 256);
    let line = format!("{frame} | openssl s_client -quiet -connect 192.168.56.11:7947 {certificate} | tail -c +5");
    cluster.daemons[1].shell(&line).unwrap().stdout
}

/// Opens the store through h0 as the client `host`, with a copy of its current certificate.
fn client_store(cluster: &Cluster<'_>, host: usize) -> Arc<dyn Store> {
    let daemon = &cluster.daemons[host];
    let directory = daemon.state_dir().join("cluster");
    let (_, identity) = tempfile::NamedTempFile::new_in(daemon.run_dir()).unwrap().keep().unwrap();
    std::fs::copy(directory.join("host.pem"), &identity).unwrap();

    let options = Options {
        ca: Some(directory.join("ca.pem")),
        cert: Some(identity.clone()),
        key: Some(identity),
        client_name: state(cluster, host)["host"]["value"]["id"].as_str().unwrap().into(),
        ..Options::default()
    };
    daemon.host().enter(move || store::open(&"etcds://192.168.56.11:7947".parse().unwrap(), &options).unwrap()).unwrap()
}

fn state(cluster: &Cluster<'_>, host: usize) -> serde_json::Value {
    let path = cluster.daemons[host].state_dir().join("cluster/state.json");
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

/// Returns the value of a key in the store, or an empty string if there is none. Waits until h0's etcd responds.
fn get(cluster: &Cluster<'_>, key: &str) -> String {
    let mut output = None;
    until!(output.insert(etcdctl(cluster, 0, &format!("get trunkline/v1/{key} --print-value-only"))).success());
    output.unwrap().stdout.trim().to_owned()
}

/// Writes a key with the certificate of `host`.
fn put(cluster: &Cluster<'_>, host: usize, key: &str, value: &str) {
    until!(etcdctl(cluster, host, &format!("put trunkline/v1/{key} '{value}'")).success());
}

/// Returns the value that changes with each removal of a host.
fn last_removal(cluster: &Cluster<'_>) -> String {
    get(cluster, "last-removal/")
}

/// Waits until `host` can attach a new container to `net`.
fn attach(cluster: &Cluster<'_>, host: usize) {
    until!(cluster.cli(host, "run --rm --net net true").success());
}

/// Waits until the sandbox `from` on `host` reaches `address`.
fn reach(cluster: &Cluster<'_>, host: usize, from: &str, address: &str) {
    until!(cluster.cli(host, &format!("exec {from} ping -c 1 -W 1 {address}")).success());
}

/// Returns an etcdctl command line for h0's etcd, with the certificate in the directory `credentials`.
fn etcdctl_line(credentials: &Path, arguments: &str) -> String {
    let directory = credentials.display();
    format!(
        "etcdctl --endpoints https://192.168.56.11:7948 --dial-timeout 2s --command-timeout 3s --cacert \
         {directory}/ca.pem --cert {directory}/host.pem --key {directory}/host.pem {arguments}"
    )
}

/// Runs etcdctl against h0's etcd, with the certificate of `host`. It runs on h0, so that the firewall admits it.
fn etcdctl(cluster: &Cluster<'_>, host: usize, arguments: &str) -> Output {
    let credentials = cluster.daemons[host].state_dir().join("cluster");
    cluster.daemons[0].shell(&etcdctl_line(&credentials, arguments)).unwrap()
}

/// Adds nftables rules to the input hook of a host. They are in the table `inet test`.
fn filter_input(cluster: &Cluster<'_>, host: usize, rules: &str) {
    let table = format!("table inet test {{ chain input {{ type filter hook input priority 0; {rules}; }}; }}");
    cluster.daemons[host].host().run("nft", [table]).unwrap();
}
