//! A host and its containers on a macvlan network that is not Trunkline's.

use testkit::{Podman, TestDaemon, until};

use super::{OVERLAY, Questions, RANGE, SERVER, opens};
use crate::fixtures::docker::DockerHost;
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::{bin_dir, podman_socket};

#[test]
fn dockers_macvlan() {
    let lan = DualStackLan::new();
    let node = DockerHost::start(&lan.host);
    node.docker(&format!("network create -d macvlan -o parent=eth0 {RANGE} home"));
    node.docker(&format!("{OVERLAY} --internal --subnet 10.9.0.0/24 app"));
    node.docker(&format!("run -d --name films --net home --ip 192.168.1.70 {SERVER}"));
    node.docker(&format!("run -d --name both --net home --ip 192.168.1.71 {SERVER}"));
    node.docker("network connect app both");
    node.start_container("", "bridged");
    node.inside("films", "touch /etc/index.html");
    until!(opens(&lan.laptop, "192.168.1.70"));

    let questions = Questions::new(&node.daemon);
    let migrate = ["from its own host", "trunkline network migrate home", "home -o host_access=true"];
    for path in ["host 192.168.1.70", "films 192.168.1.10", "bridged 192.168.1.70:80", "host 192.168.1.71:80"] {
        questions.expect(path, "isolated", &migrate);
    }
    // The page does open on other devices.
    questions.expect("http://192.168.1.70", "not_inspected", &["isolates films from its own host"]);

    questions.follow("host films:80", "isolated", &migrate);
    questions.finish();
    assert!(opens(&lan.host, "192.168.1.70"));
}

#[test]
fn podmans_macvlan() {
    let lan = DualStackLan::new();
    let daemon = TestDaemon::start(&lan.host).unwrap();
    let podman = Podman::start(&daemon, &bin_dir().join("trunkline-netavark")).unwrap();
    podman.ok(&format!("network create -d macvlan -o parent=eth0 {RANGE} home")).unwrap();
    podman.ok("run -d --name films --network home --ip 192.168.1.70 busybox sleep 100000").unwrap();
    lan.laptop.run("busybox", ["ping", "-c", "1", "-w", "20", "192.168.1.70"]).unwrap();

    let questions = Questions::new(&daemon);
    questions.expect("host 192.168.1.70:80", "neighbor_unreachable", &["macvlan", "podman.socket"]);

    let _socket = podman_socket::start(&podman, &daemon);
    questions.expect("host films:80", "isolated", &["from its own host", "-d trunkline-macvlan -o host_access=true"]);
    questions.finish();
}
