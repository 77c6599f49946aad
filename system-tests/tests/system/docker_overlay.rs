//! Tests of an overlay that spans two Docker hosts with a shared etcd.

use crate::fixtures::cluster::Underlay;
use crate::fixtures::docker::DockerHost;
use serde_json::Value;
use testkit::{EtcdCluster, until};

const OVERLAY: &str = "network create -d trunkline-overlay --ipam-driver trunkline";

fn node<'h>(underlay: &'h Underlay, etcd: &EtcdCluster<'_>, n: usize) -> DockerHost<'h> {
    let store = format!("etcd://{}", etcd.addresses());
    let host = &underlay.hosts[n];
    DockerHost::start_with(host, &["--store", &store, "--advertise", "eth0", "--host-name", host.name()])
}

/// Runs a command in the overlay's network namespace and returns stdout.
fn run_in_overlay(node: &DockerHost<'_>, network: &str, command: &str) -> String {
    let netns = node.inspect(network)["netns"].as_str().unwrap().to_owned();
    node.host.run("sh", ["-c", &format!("nsenter --net={netns} {command}")]).unwrap().stdout
}

#[test]
fn overlay_walkthrough_works_with_docker() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let nodes = [node(&underlay, &etcd, 0), node(&underlay, &etcd, 1)];
    let [docker0, docker1] = &nodes;
    docker0.docker(&format!("{OVERLAY} --internal --subnet 192.168.0.0/24 -o name=demonet demonet"));
    docker0.start_container("--net demonet --ip 192.168.0.100", "C0");
    // Bind a Docker network on the second host to the same overlay.
    until("the network is known", || docker1.daemon.cli(["network", "inspect", "demonet"]).unwrap().success());
    // Docker allows `--ip` only on networks that were created with `--subnet`.
    docker1.docker(&format!(
        "{OVERLAY} --internal --subnet 192.168.0.0/24 --ipam-opt network=demonet -o network=demonet demonet"
    ));
    docker1.start_container("--net demonet --ip 192.168.0.2", "C2");
    docker1.ping("C2", "192.168.0.100");
    docker0.ping("C0", "192.168.0.2");
    // The hosts are connected by VXLAN with VNI 256.
    let links = run_in_overlay(docker1, "demonet", "ip -d link show vxlan0");
    assert!(links.contains("vxlan id 256") && links.contains("dstport 4789") && links.contains("mtu 1450"), "{links}");
    // Neighbor and FDB entries are installed before any traffic flows, and ARP is answered by proxy.
    docker0.start_container("--net demonet --ip 192.168.0.200", "C1");
    until("C1 is in the tables of the other host", || {
        let known = run_in_overlay(docker1, "demonet", "ip neigh show dev vxlan0");
        known.contains("192.168.0.200 lladdr 02:42:c0:a8:00:c8 PERMANENT")
    });
    let forwarding = run_in_overlay(docker1, "demonet", "bridge fdb show dev vxlan0");
    assert!(forwarding.contains("02:42:c0:a8:00:c8 dst 192.168.56.11 "), "{forwarding}");
    docker1.ping("C2", "192.168.0.200");
    assert!(docker1.inside("C2", "ip neigh").contains("02:42:c0:a8:00:c8"));
    // An internal network has no default route.
    assert!(!docker1.inside("C2", "ip route").contains("default"));
    // An address in use on one host is rejected on the other.
    docker1
        .assert_fails("run --rm --net demonet --ip 192.168.0.100 busybox true", &["192.168.0.100", "[address_in_use]"]);
    // Each endpoint record contains its host's VTEP address.
    let endpoints = docker1.json("endpoint ls");
    let at = |address: &str| {
        let all = endpoints.as_array().unwrap().iter();
        all.filter(|e| e["addresses"][0] == address).map(|e| e["locator"].clone()).collect::<Vec<Value>>()
    };
    assert_eq!(at("192.168.0.200/24"), ["192.168.56.11"]);
    assert_eq!(at("192.168.0.2/24"), ["192.168.56.12"]);
    nodes.iter().for_each(DockerHost::check);
    docker0.docker("rm -f C0 C1");
    until("their entries are gone", || {
        run_in_overlay(docker1, "demonet", "ip neigh show dev vxlan0 nud permanent").is_empty()
    });
    // The overlay exists until the Docker host that created it removes it.
    docker1.docker("rm -f C2");
    docker1.docker("network rm demonet");
    docker0.docker("network rm demonet");
    for node in &nodes {
        until("nothing is left", || node.ok("network ls -q").is_empty() && node.endpoints().is_empty());
        node.check();
    }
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
    until("all endpoints are listed", || nodes[0].json("endpoint ls").as_array().unwrap().len() == 10);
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
    until("Docker has cleaned up", || nodes[0].endpoints().iter().all(|e| e["host_name"] == "h1"));
    nodes[0].docker("start c0 c1 c2 c3 c4");
    nodes[0].ping("c0", &other);
    for node in &nodes {
        node.check();
        node.docker("rm -f c0 c1 c2 c3 c4");
        node.docker("network rm app");
    }
    until("all endpoints are removed", || nodes[0].endpoints().is_empty() && nodes[1].endpoints().is_empty());
    nodes[0].ok("network rm app");
    // No address was leaked.
    assert_eq!(nodes[0].json("gc"), Value::Array(Vec::new()));
    nodes.iter().for_each(DockerHost::check);
}
