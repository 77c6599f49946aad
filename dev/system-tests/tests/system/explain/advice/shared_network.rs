//! Two containers that share a network, and a request for an address or a name outside of it.

use testkit::{DnsServer, Dockerd, TestDaemon, until};

use super::{MACVLAN, OVERLAY, Questions, RANGE, SERVER};
use crate::fixtures::docker::{DockerHost, PLUGINS};
use crate::fixtures::dual_stack::DualStackLan;

#[test]
fn other_network_of_the_destination() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(&format!("{OVERLAY} --subnet 10.10.0.0/24 front"));
    node.docker(&format!("{OVERLAY} --subnet 10.20.0.0/24 --internal back"));
    node.docker(&format!("{MACVLAN} {RANGE} home"));
    node.docker("network create --subnet 172.30.0.0/24 inner");
    node.docker(&format!("run -d --name api --net front --network-alias shop --ip 10.10.0.9 {SERVER}"));
    for connection in ["--ip 10.20.0.9 back", "--ip 192.168.1.70 home", "--ip 172.30.0.9 inner"] {
        node.docker(&format!("network connect {connection} api"));
    }
    for (network, name) in [("back", "worker"), ("front", "proxy"), ("inner", "job")] {
        node.start_container(&format!("--net {network}"), name);
        until!(node.daemon.cli(["explain", name, "api:80"]).unwrap().success());
    }

    let questions = Questions::new(&node.daemon);
    let on_back = ["both are on", "api.back", "10.20.0.9"];
    questions.expect("worker api.front:80", "isolated", &on_back);
    questions.expect("worker 172.30.0.9:80", "no_route", &on_back);
    questions.expect("worker 192.168.1.70:80", "no_route", &on_back);
    questions.expect("worker http://shop", "dns_name_not_found", &on_back);
    questions.expect("proxy 192.168.1.70:80", "isolated", &["both are on", "api.front"]);
    questions.expect("job api.front:80", "isolated", &["both are on", "api:80 (172.30.0.9)"]);
    questions.expect("--dns job shop", "dns_name_not_found", &["both are on", "api (172.30.0.9)"]);
    for path in ["worker api.back:80", "proxy api.front:80", "job api:80"] {
        questions.expect(path, "reachable", &[]);
    }
    questions.finish();
}

#[test]
fn published_port_without_dockers_proxy() {
    let lan = DualStackLan::new();
    let daemon = TestDaemon::start_with(&lan.host, &PLUGINS).unwrap();
    let flags = ["--host", "unix:///run/docker.sock", "--userland-proxy=false"];
    let node = DockerHost { host: &lan.host, dockerd: Dockerd::start_with(&lan.host, &flags).unwrap(), daemon };
    let _dns = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker(&format!("{OVERLAY} --subnet 10.9.0.0/24 app"));
    node.docker(&format!("{OVERLAY} --subnet 10.8.0.0/24 other"));
    node.docker(&format!("run -d --name api --net app --ip 10.9.0.9 -p 8081:80 {SERVER}"));
    node.start_container("--net app", "client");
    node.start_container("--net other", "stranger");
    until!(node.daemon.cli(["explain", "client", "api:80"]).unwrap().success());

    let questions = Questions::new(&node.daemon);
    let limit = "ports published on their own host";
    questions.expect("client 192.168.1.10:8081", "isolated", &[limit, "api.app:80", "both are on"]);
    questions.expect("stranger 192.168.1.10:8081", "isolated", &[limit, "Connect stranger to network app"]);
    questions.expect("api 192.168.1.10:8081", "isolated", &[limit, "localhost"]);
    questions.finish();
}
