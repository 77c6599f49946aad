//! Tests encrypted overlays with the kernel's WireGuard module.

use testkit::until;

use crate::fixtures::cluster::{Cluster, Underlay, assert_no_packet_loss};
use crate::fixtures::encrypted::{Encrypted, address, assert_only_wireguard};

#[test]
fn kernel_module_carries_an_encrypted_overlay() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let wire = underlay.hosts[0].capture("eth0").unwrap();
    let mut net = Encrypted::on(Cluster::start_with(&underlay, &etcd, |_| "--advertise eth0".into()));
    assert!(net.transit(0, "ip -d link show type wireguard").contains("wg-"));
    let timeout = "unshare -m sh -ec \"mount -t sysfs none /sys; cat /sys/class/net/$WG/gro_flush_timeout\"";
    assert_eq!(net.transit(0, timeout), "100000");
    net.containers[0].run("ping", ["-c1", "-W60", "-Mdo", "-s1326", &address(1)]).unwrap();

    let stream = net.stream(0, 1);
    net.daemons[0].restart().unwrap();
    net.converge("net", 2);
    assert_no_packet_loss(stream);

    let key = net.rotate(0);
    until!(net.peer_keys(1) == [key.clone()]);
    net.wait_for_traffic(0, 1);
    net.transit(1, "ip link del $WG");
    net.wait_for_traffic(0, 1);
    assert_only_wireguard(&wire);

    net.disconnect(1);
    until!(net.peer_keys(0).is_empty());
    until!(underlay.hosts[1].run("ss", ["-ulnH", "sport", "4799"]).unwrap().stdout.is_empty());
}
