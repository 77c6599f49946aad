//! Typical mistakes with Docker, each followed by what its message advises.

use testkit::{until, wait_for};

use super::MACVLAN;
use crate::fixtures::advice;
use crate::fixtures::docker::{DockerHost, lan};

const LAN: &str = "--subnet 192.168.1.0/24 --gateway 192.168.1.254 --ip-range 192.168.1.16/28";

/// Returns the output of `check` on one line, once it has `code`.
fn reported(node: &DockerHost<'_>, code: &str) -> String {
    let report = wait_for(code, || Some(node.daemon.cli(["check"]).unwrap().stdout).filter(|text| text.contains(code)));
    report.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn wrong_driver_parent_and_published_port_are_explained() {
    let (host, _router) = lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    host.add_route("0.0.0.0/0", "192.168.1.254").unwrap();
    let node = DockerHost::start(&host);

    node.docker("network create -d macvlan --ipam-driver trunkline -o parent=eth0 -o dhcp=true lan");
    node.assert_fails("run --rm --net lan busybox true", &["[network_mismatch]", "trunkline-macvlan"]);
    node.docker("network rm lan");

    host.run("sh", ["-c", "ip link add podman0 up type bridge; ip link add port master podman0 type veth"]).unwrap();
    node.docker(&format!("{MACVLAN} {LAN} -o parent=podman0 lan"));
    assert!(reported(&node, "parent_no_carrier").contains("-o parent=auto"));
    node.docker("network rm lan");

    node.docker(&format!("{MACVLAN} {LAN} -o parent=auto lan"));
    node.start_container("--net lan --ip 192.168.1.5 -p 192.168.1.250:8080:80", "web");
    node.ping("web", "192.168.1.254");
    assert!(reported(&node, "published_ports_ignored").contains("at 192.168.1.5"));
    let report = node.daemon.cli("explain --format json host 192.168.1.250:8080".split(' ')).unwrap();
    assert!(report.stdout.contains("publishes its ports on its own address"), "{report}");

    node.docker(&format!("{MACVLAN} --internal --subnet 10.7.0.0/24 -o parent=eth0 inner"));
    assert!(!node.ok("status").contains("dummy"));
}

#[test]
fn old_shim_is_a_warning_whose_command_keeps_the_container_reachable() {
    let (host, _router) = lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    let shim = "ip link add shim link eth0 up type macvlan mode bridge; ip address add 192.168.1.251 dev shim
                ip route add 192.168.1.5 dev shim";
    host.run("sh", ["-ec", shim]).unwrap();
    let node = DockerHost::start(&host);
    node.docker(&format!("{MACVLAN} {LAN} -o parent=eth0 -o host_access=true lan"));
    node.start_container("--net lan --ip 192.168.1.5", "web");
    until!(host.run("ping", ["-c", "1", "-W", "1", "192.168.1.5"]).is_ok());
    node.check();

    let report = reported(&node, "host_access_shadowed");
    advice::run(&node.daemon, &report, "ip route");
    host.run("ping", ["-c", "1", "-W", "5", "192.168.1.5"]).unwrap();
    assert!(!node.ok("check").contains("host_access"));
}
