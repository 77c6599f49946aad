//! Tests a host that is restored from its own backup, and then starts without the store.

use testkit::until;

use super::{OVERLAY, node};
use crate::fixtures::cluster::Underlay;

#[test]
fn restored_host_does_not_reuse_an_address_that_has_moved() {
    let underlay = Underlay::new(2);
    let mut etcd = underlay.etcd(1);
    let mut restored = node(&underlay, &etcd, 0);
    let other = node(&underlay, &etcd, 1);
    let create = format!("{OVERLAY} --internal --subnet 10.9.0.0/24 -o name=net net");
    restored.docker(&create);
    until!(other.daemon.cli(["network", "inspect", "net"]).unwrap().success());
    other.docker(&create);
    restored.start_container("--net net --ip 10.9.0.10", "moved");
    restored.start_container("--net net --ip 10.9.0.11", "stayed");
    restored.docker("kill moved stayed");
    until!(restored.endpoints().is_empty());

    let state = restored.daemon.state_dir().display().to_string();
    restored.daemon.stop().unwrap();
    restored.host.run("cp", ["-a", &state, &format!("{state}.backup")]).unwrap();
    restored.daemon.launch().unwrap();
    other.start_container("--net net --ip 10.9.0.10", "new");

    restored.daemon.stop().unwrap();
    restored.host.run("sh", ["-ec", &format!("rm -r {state}; mv {state}.backup {state}")]).unwrap();
    etcd.members[0].stop().unwrap();
    restored.daemon.launch().unwrap();
    restored.assert_fails("start moved", &["[address_in_use]", "10.9.0.10", other.host.name()]);
    restored.docker("start stayed");
}
