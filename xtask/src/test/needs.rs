//! What each system test needs, so that a run installs and builds nothing else.

use std::collections::BTreeSet;

use crate::error::Error;
use crate::rootfs;
use crate::setup::{self, packages, services, unpacked};

/// Programs or build products that some system tests use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// Basic network tools and the stores. Every system test gets these.
    Network,
    /// Trunkline's binaries.
    Binaries,
    /// Docker, containerd, Podman, and a Debian root file system with systemd.
    Runtimes,
    /// The Debian package, and with it the web page.
    Package,
    /// The web page.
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
    Dhcpcd,
    NetworkManager,
    Iperf,
    Keepalived,
    Mdns,
    Avahi,
    Wireshark,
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
            "differential::",
            "dns::docker::",
            "docker::",
            "docker_calls::recording::docker_",
            "docker_overlay::",
            "docs::",
            "explain::",
            "expose::",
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
            "vm::docker::",
        ],
    ),
    (Need::Package, &["bystander::", "docs::", "kernel_reboot::", "lifecycle::", "package::"]),
    (Need::WebPage, &["demo::web_", "web::"]),
    (Need::Browser, &["web::page::"]),
    (Need::Router, &["dhcp::", "docs::real_programs::", "matrix::"]),
    (Need::Bgp, &["vm::route_export::"]),
    (Need::Caddy, &["docs::clusters::proxy_", "docs::expose::recipes_", "docs::real_programs::"]),
    (Need::NssResolve, &["docs::"]),
    (Need::SerfPackage, &["package::gossip_"]),
    (Need::Dhcpcd, &["bystander::"]),
    (Need::NetworkManager, &["bystander::extended::"]),
    (Need::Iperf, &["bandwidth::", "matrix::", "vm::ipvlan::bandwidth_"]),
    (Need::Keepalived, &["enforcement::multicast::", "floating::"]),
    (Need::Mdns, &["enforcement::multicast::", "multicast::"]),
    (Need::Avahi, &["bystander::", "matrix::", "mdns::"]),
    (Need::Wireshark, &["capture::"]),
    (Need::Firewalld, &["nat::", "firewall_trace::"]),
    (Need::Prometheus, &["stats::monitoring::"]),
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
            users.map(|(need, _)| *need).chain([Self::Network])
        };
        tests.into_iter().flat_map(of_test).collect()
    }

    /// Returns every need.
    pub(crate) fn all() -> BTreeSet<Self> {
        USERS.iter().map(|(need, _)| *need).chain([Self::Network]).collect()
    }

    /// Installs the programs, unless they are present. [`super::build::Build`] provides the build products.
    pub(crate) fn install(self) -> Result<(), Error> {
        match self {
            Self::Network => {
                packages::install(&[packages::TOUR, packages::OVERLAY_DEMO, packages::NETWORK_TESTS])?;
                services::unpack(&[services::ETCD, services::SERF])?;
                unpacked::consul()
            }
            Self::Binaries => Ok(()),
            Self::Runtimes => {
                packages::install(&[packages::RUNTIME_TESTS])?;
                services::unpack(&[services::RUNTIMES])?;
                services::unpack(&[services::DOCKER_CLIENT])?;
                unpacked::podman_with_cni()?;
                rootfs::install().map(drop)
            }
            Self::Package | Self::WebPage => packages::install(&[packages::WEB]),
            Self::Browser => packages::install(&[&[("chromium", "chromium")]]),
            Self::Router => services::unpack(&[services::ROUTER]),
            Self::Bgp => rootfs::install_bgp(),
            Self::Caddy => rootfs::download("caddy"),
            Self::NssResolve => rootfs::download("libnss-resolve"),
            Self::SerfPackage => rootfs::download("serf"),
            Self::Dhcpcd => rootfs::download("dhcpcd-base"),
            Self::NetworkManager => rootfs::download("network-manager"),
            Self::Iperf => services::unpack(&[services::IPERF]),
            Self::Keepalived => services::unpack(&[services::KEEPALIVED]),
            Self::Mdns => packages::install(&[&[("/usr/lib/python3/dist-packages/zeroconf", "python3-zeroconf")]]),
            Self::Avahi => services::unpack(&[services::AVAHI]),
            Self::Wireshark => packages::install(&[&[("tshark", "tshark")]]),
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
        assert_eq!(Need::of(["docker_calls::lifecycle", "run::docker::"]), [Need::Network].into());
        assert_eq!(Need::of(["package::installs"]), [Need::Network, Need::Runtimes, Need::Package].into());
    }
}
