//! Runs the CNI examples. The ones that need VLAN or ipvlan support are tested in `vm::examples`.

use std::io::Write;
use std::process::Stdio;

use serde_json::Value;
use testkit::{Host, Lan, TestDaemon};

use super::read;

/// Attaches a new container with a `.conflist` file, as a CNI runtime would. Returns it and its first IP address.
pub(crate) fn attach(daemon: &TestDaemon<'_>, conflist: &str, name: &str) -> (Host, String) {
    let list: Value = serde_json::from_str(&read(conflist)).unwrap();
    let [plugin] = list["plugins"].as_array().unwrap().as_slice() else { panic!("{conflist}: expected one plugin") };
    assert_eq!(plugin["type"], "trunkline-cni");
    let mut config = plugin.clone();
    config["name"] = list["name"].clone();
    config["cniVersion"] = list["cniVersion"].clone();
    config["socket"] = daemon.socket().to_str().unwrap().into();

    let container = Host::new(name).unwrap();
    let mut command = daemon.host().command::<&str>(testkit::cni_program().unwrap().to_str().unwrap(), []);
    command.envs([("CNI_COMMAND", "ADD"), ("CNI_CONTAINERID", name), ("CNI_IFNAME", "eth0")]);
    command.env("CNI_NETNS", container.path()).env("CNI_PATH", "/opt/cni/bin");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(config.to_string().as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{conflist}: {output:?}");

    let result: Value = serde_json::from_slice(&output.stdout).unwrap();
    let (address, _) = result["ips"][0]["address"].as_str().unwrap().split_once('/').unwrap();
    (container, address.to_owned())
}

/// Asserts that `address` responds to a ping.
pub(crate) fn assert_reachable(from: &Host, address: &str) {
    from.run("ping", ["-c", "1", "-w", "30", address]).unwrap();
}

#[test]
fn named_example_joins_an_existing_network() {
    let lan = Lan::new().unwrap();
    let daemon = TestDaemon::start(&lan.host1).unwrap();
    daemon.ok("network create -o parent=eth0 --subnet 192.168.1.0/24 lan".split(' ')).unwrap();
    let (_container, address) = attach(&daemon, "examples/cni/named.conflist", "web");
    assert_reachable(&lan.laptop, &address);
}

#[test]
fn overlay_example_connects_containers() {
    let lan = Lan::new().unwrap();
    let daemon = TestDaemon::start(&lan.host1).unwrap();
    let (_server, address) = attach(&daemon, "examples/cni/overlay.conflist", "server");
    let (client, _) = attach(&daemon, "examples/cni/overlay.conflist", "client");
    assert_reachable(&client, &address);
}
