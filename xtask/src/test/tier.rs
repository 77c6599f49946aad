//! Divides the standard tests into the default tier and the rest, and names those that are too slow for CI.

use super::suite::{DOCKER_TRUNK_TEST, SYSTEM_TESTS};

/// The system tests of the default tier, as prefixes of their names. Each must match a test.
///
/// They cover every driver, runtime and store, one test of each feature, and a reboot. None may need npm.
///
/// They run on the reader's kernel, so they may fail only if Trunkline fails there. An assertion about a weakness, an
/// undocumented detail or an internal figure of the kernel belongs in `debian_kernel::` instead.
pub(super) const DEFAULT_SYSTEM_TESTS: &[&str] = &[
    // The test hosts themselves.
    "baseline::",
    // The kernel and store crates.
    "port_filter::",
    "rtnl::",
    "consul::",
    "etcd::",
    // macvlan, ipvlan and VLAN trunks.
    DOCKER_TRUNK_TEST,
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
    "demo::tour_",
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
    | test(::no_field_of_any_record_) | test(::interrupted_update_) | test(_if_the_power_fails_after_) \
    | binary(properties)";

/// The tests that `--skip-slow` leaves out, as prefixes of their names. Each must match a test.
///
/// Most of them take about a minute or more on two busy cores. `.ci/run` runs all others, so a new test is part of CI
/// unless it is added here. Keep at least one test of every module out of this list, however slow it is.
pub(super) const SLOW_TESTS: &[&str] = &[
    // Without KVM, these run one at a time in an emulator. The default tier has those of each driver.
    "vm::",
    "debian_kernel::attacks::source_cannot_",
    // These repeat a scenario for each step, fault or runtime.
    "crash::state_stays_",
    "differential::cni_",
    "differential::podman_",
    "docker::host_access::host_in_",
    "docker::migrate::failure_or_interruption_",
    "docker::migrate::second_run_",
    "docs::examples::compose_lan_examples_work_with_",
    "explain::advice::floating::on_an_",
    "explain::advice::floating::with_",
    "explain::advice::isolation::podmans_",
    "explain::advice::shared_network::published_",
    "explain::check::faults_of_cni_",
    "explain::check::faults_of_podman_",
    "explain::check::faults_of_sandboxes_",
    "explain::contract::configuration_",
    "explain::faults::address_",
    "explain::faults::cni_",
    "explain::faults::container_firewall_",
    "explain::faults::dns_",
    "explain::faults::egress_",
    "explain::faults::encrypted_",
    "explain::faults::floating_",
    "explain::faults::host_access_",
    "explain::faults::overlay_",
    "explain::faults::podman_",
    "explain::faults::policy_",
    "explain::faults::switch_",
    "matrix::docker_",
    "matrix::podman_",
    "matrix::rootless_",
    "matrix::router_addresses::cni_",
    "matrix::router_addresses::docker_",
    "matrix::run_",
    "network_update::interrupted_update_enables_host_access_atomically_with_shared_",
    "runtimes::runtimes_share_macvlan_",
    // These wait for long timers, or for several elections and restarts.
    "background_checks::dead_dhcp_",
    "background_checks::firewall_",
    "background_checks::host_that_dies_",
    "background_checks::small_path_mtu_is_reported_through_",
    "background_checks::switch_",
    "cluster::clients::client_survives_",
    "cluster::instructions::",
    "cluster::membership::leaving_during_",
    "cluster::membership::lost_voters_",
    "cluster::nat::two_homes_",
    "cluster::recovery::backup_",
    "cluster::repair::damaged_",
    "cluster::repair::failed_rebuild_",
    "cluster::repair::only_voter_",
    "cluster::revocation::member_that_missed_",
    "diagnosis::only_broken_",
    "dns::podman::silence_",
    "dns::upstreams::dead_",
    "docker::host_access::routing_rule_",
    "docker::state_stays_",
    "expose::advice::explain_names_",
    "expose::advice::silent_docker_",
    "expose::lifetime::full_pool_",
    "expose::pages::port_that_opens_",
    "hardware::printed_command_",
    "host_access::hosts_with_and_without_",
    "idle_cost::idle_hosts_read_little_from_consul",
    "idle_cost::idle_hosts_read_little_from_etcd",
    "mdns::conflicts::router_learns_",
    "mdns::idle_",
    "nat::egress_coexists_with_firewalld",
    "overlay_faults::cluster_converges_",
    "overlay_faults::daemon_failure_",
    "overlay_faults::failed_host_",
    "overlay_faults::store_member_",
    // These boot several machines, boot one many times, or type a long page of the guide into one.
    "docs::clusters::",
    "docs::compose::hook_",
    "docs::docker_and_podman::",
    "docs::expose::guide_",
    "docs::first_container_",
    "docs::fixed_address_",
    "docs::guides::host_access_",
    "docs::guides::migration_",
    "docs::guides::overlay_peers_",
    "docs::guides::vlans_",
    "docs::hosts_in_git::",
    "docs::install_",
    "docs::second_server::advice_",
    "docs::shell::machines_",
    "lifecycle::first_host_",
    "lifecycle::home::random_",
    "lifecycle::random_",
    "package::cluster_store_",
    "package::docker_boots_",
    "package::upgrade_",
    // The engine's most expensive tests.
    "density::attach_cost_",
    "density::restart_",
    "faults::macvlan_",
    "faults::overlay_",
    "invalid_records::cluster_host_survives_any_corrupt_local_",
    "snapshots::job_writes_no_more_",
    "stable_addresses::address_is_kept_if_the_power_",
    "stable_addresses::lease_is_kept_if_the_power_",
];

/// Returns the nextest filterset of the tests that `--skip-slow` keeps, which include the whole default tier.
pub(super) fn without_slow_tests() -> String {
    format!("({}) | not test(/^({})/)", Tier::Default.filter(), SLOW_TESTS.join("|"))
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
