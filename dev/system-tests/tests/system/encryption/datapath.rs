//! Tests the packets that an encrypted overlay sends and accepts, also while its tunnel is damaged.

use packet::{Payload, Transport};
use testkit::{Capture, Host, until};

use crate::fixtures::cluster::{Cluster, Underlay, assert_no_packet_loss};
use crate::fixtures::encrypted::{Encrypted, FLAGS, address, assert_only_wireguard};

fn echo_requests(capture: &Capture) -> usize {
    capture.count(|frame| {
        matches!(&frame.payload, Payload::Ip(ip) if matches!(ip.transport, Transport::Echo { reply: false, .. }))
    })
}

/// Sends a ping from h0 in unencrypted VXLAN packets to a container on h1, and returns whether it arrives.
fn inject(underlay: &Underlay, vni: u32, container: &Host, prefix: &str) -> bool {
    let capture = container.capture("eth0").unwrap();
    let mac = container.mac("eth0").unwrap();
    let script = format!(
        "ip link add forged type vxlan id {vni} remote 192.168.56.12 dstport 4789
         ip address add {prefix}.99/24 dev forged; ip link set forged up
         ip neighbor add {prefix}.11 lladdr {mac} dev forged
         ping -c2 -i0.05 -W0.2 {prefix}.11 || true; ip link del forged"
    );
    underlay.hosts[0].run("sh", ["-ec", &script]).unwrap();
    echo_requests(&capture) > 0
}

/// moby GHSA-232p-vwff-86mp and GHSA-33pg-m6jh-5237.
#[test]
fn cleartext_is_neither_sent_nor_accepted() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut net = Encrypted::start(&underlay, &etcd);
    // An unencrypted overlay opens the VXLAN port on h1, and shows that the forged packets are valid.
    let plain = Host::new("plain").unwrap();
    net.ok(1, "network create -d overlay --internal --subnet 10.8.0.0/24 plain");
    net.ok(1, &format!("network connect --ip 10.8.0.11 plain {}", plain.path().display()));
    let vni = |network: &str| {
        let link: serde_json::Value =
            serde_json::from_str(&net.inside(1, network, "ip -d -j link show vxlan0").stdout).unwrap();
        u32::try_from(link[0]["linkinfo"]["info_data"]["id"].as_u64().unwrap()).unwrap()
    };
    let plain_vni = vni("plain");
    let vni = vni("net");
    until!(inject(&underlay, plain_vni, &plain, "10.8.0"));
    assert!(!inject(&underlay, vni, &net.containers[1], "10.9.0"));

    for damage in ["wg set $WG peer $(wg show $WG peers) remove", "ip link set $WG down", "ip link del $WG"] {
        let wire = underlay.hosts[1].capture("eth0").unwrap();
        net.wait_for_traffic(0, 1);
        net.daemons[1].stop().unwrap();
        net.transit(1, damage);
        let received = net.containers[0].capture("eth0").unwrap();
        assert!(!net.reaches(1, 0), "{damage}");
        assert!(echo_requests(&received) == 0, "{damage}");
        assert_only_wireguard(&wire);
        assert!(!inject(&underlay, vni, &net.containers[1], "10.9.0"), "{damage}");
        net.daemons[1].launch().unwrap();
    }
    net.wait_for_traffic(0, 1);
}

/// cilium/cilium#31979 and #34612.
#[test]
fn restarts_and_other_hosts_cause_no_packet_loss() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let mut net = Encrypted::start(&underlay, &etcd);
    let wire = underlay.hosts[0].capture("eth0").unwrap();
    let mut stream = net.stream(0, 1);
    net.disconnect(2);
    until!(net.peer_keys(0) == [net.public_key(1)]);
    net.daemons[0].kill9().unwrap();
    net.daemons[1].stop().unwrap();
    assert!(stream.wait_for(10));
    for daemon in net.daemons.iter_mut().take(2) {
        daemon.launch().unwrap();
    }
    net.connect(2);
    net.wait_for_traffic(0, 2);
    net.rotate(2);
    net.wait_for_traffic(1, 2);
    assert_no_packet_loss(stream);
    assert_only_wireguard(&wire);
}

/// cilium/cilium#23917.
#[test]
fn largest_packets_are_not_fragmented() {
    for (ipv6, underlay_mtu, mtu) in [(false, 1500, 1354), (false, 1450, 1304), (true, 1500, 1334), (true, 1450, 1284)]
    {
        let underlay = Underlay::new(2);
        for (n, host) in underlay.hosts.iter().enumerate() {
            host.add_address("eth0", &format!("fd56::1{n}/64")).unwrap();
            host.run("ip", ["link", "set", "eth0", "mtu", &underlay_mtu.to_string()]).unwrap();
        }
        underlay.store.run("ip", ["link", "set", "eth0", "mtu", &underlay_mtu.to_string()]).unwrap();
        let etcd = underlay.etcd(1);
        let flags = |n| if ipv6 { format!("--advertise fd56::1{n}") } else { FLAGS.into() };
        let net = Encrypted::on(Cluster::start_with(&underlay, &etcd, flags));
        let link = net.containers[0].run("ip", ["link", "show", "eth0"]).unwrap();
        assert!(link.stdout.contains(&format!("mtu {mtu} ")), "{link}");
        let wire = underlay.hosts[0].capture("eth0").unwrap();
        // The IPv4 and ICMP headers take 28 bytes.
        let sizes = format!("$(seq {} {})", mtu - 28 - 31, mtu - 28);
        let script = format!("for size in {sizes}; do ping -c1 -W60 -Mdo -s$size {}; done", address(1));
        net.containers[0].run("sh", ["-ec", &script]).unwrap();
        assert_only_wireguard(&wire);
    }
}

/// projectcalico/calico#8039.
#[test]
fn damage_is_reported_and_repaired() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut net = Encrypted::start(&underlay, &etcd);
    let wire = underlay.hosts[0].capture("eth0").unwrap();
    for (damage, report) in [
        ("ip address flush dev $WG scope global", "fd74:726b:7767:"),
        ("wg set $WG peer $(wg show $WG peers) remove", "is missing or was modified"),
    ] {
        net.transit(0, damage);
        let check = net.cli(0, "check");
        assert!(!check.success(), "{check}");
        assert!(check.stdout.contains(report), "{check}");
        // A restart runs the same repair as the periodic audit.
        net.daemons[0].restart().unwrap();
        net.wait_for_traffic(0, 1);
    }
    // The daemon notices a deleted interface at once. The interface of wireguard-go disappears when the process dies.
    let tunnel = net.tunnel(0);
    if tunnel["userspace"] == true {
        net.transit(0, r#"kill -9 $(pgrep -fx "wireguard-go --foreground $WG")"#);
        until!(net.public_key(0) != tunnel["public_key"]);
        net.wait_for_traffic(0, 1);
    }
    net.transit(0, "ip link del $WG");
    net.wait_for_traffic(0, 1);
    net.converge("net", 2);
    assert_only_wireguard(&wire);
    let peers = net.ok(0, "check --peers");
    assert!(peers.contains("underlay (h1"), "{peers}");
    assert!(!peers.contains("vxlan"), "{peers}");
}
