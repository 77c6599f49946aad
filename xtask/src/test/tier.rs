//! Divides the standard tests into the default tier and the rest, and names those that are too slow for CI.

use super::suite::SYSTEM_TESTS;

/// The system tests of the default tier, as prefixes of their names. Each must match a test.
///
/// They cover every driver, runtime and store, one test of each feature, and a reboot. None may need npm.
pub(super) const DEFAULT_SYSTEM_TESTS: &[&str] = &[
    // The test hosts themselves.
    "baseline::",
    // The kernel and store crates.
    "fake::",
    "port_filter::",
    "rtnl::",
    "consul::",
    "etcd::",
    // macvlan, ipvlan and VLAN trunks.
    "vm::demo::lan_demo_",
    "vm::ipvlan::l2_endpoint_",
    "vm::ipvlan::l3_",
    "vm::macvlan::multi_subnet_with_parent",
    "vm::macvlan::subinterface",
    "vm::macvlan::test_macvlan_ipam",
    "vm::trunk::manual_vlan_parent_",
    "vm::trunk::vlan_parent_is_created_",
    // Overlays, with their records and gossip.
    "datapath::bridge_forwards_",
    "demo::overlay_demo_",
    "hosts::migration_",
    "gossip::agent::",
    "overlay_document::",
    // Runtimes.
    "cni::conformance::trunkline::",
    "cni::runtimes::containerd_",
    "docker::driver_supports_",
    "docker_calls::recording::containers_",
    "docker_overlay::article::",
    "podman::macvlan_containers_",
    "podman::overlay_connects_",
    "run::command_",
    "setup::docker_network_works_",
    // Features.
    "cluster::joining::networks_and_containers_",
    "daemon::",
    "dhcp::dnsmasq_",
    "dns::names_",
    "egress::published_ports_",
    "encryption::datapath::cleartext_",
    "enforcement::bypasses::",
    "expose::only_published_ports_",
    "hosts::each_host_reaches_",
    "listings::common_commands_",
    "mdns::avahi_and_resolved_",
    "nftables::",
    "rootless::",
    // The package on systemd, through a reboot and an upgrade.
    "lifecycle::only_voter_",
];

/// The unprivileged tests that take tens of seconds each, because they are exhaustive or randomized.
const SLOW_UNIT_TESTS: &str = "(binary(operations) & test(/^(faults|density|invalid_records|cluster_random)::/)) \
    | test(::interrupted_update_) | test(_if_the_power_fails_after_) | binary(properties)";

/// The system tests that `--skip-slow` leaves out, as prefixes of their names. Each must match a test.
///
/// `.ci/run` runs all others, so a new test is part of it unless it is added here. Every module must keep a test.
pub(super) const SLOW_SYSTEM_TESTS: &[&str] = &[
    // Without KVM, these run one at a time in an emulator. The default tier has those of each driver.
    "vm::",
];

/// Returns the nextest filterset of the tests that `--skip-slow` keeps, which include the whole default tier.
pub(super) fn without_slow_tests() -> String {
    format!("({}) | not ({SYSTEM_TESTS} & test(/^({})/))", Tier::Default.filter(), SLOW_SYSTEM_TESTS.join("|"))
}

/// Which of the standard tests to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tier {
    Default,
    /// The tests that the default tier leaves out.
    Remaining,
    Full,
}

impl Tier {
    /// Returns the nextest filterset of this tier.
    pub(super) fn filter(self) -> String {
        let system = DEFAULT_SYSTEM_TESTS.join("|");
        let default = format!("({SYSTEM_TESTS} & test(/^({system})/)) | not ({SYSTEM_TESTS} | {SLOW_UNIT_TESTS})");
        match self {
            Self::Default => default,
            Self::Remaining => format!("not ({default})"),
            Self::Full => "all()".to_owned(),
        }
    }
}
