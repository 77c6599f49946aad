//! Tests that a network can be created again after Docker has died in the middle of creating it.

use serde_json::{Value, json};
use testkit::until;

use super::MACVLAN;
use crate::fixtures::docker::{DockerHost, lan};

fn call(node: &DockerHost<'_>, plugin: &str, method: &str, body: &Value) -> Value {
    let socket = format!("/run/docker/plugins/{plugin}.sock");
    let arguments = ["-sf", "--unix-socket", &socket, "-d", &body.to_string(), &format!("http://plugin/{method}")];
    serde_json::from_str(&node.host.run("curl", arguments).unwrap().stdout).unwrap()
}

/// Kills Docker, makes the calls that it makes before it saves a new network, and starts it again.
fn die_while_creating(node: &mut DockerHost<'_>) {
    node.dockerd.kill9().unwrap();
    let pool = json!({ "AddressSpace": "trunkline", "Pool": "192.168.1.0/24" });
    let pool = call(node, "trunkline", "IpamDriver.RequestPool", &pool);
    let gateway = json!({ "PoolID": pool["PoolID"], "Address": "192.168.1.254",
        "Options": { "RequestAddressType": "com.docker.network.gateway" } });
    call(node, "trunkline", "IpamDriver.RequestAddress", &gateway);
    let network = json!({ "NetworkID": "ab".repeat(32), "IPv6Data": [],
        "Options": { "com.docker.network.generic": { "parent": "eth0" } },
        "IPv4Data": [{ "AddressSpace": "trunkline", "Pool": "192.168.1.0/24", "Gateway": "192.168.1.254/24" }] });
    call(node, "trunkline-macvlan", "NetworkDriver.CreateNetwork", &network);

    assert!(node.ok("network ls").contains("docker-abab"));
    node.dockerd.launch().unwrap();
}

#[test]
fn network_that_docker_never_saved_gives_way_to_the_next_attempt() {
    let (host, _router) = lan();
    let mut node = DockerHost::start(&host);
    let create = format!("{MACVLAN} --subnet 192.168.1.0/24 --gateway 192.168.1.254 -o parent=eth0 app");
    die_while_creating(&mut node);
    node.docker(&create);
    node.start_container("--net app", "web");
    node.ping("web", "192.168.1.254");
    assert!(!node.ok("network ls").contains("docker-abab"));
    node.docker("rm -f web");
    node.docker("network rm app");

    // With a container to restart, Docker loads the driver before it serves its API.
    node.docker(&format!("{MACVLAN} --subnet 10.5.0.0/24 -o parent=eth0 other"));
    node.start_container("--net other --restart always", "db");
    die_while_creating(&mut node);
    until!(!node.ok("network ls").contains("docker-abab"));
    assert!(node.ok("network ls").contains("other"));
    node.docker(&create);
    node.check();
}
