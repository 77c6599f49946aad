//! Counts the bytes that idle daemons receive from a large store, including keepalives, the audit and metrics scrapes.

use crate::fixtures::cluster::Underlay;
use model::request::{ConnectRequest, EndpointSpec, Target};
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};
use testkit::{ConsulOptions, ConsulServer, Host, Sandbox, StoreServer, TestDaemon, until};

/// The limit for each host, in bytes per second, including IP and TCP headers.
const LIMIT: u64 = 1000;
/// Covers the first audit and the timeout of a Consul blocking query.
const PERIOD: Duration = Duration::from_secs(66);

#[test]
fn idle_hosts_read_little_from_etcd() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    assert_idle_reads(&underlay, &etcd.url());
}

#[test]
fn idle_hosts_read_little_from_consul() {
    let underlay = Underlay::new(2);
    let consul = ConsulServer::start_with(underlay.site(0), ConsulOptions::default()).unwrap();
    assert_idle_reads(&underlay, &consul.url());
}

/// One host uses the network and the other does not. A single read of the network's endpoints would exceed the limit.
fn assert_idle_reads(underlay: &Underlay, store: &str) {
    let start = |host| {
        let arguments = ["--store", store, "--advertise", "eth0", "--host-name", Host::name(host)];
        TestDaemon::start_with(host, &arguments).unwrap()
    };
    let daemons: Vec<TestDaemon<'_>> = underlay.hosts.iter().map(start).collect();
    let network = ["network", "create", "-d", "overlay", "--internal", "--subnet", "10.9.0.0/24", "net"];
    until!(daemons[0].cli(network).unwrap().success());
    let mut client = api::Client::connect(&daemons[0].socket()).unwrap();
    let sandboxes: Vec<Sandbox> = (0..60).map(|_| Sandbox::new().unwrap()).collect();
    for sandbox in &sandboxes {
        // Long aliases make a few endpoints as large as many.
        let aliases = (0..30).map(|n| format!("{}{n}", "a".repeat(60))).collect();
        let endpoint = EndpointSpec { network: "net".into(), aliases, ..EndpointSpec::default() };
        let request = ConnectRequest { target: Target::Path(sandbox.path()), endpoint, define: None };
        client.send(&api::call::connect("net", &request)).unwrap();
    }
    // Let the watches deliver the last attach.
    std::thread::sleep(Duration::from_secs(2));

    let counter = "table ip idle { chain in { type filter hook input priority 0; ip saddr 192.168.56.5 counter; }; }";
    let started = Instant::now();
    underlay.hosts.iter().for_each(|host| drop(host.run("nft", [counter]).unwrap()));
    while started.elapsed() < PERIOD {
        for daemon in &daemons {
            let mut metrics = String::new();
            let socket = UnixStream::connect(daemon.socket()).unwrap();
            api::get(socket, "/metrics").unwrap().read_to_string(&mut metrics).unwrap();
            assert!(metrics.contains("trunkline_degraded"), "{metrics}");
        }
        std::thread::sleep(PERIOD / 6);
    }
    for host in &underlay.hosts {
        let table = host.run("nft", ["list table ip idle"]).unwrap().stdout;
        let bytes: u64 = table.split_whitespace().skip_while(|word| *word != "bytes").nth(1).unwrap().parse().unwrap();
        let rate = bytes / started.elapsed().as_secs();
        println!("{} reads {rate} B/s from {store}", host.name());
        assert!((1..LIMIT).contains(&rate), "{} reads {rate} B/s", host.name());
    }
}
