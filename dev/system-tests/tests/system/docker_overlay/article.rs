//! Replays "Deep dive into Docker Overlay Networks" with its own setup: Docker on two hosts, Consul, and a Serf agent.

use std::net::Ipv4Addr;

use packet::{Frame, Payload, Transport};
use testkit::{Capture, ConsulOptions, ConsulServer, Sandbox, StoreServer, TestDaemon, until, until_eq};

use super::OVERLAY;
use crate::fixtures::agent::Agent;
use crate::fixtures::cluster::Underlay;
use crate::fixtures::docker::{DockerHost, PLUGINS};
use crate::overlay_document::ENDPOINTS;

/// What the article's script prints for each container, after its name.
const C0_RECORD: &str = "IP address: 192.168.0.100/24\nMAC address: 02:42:c0:a8:00:64\nLocator: 192.168.56.11";
const D0_RECORD: &str = "IP address: 192.168.0.2/24\nMAC address: 02:42:c0:a8:00:02\nLocator: 192.168.56.12";

#[test]
fn walkthrough_works_with_docker_consul_and_serf() {
    let underlay = Underlay::new(2);
    let consul = ConsulServer::start_with(underlay.site(0), ConsulOptions::default()).unwrap();
    let store = consul.url();
    let nodes = [0, 1].map(|index| {
        let host = &underlay.hosts[index];
        let records = ["--store", &store, "--store-prefix", "docker/network/v1.0"];
        let names = ["--advertise", "eth0", "--host-name", host.name()];
        let daemon = TestDaemon::start_with(host, &[&PLUGINS[..], &records, &names].concat()).unwrap();
        // A newer Docker replaces the host's /usr with one that may lack Serf.
        until!(daemon.log().contains("gossip started"));
        DockerHost::with_daemon(daemon)
    });
    let [docker0, docker1] = &nodes;

    // The same command on the second host joins the overlay. Docker allows `--ip` only with `--subnet`.
    let create = format!("{OVERLAY} --internal --subnet 192.168.0.0/24 demonet");
    docker0.docker(&create);
    docker0.start_container("--net demonet --ip 192.168.0.100", "C0");
    until!(docker1.daemon.cli(["network", "inspect", "demonet"]).unwrap().success());
    docker1.docker(&create);
    docker1.start_container("--net demonet --ip 192.168.0.2", "D0");

    assert_entries_precede_traffic(docker1);
    assert_only_vxlan_crosses_the_wire(docker0, docker1);
    assert_agent_sees_joins_and_leaves(&underlay, docker1);

    // An internal network has no default route, and an address in use on one host is rejected on the other.
    assert!(!docker1.inside("D0", "ip route").contains("default"));
    docker1
        .assert_fails("run --rm --net demonet --ip 192.168.0.100 busybox true", &["192.168.0.100", "[address_in_use]"]);
    nodes.iter().for_each(DockerHost::check);

    assert_records_name_the_containers(&underlay, docker1);
    docker0.docker("rm -f C0");
    until!(in_overlay(docker1, "ip neigh show dev vxlan0 nud permanent").is_empty());
    // The overlay exists until the last Docker host removes it.
    docker1.docker("rm -f C0");
    docker1.docker("network rm demonet");
    docker0.docker("network rm demonet");
    for node in &nodes {
        until!("nothing is left", node.ok("network ls -q").is_empty() && node.endpoints().is_empty());
        node.check();
    }
}

fn assert_entries_precede_traffic(docker1: &DockerHost<'_>) {
    let links = in_overlay(docker1, "ip -d link show vxlan0");
    for setting in ["vxlan id 256", "dstport 4789", "mtu 1450", "proxy"] {
        assert!(links.contains(setting), "{setting} in {links}");
    }

    let neighbor = "192.168.0.100 lladdr 02:42:c0:a8:00:64 PERMANENT";
    until!(in_overlay(docker1, "ip neigh show dev vxlan0").contains(neighbor));
    let is_permanent =
        |line: &str| line.starts_with("02:42:c0:a8:00:64 dst 192.168.56.11 ") && line.contains("permanent");
    until!(in_overlay(docker1, "bridge fdb show dev vxlan0").lines().any(is_permanent));
}

/// The ping travels in VXLAN, whereas the sender's own host answers its ARP request.
fn assert_only_vxlan_crosses_the_wire(docker0: &DockerHost<'_>, docker1: &DockerHost<'_>) {
    let wire = docker0.host.capture("eth0").unwrap();
    let near = capture_tunnel(docker1);
    let far = capture_tunnel(docker0);
    docker1.ping("D0", "192.168.0.100");
    docker0.ping("C0", "192.168.0.2");

    let is_vxlan = |frame: &Frame| matches!(transport(frame), Some(Transport::Udp { destination: 4789, .. }));
    let is_echo = |frame: &Frame| matches!(transport(frame), Some(Transport::Echo { .. }));
    assert!(far.count(is_echo) >= 4, "{:?}", far.frames());
    assert!(wire.count(is_vxlan) >= 4, "{:?}", wire.frames());

    let c0 = Ipv4Addr::new(192, 168, 0, 100);
    let answers = |frame: &Frame| matches!(frame.payload, Payload::Arp(arp) if !arp.request && arp.sender == c0);
    let asks = |frame: &Frame| matches!(frame.payload, Payload::Arp(arp) if arp.request && arp.target == c0);
    assert!(near.count(answers) > 0, "{:?}", near.frames());
    assert_eq!(far.count(asks), 0, "{:?}", far.frames());
    assert!(docker1.inside("D0", "ip neigh").contains("02:42:c0:a8:00:64"));
}

fn assert_agent_sees_joins_and_leaves(underlay: &Underlay, docker1: &DockerHost<'_>) {
    let agent = Agent::start(&underlay.store, "demo", "192.168.56.5:7946", 7373, &[]);
    // A host sends its events only to the members that it knows, so join the one that starts the container.
    until!(underlay.store.output("serf", ["join", "192.168.56.12"]).unwrap().success());
    agent.wait_for_event("member-join");
    for host in &underlay.hosts {
        agent.wait_for_status(host.name(), "alive", "");
    }

    docker1.start_container("--net demonet --ip 192.168.0.3", "brief");
    agent.wait_for_event("join 192.168.0.3 255.255.255.0 02:42:c0:a8:00:03");
    docker1.docker("rm -f brief");
    agent.wait_for_event("leave 192.168.0.3 255.255.255.0 02:42:c0:a8:00:03");
}

/// Ends with a container named C0 on each host.
fn assert_records_name_the_containers(underlay: &Underlay, docker1: &DockerHost<'_>) {
    let records = || {
        // The files of a newer Docker host have no Python.
        let listing = underlay.store.run("python3", ["-c", ENDPOINTS]).unwrap().stdout;
        let mut records: Vec<String> = listing.split("Endpoint Name: ").skip(1).map(|it| it.trim().into()).collect();
        records.sort();
        records
    };
    let c0 = format!("C0\n{C0_RECORD}");
    until_eq("the records", &[c0.clone(), format!("D0\n{D0_RECORD}")], records);

    // Docker's names are unique only per host.
    docker1.docker("rename D0 C0");
    until_eq("the records after the rename", &[c0, format!("C0\n{D0_RECORD}")], records);
    docker1.ping("C0", "192.168.0.100");
}

fn overlay_netns(node: &DockerHost<'_>) -> String {
    node.inspect("demonet")["netns"].as_str().unwrap().to_owned()
}

/// Runs a command in the overlay's network namespace and returns stdout.
fn in_overlay(node: &DockerHost<'_>, command: &str) -> String {
    node.host.run("sh", ["-c", &format!("nsenter --net={} {command}", overlay_netns(node))]).unwrap().stdout
}

/// Captures the frames that enter and leave the overlay's VXLAN interface.
fn capture_tunnel(node: &DockerHost<'_>) -> Capture {
    // Each test host has its own mounts.
    let path = format!("/proc/{}/root{}", node.daemon.pid().unwrap(), overlay_netns(node));
    Sandbox::open(path.as_ref()).unwrap().capture("vxlan0").unwrap()
}

fn transport(frame: &Frame) -> Option<&Transport> {
    let Payload::Ip(datagram) = &frame.payload else { return None };
    Some(&datagram.transport)
}
