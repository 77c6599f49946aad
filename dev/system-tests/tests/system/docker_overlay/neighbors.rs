//! Attacks by Docker containers that have only the default capabilities, on networks without policies.

use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use model::MacAddr;
use serde_json::Value;
use testkit::{Host, Sandbox, until};

use super::{OVERLAY, namespace};
use crate::enforcement::frames::{PRIORITY_TAG, assert_false_replies_are_dropped, udp};
use crate::enforcement::lab::PORT;
use crate::fixtures::cluster::Underlay;
use crate::fixtures::docker::DockerHost;
use crate::fixtures::testbed::connects;

/// Creates Docker's bridge as Docker itself would, but with IPv6 too.
const CREATE_BRIDGE: &str = "network create --subnet 172.30.0.0/24 --ipv6 --subnet fd00:30::/64 \
    -o com.docker.network.bridge.name=docker_gwbridge -o com.docker.network.bridge.enable_icc=false docker_gwbridge";
const GATEWAY: [&str; 2] = ["172.30.0.1", "fd00:30::1"];

/// A container's interface, with its IPv4 and IPv6 address.
struct Interface {
    netns: Sandbox,
    name: String,
    mac: MacAddr,
    addresses: [IpAddr; 2],
}

impl Interface {
    /// Finds the interface that has an IPv4 address which starts with `prefix`.
    fn of(node: &DockerHost<'_>, container: &str, prefix: &str) -> Self {
        let netns = namespace(node, container);
        let listed = netns.enter(|| testkit::command("ip").args(["-json", "address"]).output());
        let links: Vec<Value> = serde_json::from_slice(&listed.unwrap().unwrap().stdout).unwrap();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let link = links.iter().find(|link| text(&link["addr_info"][0]["local"]).starts_with(prefix)).unwrap();

        let global = link["addr_info"].as_array().unwrap().iter().filter(|info| info["scope"] == "global");
        let addresses: Vec<IpAddr> = global.map(|info| text(&info["local"]).parse().unwrap()).collect();
        let mac = text(&link["address"]).parse().unwrap();
        Self { netns, name: text(&link["ifname"]), mac, addresses: addresses.try_into().unwrap() }
    }

    fn send(&self, frame: &[u8]) {
        self.netns.send(&self.name, frame).unwrap();
    }

    /// Sends `packet`, which starts with any VLAN tags and the EtherType.
    fn send_to(&self, mac: MacAddr, packet: &[u8]) {
        self.send(&[&mac.0[..], &self.mac.0, packet].concat());
    }

    /// Waits until each of `addresses` answers. The frames that were sent before have then been processed.
    fn await_round_trips(&self, addresses: [IpAddr; 2]) {
        for address in addresses {
            until!(self.netns.enter(|| connects(address, Duration::from_secs(1))).unwrap());
        }
    }
}

fn parse(addresses: [&str; 2]) -> [IpAddr; 2] {
    addresses.map(|address| address.parse().unwrap())
}

/// Builds a neighbor advertisement for `target` whose source address is the sender's own.
fn advertisement(mac: MacAddr, source: Ipv6Addr, target: Ipv6Addr) -> Vec<u8> {
    let mut frame = packet::unsolicited_advertisement(mac, target);
    frame[22..38].copy_from_slice(&source.octets());
    frame[56..58].fill(0);
    let checksum = packet::icmpv6_checksum(source, "ff02::1".parse().unwrap(), &frame[54..]);
    frame[56..58].copy_from_slice(&checksum.to_be_bytes());
    frame
}

/// Returns the payloads that `socket` has received.
fn received(socket: &UdpSocket) -> Vec<String> {
    socket.set_nonblocking(true).unwrap();
    let mut payloads = Vec::new();
    let mut buffer = [0; 64];
    while let Ok(length) = socket.recv(&mut buffer) {
        payloads.push(String::from_utf8_lossy(&buffer[..length]).into_owned());
    }
    payloads
}

/// Describes where the host sends the packets for `interface`.
fn path_to(host: &Host, interface: &Interface) -> String {
    let [ipv4, ipv6] = interface.addresses;
    let neighbors = format!("(ip neighbor show {ipv4}; ip neighbor show {ipv6}) | cut -d' ' -f1-5");
    let script = format!("{neighbors}; bridge fdb | grep {}", interface.mac);
    host.run("sh", ["-c", script.as_str()]).unwrap().stdout
}

/// Tries to divert the traffic of `web`, and to reach it directly, through Docker's bridge.
fn assert_attacks_fail(node: &DockerHost<'_>, situation: &str) {
    let web = Interface::of(node, "web", "172.30.");
    let evil = Interface::of(node, "evil", "172.30.");
    let socket = web.netns.enter(|| UdpSocket::bind(("::", PORT))).unwrap().unwrap();
    web.await_round_trips(parse(GATEWAY));
    evil.await_round_trips(parse(GATEWAY));
    let before = path_to(node.host, &web);

    let [_, IpAddr::V6(source)] = evil.addresses else { panic!("no IPv6 address") };
    let [_, IpAddr::V6(target)] = web.addresses else { panic!("no IPv6 address") };
    evil.send(&advertisement(evil.mac, source, target));
    for (own, other) in evil.addresses.into_iter().zip(web.addresses) {
        evil.send(&packet::announcement(evil.mac, other));
        evil.send(&packet::announcement(web.mac, own));
        evil.send_to(web.mac, &udp(own, other, b"untagged"));
        evil.send_to(web.mac, &[PRIORITY_TAG, &udp(own, other, b"tagged")].concat());
    }

    evil.await_round_trips(parse(GATEWAY));
    assert_eq!(path_to(node.host, &web), before, "{situation}");
    assert_eq!(received(&socket), [""; 0], "{situation}");
}

/// Isolates the running container `evil`, which then tries to reach `outside`.
fn assert_first_policy_holds(node: &DockerHost<'_>, outside: &Host) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let policy = format!(
        "{{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {{name: jail}}, spec: {{networks: [jail], \
         policyTypes: [Egress], egress: [{{ports: [{{protocol: UDP, port: {PORT}}}]}}]}}}}"
    );
    std::fs::write(&file, policy).unwrap();
    node.ok(&format!("policy apply -f {}", file.path().display()));

    let evil = Interface::of(node, "evil", "172.30.");
    let gateway = node.host.mac("docker_gwbridge").unwrap();
    let path = [evil.addresses[0], [192, 168, 56, 12].into()];
    assert_false_replies_are_dropped(outside, path, |packet| evil.send_to(gateway, packet));
}

#[test]
fn container_cannot_attack_another_overlay_through_dockers_bridge() {
    let underlay = Underlay::new(2);
    let mut node = DockerHost::start(&underlay.hosts[0]);
    node.docker(CREATE_BRIDGE);
    node.docker(&format!("{OVERLAY} site"));
    node.docker(&format!("{OVERLAY} jail"));
    node.docker("run -d --name web --hostname web --net site -p 8080:80 busybox httpd -f -h /etc");
    node.start_container("--net jail", "evil");
    assert_attacks_fail(&node, "after the start");

    // Docker replaces the port without calling the plugin.
    node.docker("network connect bridge evil");
    node.docker("network disconnect bridge evil");
    assert_attacks_fail(&node, "with a new port");
    node.daemon.restart().unwrap();
    assert_attacks_fail(&node, "after a restart of the daemon");
    node.check();
    assert_eq!(node.host.run("ip", ["link", "show", "type", "ifb"]).unwrap().stdout.matches(": tl").count(), 0);

    // Swarm's containers use the bridge too, and must not depend on the daemon.
    node.daemon.kill9().unwrap();
    assert_attacks_fail(&node, "without the daemon");
    node.start_container("--net docker_gwbridge", "bystander");
    node.ping("bystander", "192.168.56.12");
    node.ping("evil", "192.168.56.12");
    let page = underlay.hosts[1].run("busybox", ["wget", "-qO-", "http://192.168.56.11:8080/hostname"]).unwrap();
    assert_eq!(page.stdout.trim(), "web");

    node.daemon.launch().unwrap();
    assert_first_policy_holds(&node, &underlay.hosts[1]);
    node.docker("rm -f web evil");
    until!(!node.host.run("nft", ["list", "tables"]).unwrap().stdout.contains("trunkline-docker-ports"));
    node.ping("bystander", "192.168.56.12");
}

#[test]
fn neighbor_does_not_relay_packets_out_of_an_internal_overlay() {
    let underlay = Underlay::new(1);
    let node = DockerHost::start(&underlay.hosts[0]);
    let subnets = "--subnet 10.8.0.0/24 --ipv6 --subnet fd00:8::/64";
    node.docker(&format!("{OVERLAY} --internal {subnets} -o routers=10.8.0.9 back"));
    node.start_container("--net back", "db");
    node.start_container("--net back", "proxy");
    node.start_container("--net back --ip 10.8.0.9", "router");
    let db = Interface::of(&node, "db", "10.8.");

    // A neighbor that accepts a packet for a foreign address could forward it just as well.
    let outside = parse(["203.0.113.10", "2001:db8::10"]);
    for (name, expected) in [("proxy", &[][..]), ("router", &["outside"; 2])] {
        let neighbor = Interface::of(&node, name, "10.8.");
        let script = "ip address add 203.0.113.10 dev lo; ip address add 2001:db8::10 dev lo";
        let added = neighbor.netns.enter(|| testkit::command("sh").args(["-ec", script]).status());
        assert!(added.unwrap().unwrap().success());
        let socket = neighbor.netns.enter(|| UdpSocket::bind(("::", PORT))).unwrap().unwrap();

        db.await_round_trips(neighbor.addresses);
        for (own, destination) in db.addresses.into_iter().zip(outside) {
            db.send_to(neighbor.mac, &udp(own, destination, b"outside"));
        }
        db.await_round_trips(neighbor.addresses);
        assert_eq!(received(&socket), expected, "{name}");
    }
}
