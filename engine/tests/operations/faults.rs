//! Injects faults at every kernel and store step of every operation, using the fake kernel.

use crate::fixture::TestEngine;
use crate::fixture::faults::{Scenario, inject_all_faults};

fn scenario(fixture: TestEngine, driver: &'static str) -> Scenario<kernel::fake::FakeKernel> {
    let sandboxes = ["c1", "c2"].map(|name| fixture.sandbox(name));
    Scenario { fixture, sandboxes, parent: "eth0.100.10", driver, dhcp: false, guards: Box::new(()) }
}

#[test]
fn macvlan_recovers_from_faults_with_local_store() {
    inject_all_faults(|| scenario(TestEngine::new(), "macvlan"));
}

#[test]
fn overlay_recovers_from_faults_with_local_store() {
    inject_all_faults(|| scenario(TestEngine::new(), "overlay"));
}

#[test]
fn overlay_recovers_from_faults_with_shared_store() {
    inject_all_faults(|| scenario(TestEngine::shared(), "overlay"));
}

#[test]
fn macvlan_recovers_from_faults_with_shared_store() {
    inject_all_faults(|| scenario(TestEngine::shared(), "macvlan"));
}

#[test]
fn dhcp_network_recovers_from_faults() {
    inject_all_faults(|| Scenario {
        parent: "eth0",
        dhcp: true,
        ..scenario(crate::dhcp::with_dhcp_server().0, "macvlan")
    });
}
