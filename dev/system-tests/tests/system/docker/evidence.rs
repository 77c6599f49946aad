//! Tests that no command calls something healthy without evidence, or against the daemon's knowledge.

use testkit::until;

use crate::fixtures::docker::{DockerHost, lan};
use crate::fixtures::host::unwrapped;

fn output(node: &DockerHost<'_>, command: &str) -> String {
    unwrapped(&node.daemon.cli(command.split(' ')).unwrap().stdout)
}

#[test]
fn tunnel_to_an_unknown_peer_is_not_tested_and_its_settings_are_named() {
    let (host, _router) = lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    host.add_route("0.0.0.0/0", "192.168.1.254").unwrap();
    let node = DockerHost::start(&host);
    let options = "--subnet 10.9.0.0/24 -o vxlanid_list=42 -o remote=192.168.1.254 -o dns=false";
    node.docker(&format!("network create -d trunkline-overlay --ipam-driver trunkline {options} pair"));
    assert!(!node.ok("check").contains("Not tested"));

    node.start_container("--net pair", "web");
    until!(output(&node, "check").contains("Not tested: network pair"));
    let report = output(&node, "explain web 10.9.0.200");
    assert!(report.contains("VXLAN ID 42"), "{report}");
}

#[test]
fn status_shows_a_warning_until_its_cause_is_gone() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    node.docker("network create -d trunkline-macvlan -o parent=eth0 --internal --subnet 10.9.0.0/24 inner");
    node.start_container("--net inner --health-cmd false --health-interval 1s --health-retries 1", "db");
    until!(output(&node, "status").contains("container_not_ready"));

    let status = output(&node, "status");
    assert!(status.starts_with("Health: 1 warning Warning: container db"), "{status}");
    node.docker("rm -f db");
    until!(output(&node, "status").starts_with("Health: OK"));
}
