//! Repeats the scenarios with attacks on a kernel that is known to allow them, so that only Trunkline can stop them.

use crate::enforcement::{bypasses, offload};
use crate::fixtures::test_kernel::TestKernel;
use crate::rootless;

#[test]
fn guard_stops_what_a_macvlan_interface_allows() {
    rootless::attacks::assert_guard_stops_attacks(TestKernel::Debian);
}

#[test]
fn own_ifb_device_does_not_skip_the_egress_rules() {
    rootless::overlay::assert_egress_rules_cannot_be_skipped(TestKernel::Debian);
}

#[test]
fn ingress_rules_cannot_be_bypassed() {
    bypasses::assert_ingress_rules_cannot_be_bypassed(TestKernel::Debian);
}

#[test]
fn egress_rules_cannot_be_bypassed() {
    bypasses::assert_egress_rules_cannot_be_bypassed(TestKernel::Debian);
}

#[test]
fn source_cannot_be_replaced() {
    offload::assert_source_cannot_be_replaced(TestKernel::Debian);
}

#[test]
fn port_cannot_be_replaced_after_updates() {
    offload::assert_port_cannot_be_replaced(TestKernel::Debian);
}

// These tunnels load modules that would add interfaces to every namespace of a real machine.
#[test]
fn filter_works_with_and_without_btf() {
    offload::assert_filter_works_with_and_without_btf(TestKernel::Debian, "--internal", &["ipip", "gretap csum"]);
}
