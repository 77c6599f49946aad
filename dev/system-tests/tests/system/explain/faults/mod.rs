//! The faults, grouped by the part of the path that they break. Each test shares one lab among its faults.

mod container;
mod egress;
mod floating;
mod host_access;
mod lan;
mod names;
mod overlay;
mod policy;
mod runtimes;

use super::lab::Lab;
use super::table::run;
use crate::fixtures::testbed::Runtime;

#[test]
fn switch_and_router_faults_are_named() {
    run(Runtime::Run, &["lan1", "lan2"], &[lan::INFRASTRUCTURE]);
}

#[test]
fn address_and_route_faults_are_named() {
    run(Runtime::Run, &["lan1", "lan2"], &[lan::ADDRESSING]);
}

#[test]
fn container_firewall_and_service_faults_are_named() {
    run(Runtime::Run, &["ov1", "ov2"], &[container::FIREWALLS, container::SERVICES]);
}

/// The kernel sends three requests for a neighbor, a second apart, and gives up a second after the last one.
#[test]
fn qdisc_is_named_at_every_point_of_a_neighbor_lookup() {
    Lab::run(Runtime::Run, &["lan1"], |lab| {
        lab.sh("lan1", "tc qdisc add dev eth0 root pfifo limit 0");
        for delay in ["0", "0.5", "1", "1.5", "2", "2.5"] {
            lab.sh("lan1", &format!("ip neigh flush all; bash -c 'echo >/dev/udp/192.168.1.1/9'; sleep {delay}"));
            let report = lab.explain("h1", "lan1 192.168.1.1:80");
            assert_eq!(report["cause"], "traffic_control_drop", "after {delay} s: {report}");
        }
    });
}

#[test]
fn overlay_faults_are_named() {
    run(Runtime::Run, &["ov1", "ov2", "cast1", "cast2"], &[overlay::PLAIN, overlay::MULTICAST]);
}

#[test]
fn encrypted_overlay_faults_are_named() {
    run(Runtime::Run, &["secure1", "secure2"], &[overlay::ENCRYPTED]);
}

#[test]
fn host_access_faults_are_named() {
    run(Runtime::Run, &["reached2"], &[host_access::FAULTS]);
}

#[test]
fn floating_ip_faults_are_named() {
    run(Runtime::Run, &["float1", "float2"], &[floating::FAULTS]);
}

#[test]
fn egress_and_published_port_faults_are_named() {
    run(Runtime::Run, &["ov1", "ov2"], &[egress::FAULTS, runtimes::ALL, runtimes::EGRESS_BRIDGE]);
}

#[test]
fn policy_faults_are_named() {
    run(Runtime::Run, &["ov1", "ov2", "lan1", "lan2"], &[policy::FAULTS]);
}

#[test]
fn dns_and_dhcp_faults_are_named() {
    run(Runtime::Run, &["ov1", "ov2", "leased1"], &[names::DNS, names::FORWARDING, names::DHCP]);
}

#[test]
fn docker_container_faults_are_named() {
    run(
        Runtime::Docker,
        &["ov1", "ov2", "lan1"],
        &[runtimes::ALL, runtimes::MACVLAN, runtimes::DOCKER, policy::RUNTIMES],
    );
}

#[test]
fn podman_container_faults_are_named() {
    run(Runtime::Podman, &["ov1", "ov2", "lan1"], &[runtimes::ALL, runtimes::MACVLAN, runtimes::EGRESS_BRIDGE]);
}

#[test]
fn cni_container_faults_are_named() {
    let faults = [runtimes::ALL, runtimes::MACVLAN, runtimes::EGRESS_BRIDGE, policy::RUNTIMES];
    run(Runtime::Cni, &["ov1", "ov2", "lan1"], &faults);
}
