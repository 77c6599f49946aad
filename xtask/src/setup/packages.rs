//! The Debian packages that each xtask command needs.

use std::collections::BTreeSet;
use std::path::Path;

use crate::error::Error;
use crate::{apt, process};

/// Pairs of a program name or absolute path, and the package that provides it.
pub(crate) type List = &'static [(&'static str, &'static str)];

/// The C toolchain, which builds `ring` and links the binaries.
pub(crate) const BUILD: List = &[("cc", "gcc"), ("/usr/include/stdio.h", "libc6-dev")];

/// Tools for the default demo. None of these packages starts a service.
pub(crate) const TOUR: List = &[
    ("ip", "iproute2"),
    ("ping", "iputils-ping"),
    ("curl", "curl"),
    ("dnsmasq", "dnsmasq-base"),
    ("busybox", "busybox-static"),
];

/// The tools that build the web page. Other distributions of Node.js include npm, and conflict with Debian's package.
pub(crate) const WEB: List = &[("node", "nodejs"), ("npm", "npm")];

pub(crate) const WEB_DEMO: List = &[("etcd", "etcd-server"), ("nft", "nftables"), ("wireguard-go", "wireguard-go")];

pub(crate) const LAN_DEMO: List = &[("nmap", "nmap"), ("fping", "fping"), ("traceroute", "traceroute")];

pub(crate) const OVERLAY_DEMO: List = &[
    ("etcd", "etcd-server"),
    ("etcdctl", "etcd-client"),
    ("jq", "jq"),
    ("nft", "nftables"),
    ("serf", "serf"),
    ("tcpdump", "tcpdump"),
];

pub(crate) const TESTS: List = &[
    ("chromium", "chromium"),
    ("debootstrap", "debootstrap"),
    ("dig", "bind9-dnsutils"),
    ("faketime", "faketime"),
    ("iperf3", "iperf3"),
    ("iptables-nft", "iptables"),
    ("kea-dhcp4", "kea-dhcp4-server"),
    ("kea-dhcp6", "kea-dhcp6-server"),
    // Its service does not start without a configuration file.
    ("keepalived", "keepalived"),
    ("mkfs.ext4", "e2fsprogs"),
    ("openssl", "openssl"),
    ("radvd", "radvd"),
    ("sysctl", "procps"),
    ("tshark", "tshark"),
    ("wg", "wireguard-tools"),
    ("wireguard-go", "wireguard-go"),
    ("/usr/lib/python3/dist-packages/zeroconf", "python3-zeroconf"),
    // Dependencies of firewalld, which is unpacked instead of installed.
    ("dbus-daemon", "dbus-daemon"),
    ("/usr/lib/python3/dist-packages/dbus", "python3-dbus"),
    ("/usr/lib/python3/dist-packages/gi", "python3-gi"),
    ("/usr/lib/python3/dist-packages/nftables", "python3-nftables"),
    // Container runtimes and the reference CNI plugins.
    ("/usr/lib/cni/macvlan", "containernetworking-plugins"),
    ("/usr/sbin/dockerd", "docker.io"),
    ("containerd", "containerd"),
    ("crun", "crun"),
    ("podman", "podman"),
    ("runc", "runc"),
];

/// The tools that download and unpack conda packages.
pub(crate) const PLATFORM_TESTS: List =
    &[("/etc/ssl/certs/ca-certificates.crt", "ca-certificates"), ("unzip", "unzip"), ("zstd", "zstd")];

pub(crate) const BENCHMARKS: List =
    &[("dhclient", "isc-dhcp-client"), ("wg", "wireguard-tools"), ("wireguard-go", "wireguard-go")];

/// The compiler for libFuzzer.
pub(crate) const FUZZING: List = &[("c++", "g++")];

/// Installs the packages whose programs are missing.
pub(crate) fn install(lists: &[List]) -> Result<(), Error> {
    let missing = lists.iter().copied().flatten().filter(|(program, _)| !is_installed(program));
    let packages: BTreeSet<&str> = missing.map(|(_, package)| *package).collect();
    apt::install(&Vec::from_iter(packages))
}

fn is_installed(program: &str) -> bool {
    if program.starts_with('/') { Path::new(program).exists() } else { process::find(program).is_some() }
}
