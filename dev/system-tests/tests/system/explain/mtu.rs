//! Tests which MTU `explain` suggests for an overlay if one of the hosts has a smaller MTU than the others.

use testkit::until;

use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::encrypted::Encrypted;
use crate::fixtures::host;

/// Lowers the MTU of a host, and waits until the first host knows about it.
fn lower_mtu(underlay: &Underlay, cluster: &Cluster<'_>, host: usize, mtu: &str) {
    // On connections that are already open, the store would otherwise send frames that the host no longer accepts.
    for machine in [&underlay.store, &underlay.hosts[host]] {
        machine.run("ip", ["link", "set", "eth0", "mtu", mtu]).unwrap();
    }
    until!(cluster.ok(0, "network inspect net").contains(&format!("underlay MTU of {mtu}")));
}

/// Returns the fix that the first host prints for the path between the first two containers.
fn fix(cluster: &Cluster<'_>) -> String {
    let explained = cluster.cli(0, "explain 10.9.0.10 10.9.0.11");
    let text = host::unwrapped(&explained.stdout);
    text.split_once("Fix: ").unwrap_or_else(|| panic!("{explained}")).1.to_owned()
}

/// WireGuard's padding lets slightly larger packets pass than the overlay's MTU may be set to.
#[test]
fn small_host_suggests_a_value_that_it_accepts() {
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let net = Encrypted::start(&underlay, &etcd);
    lower_mtu(&underlay, &net, 0, "1400");

    let fix = fix(&net);
    assert!(fix.contains("-o mtu=1254 net"), "{fix}");
    net.ok(0, "network update -o mtu=1254 net");
}

#[test]
fn small_host_that_is_not_on_the_path_is_not_blamed() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::with_net(&underlay, &etcd);
    lower_mtu(&underlay, &cluster, 2, "1450");
    underlay.switch.set_port_mtu(&underlay.ports[1], 1300).unwrap();

    let fix = fix(&cluster);
    assert!(fix.contains("-o mtu=125"), "{fix}");
}
