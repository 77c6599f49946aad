//! What each system test needs, so that a run installs and builds nothing else.

use std::collections::BTreeSet;

use super::suite::SYSTEM_TESTS;
use crate::error::Error;
use crate::setup::{self, conda, packages, services, unpacked};
use crate::{lab, rootfs, web};

/// Privileges, programs or build products that system tests use, in the order in which they are provided.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// Root, namespaces and apt. Every system test needs these.
    Lab,
    /// Basic network tools, etcd and Serf. Every system test gets these.
    Network,
    /// User namespaces for users other than root.
    UserNamespaces,
    Consul,
    /// Trunkline's binaries.
    Binaries,
    /// Docker, containerd, Podman, and a Debian root file system with systemd.
    Runtimes,
    /// Podman 4, which still has a CNI backend.
    PodmanWithCni,
    /// The Debian package.
    Package,
    /// The web page, and npm to build it.
    WebPage,
    Browser,
    /// Kea, ISC dhcpd and radvd.
    Router,
    /// FRR and BIRD.
    Bgp,
    /// The reverse proxy of the recipes.
    Caddy,
    /// The module with which glibc asks systemd-resolved.
    NssResolve,
    /// The package with the Serf agent, for a machine to install again.
    SerfPackage,
    /// Podman's package, for a machine to install again.
    PodmanPackage,
    /// The current release of Docker Compose.
    Compose,
    /// The Python program podman-compose.
    PodmanCompose,
    /// BIND, and the resolvers of musl and c-ares.
    Resolvers,
    Dhcpcd,
    NetworkManager,
    Iperf,
    Keepalived,
    Mdns,
    Avahi,
    Wireshark,
    Strace,
    Firewalld,
    Prometheus,
    /// The scanners of the LAN demo.
    Scanners,
    /// A root file system that boots in a virtual machine.
    BootableDisk,
    /// OpenRC, rpm and an arm64 virtual machine.
    OtherHosts,
    /// Nomad and Kubernetes.
    Orchestrators,
}

/// The prefixes of the names of the tests that have each need. Add a new test module here if it has one.
const USERS: &[(Need, &[&str])] = &[
    (
        Need::Runtimes,
        &[
            "artifacts::",
            "bandwidth::",
            "bystander::",
            "capture::local::",
            "cluster::firewall::only_",
            "cni::runtimes::",
            "demo::overlay_",
            "demo::tour_",
            "differential::",
            "dns::docker::",
            "dns::podman::",
            "dns::table::",
            "docker::",
            "docker_calls::recording::docker_",
            "docker_overlay::",
            "docs::",
            "explain::",
            "expose::",
            "hardware::",
            "lifecycle::",
            "matrix::",
            "mdns::",
            "netavark::",
            "package::",
            "platforms::",
            "podman::",
            "policy_random::",
            "policy_sandbox::",
            "promises::",
            "runtimes",
            "setup::",
            "upgrade::access::",
            "upgrade::definitions::",
            "vm::demo::",
            "vm::docker::",
            "web::page::services_",
        ],
    ),
    (Need::Package, &["bystander::", "docs::", "kernel_reboot::", "lifecycle::", "package::"]),
    (Need::WebPage, &["demo::web_", "docs::install_", "docs::readme_", "explain::demo::", "package::web_", "web::"]),
    (Need::PodmanWithCni, &["cni::runtimes::podman_", "cni::runtimes::policy_", "cni::runtimes::runtimes_"]),
    (
        Need::Consul,
        &[
            "capture::remote::capture_works_with_consul_",
            "chaos::consul_",
            "consul",
            "demo::overlay_",
            "docker_overlay::article::",
            "hosts::migration_to_consul_",
            "idle_cost::idle_hosts_read_little_from_consul",
            "overlay_document::consul_",
            "platforms::nomad::",
            "store_login::consul_",
            "store_scenarios::consul::",
        ],
    ),
    (
        Need::UserNamespaces,
        &[
            "explain::podman::rootless_",
            "dns::podman::rootless_",
            "matrix::rootless_",
            "package::rootless_",
            "promises::",
            "rootless::",
            "user_namespace::",
            "users::exec_ignores_",
            "users::users_can_target_",
            "vm::rootless::",
        ],
    ),
    (Need::Browser, &["web::page::"]),
    (Need::Router, &["dhcp::isc_", "dhcp::kea_", "docs::real_programs::", "matrix::"]),
    (Need::Bgp, &["vm::route_export::"]),
    (Need::Caddy, &["docs::clusters::proxy_", "docs::expose::recipes_", "docs::hosts_", "docs::real_programs::"]),
    (Need::NssResolve, &["docs::"]),
    (Need::SerfPackage, &["package::gossip_"]),
    (Need::PodmanPackage, &["package::podmans_"]),
    (Need::Compose, &["bystander::", "docs::", "lifecycle::home::"]),
    (Need::PodmanCompose, &["docs::podman::"]),
    (Need::Resolvers, &["dns::podman::resolvers::"]),
    (Need::Dhcpcd, &["bystander::"]),
    (Need::NetworkManager, &["bystander::extended::"]),
    (Need::Iperf, &["bandwidth::", "matrix::", "vm::ipvlan::bandwidth_"]),
    (Need::Keepalived, &["enforcement::multicast::", "floating::"]),
    (Need::Mdns, &["enforcement::multicast::", "multicast::"]),
    (Need::Avahi, &["bystander::", "matrix::", "mdns::"]),
    (Need::Wireshark, &["capture::"]),
    (Need::Strace, &["cluster::slow_disk::"]),
    (Need::Firewalld, &["nat::", "firewall_trace::"]),
    (Need::Prometheus, &["docs::docker_and_podman::", "stats::monitoring::"]),
    (Need::Scanners, &["vm::demo::"]),
    (Need::BootableDisk, &["kernel_reboot::"]),
    (Need::OtherHosts, &["artifacts::"]),
    (Need::Orchestrators, &["platforms::"]),
];

impl Need {
    /// Returns what the system tests with these names need.
    pub(crate) fn of<'a>(tests: impl IntoIterator<Item = &'a str>) -> BTreeSet<Self> {
        let of_test = |name: &'a str| {
            let users = USERS.iter().filter(move |(_, prefixes)| prefixes.iter().any(|start| name.starts_with(start)));
            users.map(|(need, _)| *need).chain([Self::Lab, Self::Network])
        };
        tests.into_iter().flat_map(of_test).collect()
    }

    /// Returns every need.
    pub(crate) fn all() -> BTreeSet<Self> {
        USERS.iter().map(|(need, _)| *need).chain([Self::Lab, Self::Network]).collect()
    }

    /// Returns the prefixes by which tests are listed here. Each must match a test.
    pub(super) fn prefixes() -> impl Iterator<Item = &'static &'static str> {
        USERS.iter().flat_map(|(_, prefixes)| *prefixes)
    }

    /// Returns the nextest filterset of the tests that have this need.
    pub(super) fn filter(self) -> String {
        match USERS.iter().find(|(need, _)| *need == self) {
            Some((_, prefixes)) => format!("{SYSTEM_TESTS} & test(/^({})/)", prefixes.join("|")),
            None => SYSTEM_TESTS.to_owned(),
        }
    }

    /// Installs the programs, unless they are present. [`super::build::Build`] provides the build products.
    pub(crate) fn install(self) -> Result<(), Error> {
        match self {
            Self::Lab => lab::require().and_then(|()| packages::install(&[&[("ip", "iproute2")]])),
            Self::Network => {
                packages::install(&[packages::TOUR, packages::OVERLAY_DEMO, packages::NETWORK_TESTS])?;
                services::unpack(&[services::BUSYBOX, services::ETCD, services::SERF])
            }
            Self::UserNamespaces => lab::require_user_namespaces(),
            Self::Consul => unpacked::consul(),
            Self::Binaries | Self::Package => Ok(()),
            Self::Runtimes => {
                packages::install(&[packages::RUNTIME_TESTS])?;
                services::unpack_docker()?;
                services::unpack(&[services::PODMAN])?;
                rootfs::install().map(drop)
            }
            Self::PodmanWithCni => unpacked::podman_with_cni(),
            Self::WebPage => web::install_tools(),
            Self::Browser => packages::install(&[&[("chromium", "chromium")]]),
            Self::Router => services::unpack(&[services::ROUTER]),
            Self::Bgp => rootfs::install_bgp(),
            Self::Caddy => rootfs::download("caddy"),
            Self::NssResolve => rootfs::download("libnss-resolve"),
            Self::SerfPackage => rootfs::download("serf"),
            Self::PodmanPackage => rootfs::download("podman"),
            Self::Compose => conda::install_compose(),
            Self::PodmanCompose => rootfs::download("podman-compose"),
            Self::Resolvers => ["bind9", "musl-dev", "python3-aiodns"].into_iter().try_for_each(rootfs::download),
            Self::Dhcpcd => rootfs::download("dhcpcd-base"),
            Self::NetworkManager => rootfs::download("network-manager"),
            Self::Iperf => services::unpack(&[services::IPERF]),
            Self::Keepalived => services::unpack(&[services::KEEPALIVED]),
            Self::Mdns => packages::install(&[&[("/usr/lib/python3/dist-packages/zeroconf", "python3-zeroconf")]]),
            Self::Avahi => services::unpack(&[services::AVAHI]),
            Self::Wireshark => packages::install(&[&[("tshark", "tshark")]]),
            Self::Strace => packages::install(&[&[("strace", "strace")]]),
            Self::Firewalld => packages::install(&[packages::FIREWALLD]).and_then(|()| unpacked::firewalld()),
            Self::Prometheus => unpacked::prometheus(),
            Self::Scanners => packages::install(&[packages::LAN_DEMO]),
            Self::BootableDisk => setup::for_kernel_reboot(),
            Self::OtherHosts => setup::for_artifact_tests(),
            Self::Orchestrators => setup::for_platform_tests(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needs_follow_the_module_of_a_test() {
        assert_eq!(Need::of([]), BTreeSet::new());
        assert_eq!(Need::of(["docker_calls::lifecycle", "run::docker::"]), [Need::Lab, Need::Network].into());
        assert_eq!(Need::of(["package::installs"]), [Need::Lab, Need::Network, Need::Runtimes, Need::Package].into());
    }

    #[test]
    fn default_tier_needs_no_npm() {
        let (_, with_npm) = USERS.iter().find(|(need, _)| *need == Need::WebPage).unwrap();
        for default in crate::test::tier::DEFAULT_SYSTEM_TESTS {
            assert!(!with_npm.iter().any(|test| test.starts_with(default) || default.starts_with(test)), "{default}");
        }
    }
}
