//! Tests the drivers that rootless containers cannot use.

use crate::rootless::lab::{ALICE, Lab};

#[test]
fn ipvlan_is_rejected() {
    Lab::run(|lab| {
        lab.trunkline("network rm lan");
        lab.trunkline("network create -d ipvlan -o parent=eth0 --subnet 192.168.56.0/24 lan");
        let error = lab.user(ALICE).connect("lan", "web", |_| {}).unwrap_err().to_string();
        assert!(error.contains("ipvlan interface cannot be guarded"), "{error}");
    });
}
