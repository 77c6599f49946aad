//! Tests of an overlay that spans two Docker hosts with a shared etcd.

mod article;
mod by_name;
mod host_cost;
mod mss;
mod neighbors;
mod outage;
mod restored_host;

use std::net::UdpSocket;

use serde_json::Value;
use testkit::{EtcdCluster, Sandbox, until};

use crate::fixtures::cluster::Underlay;
use crate::fixtures::docker::DockerHost;

const OVERLAY: &str = "network create -d trunkline-overlay --ipam-driver trunkline";

fn node<'h>(underlay: &'h Underlay, etcd: &EtcdCluster<'_>, n: usize) -> DockerHost<'h> {
    let store = format!("etcd://{}", etcd.addresses());
    let host = &underlay.hosts[n];
    DockerHost::start_with(host, &["--store", &store, "--advertise", "eth0", "--host-name", host.name()])
}

#[test]
fn docker_hosts_share_pool_and_have_egress() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut nodes = [node(&underlay, &etcd, 0), node(&underlay, &etcd, 1)];
    // Create the overlay with Trunkline and bind both Docker hosts to it.
    nodes[0].ok("network create -d overlay --subnet 10.9.0.0/28 app");
    until("the network is known", || nodes[1].daemon.cli(["network", "inspect", "app"]).unwrap().success());
    for node in &nodes {
        node.docker(&format!("{OVERLAY} --ipam-opt network=app -o network=app app"));
    }
    // Ten containers started concurrently on two hosts get distinct addresses from a pool of 13.
    std::thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(move || (0..5).for_each(|n| node.start_container("--net app", &format!("c{n}"))));
        }
    });
    let all = nodes[0].inspect("app")["peers"].as_u64();
    until!("all endpoints are listed", nodes[0].json("endpoint ls").as_array().unwrap().len() == 10);
    let mut addresses: Vec<String> =
        nodes[0].endpoints().iter().map(|e| e["addresses"][0].as_str().unwrap().to_owned()).collect();
    addresses.sort();
    addresses.dedup();
    assert_eq!(addresses.len(), 10, "{addresses:?} {all:?}");
    let other = nodes[1].docker("inspect -f {{.NetworkSettings.Networks.app.IPAddress}} c4");
    nodes[0].ping("c0", &other);
    // Egress traffic uses Docker's gateway bridge.
    assert!(nodes[0].inside("c0", "ip route").contains("default via 172."), "{}", nodes[0].inside("c0", "ip route"));
    nodes[0].ping("c0", "192.168.56.12");
    // Killing both daemons on one host does not interrupt container traffic.
    nodes[0].daemon.kill9().unwrap();
    nodes[0].dockerd.kill9().unwrap();
    nodes[0].daemon.launch().unwrap();
    nodes[1].ping("c4", "10.9.0.2");
    nodes[0].dockerd.launch().unwrap();
    until!("Docker has cleaned up", nodes[0].endpoints().iter().all(|e| e["host_name"] == "h1"));
    nodes[0].docker("start c0 c1 c2 c3 c4");
    nodes[0].ping("c0", &other);
    for node in &nodes {
        node.check();
        node.docker("rm -f c0 c1 c2 c3 c4");
        node.docker("network rm app");
    }
    until!("all endpoints are removed", nodes[0].endpoints().is_empty() && nodes[1].endpoints().is_empty());
    nodes[0].ok("network rm app");
    // No address was leaked.
    assert_eq!(nodes[0].json("gc"), Value::Array(Vec::new()));
    nodes.iter().for_each(DockerHost::check);
}

/// Opens the network namespace of a Docker container.
fn namespace(node: &DockerHost<'_>, container: &str) -> Sandbox {
    let pid = node.docker(&format!("inspect -f {{{{.State.Pid}}}} {container}"));
    Sandbox::open(format!("/proc/{pid}/ns/net").as_ref()).unwrap()
}

#[test]
fn docker_containers_cannot_use_vxlan_port() {
    assert_tunnel_port_is_closed("", 4789);
}

#[test]
fn docker_containers_cannot_use_wireguard_port() {
    assert_tunnel_port_is_closed("-o encrypted=true", 4799);
}

fn assert_tunnel_port_is_closed(options: &str, tunnel: u16) {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let store = format!("etcd://{}", etcd.addresses());
    let flags = ["--store", &store, "--advertise", "eth0", "--host-name", "h1"];
    let _other = testkit::TestDaemon::start_with(&underlay.hosts[1], &flags).unwrap();
    let node = node(&underlay, &etcd, 0);
    // These sockets simulate the other host's tunnel. VXLAN sends from a different port for each flow.
    let [first, second, peer_tunnel] = [40000, 40001, tunnel]
        .map(|port| underlay.hosts[1].enter(|| UdpSocket::bind(("192.168.56.12", port)).unwrap()).unwrap());
    let bind =
        |container, port| namespace(&node, container).enter(|| UdpSocket::bind(("0.0.0.0", port)).unwrap()).unwrap();
    node.docker("network create plain");
    node.start_container("--net plain", "early");
    // Take the port before the host has an overlay.
    let early = bind("early", tunnel);
    early.send_to(b"early", first.local_addr().unwrap()).unwrap();
    assert_eq!(first.recv_from(&mut [0; 8]).unwrap().1.port(), tunnel);
    node.docker(&format!("{OVERLAY} {options} --subnet 10.9.0.0/24 app"));
    node.start_container("--net app", "late");
    for (container, attacker, peer) in [("early", early, first), ("late", bind("late", tunnel), second)] {
        let ordinary = bind(container, 5000);
        attacker.send_to(b"capture", peer.local_addr().unwrap()).unwrap();
        ordinary.send_to(b"inject", ("192.168.56.12", tunnel)).unwrap();
        ordinary.send_to(b"ordinary", peer.local_addr().unwrap()).unwrap();
        let (length, from) = peer.recv_from(&mut [0; 16]).unwrap();
        assert_eq!(length, "ordinary".len(), "{container}");
        peer.send_to(b"overlay packet", ("192.168.56.11", tunnel)).unwrap();
        peer.send_to(b"reply", from).unwrap();
        ordinary.recv(&mut [0; 16]).unwrap();
        for socket in [&attacker, &peer_tunnel] {
            socket.set_nonblocking(true).unwrap();
            assert!(socket.recv(&mut [0; 16]).is_err(), "{container}: {socket:?}");
        }
    }
    // The rules disappear with the cluster's last overlay.
    let is_guarded = || node.host.output("nft", ["list table inet trunkline-vxlan"]).unwrap().success();
    assert!(is_guarded());
    node.docker("rm -f late");
    node.docker("network rm app");
    until!(!is_guarded());
}

#[test]
fn overlay_containers_reach_only_published_ports_of_docker_networks() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let node = node(&underlay, &etcd, 0);
    node.ok("network create -d overlay --subnet 10.9.0.0/24 app");
    node.ok("run -d --net app --name c sleep 3600");
    let client = format!("/proc/{}/ns/net", node.json("ps")[0]["pid"]);
    let client = Sandbox::open(client.as_ref()).unwrap().enter(|| UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
    // Docker's networks come later, and one has a bridge name that does not reveal its owner.
    node.docker("network create --subnet 172.20.0.0/24 -o com.docker.network.bridge.name=custom plain");
    node.start_container("--net plain --ip 172.20.0.2 -p 8080:80/udp", "server");
    let [private, public] =
        [81, 80].map(|port| namespace(&node, "server").enter(|| UdpSocket::bind(("0.0.0.0", port)).unwrap()).unwrap());
    assert!(!node.daemon.cli("exec c ping -c 1 -W 1 172.20.0.2".split(' ')).unwrap().success());
    client.send_to(b"private", "172.20.0.2:81").unwrap();
    client.send_to(b"public", "192.168.56.11:8080").unwrap();
    public.recv(&mut [0; 8]).unwrap();
    private.set_nonblocking(true).unwrap();
    assert!(private.recv(&mut [0; 8]).is_err());
}
