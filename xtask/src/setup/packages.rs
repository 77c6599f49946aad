//! The Debian packages that xtask installs. None of them starts a service; see [`super::services`] for those that do.

use std::collections::BTreeSet;
use std::path::Path;

use crate::error::Error;
use crate::{apt, process};

/// Pairs of a program name or absolute path, and the package that provides it.
pub(crate) type List = &'static [(&'static str, &'static str)];

/// The C toolchain, which builds `ring` and links the binaries.
pub(crate) const BUILD: List = &[("cc", "gcc"), ("/usr/include/stdio.h", "libc6-dev")];

/// The packaging and signing tools.
pub(crate) const RELEASE: List = &[("rpmbuild", "rpm"), ("xz", "xz-utils"), ("gpg", "gpg"), ("gpg-agent", "gpg-agent")];

/// The keys of Debian's archive, which Ubuntu does not install.
pub(crate) const DEBIAN_KEYS: List = &[("/usr/share/keyrings/debian-archive-keyring.gpg", "debian-archive-keyring")];

/// Tools for the default demo.
pub(crate) const TOUR: List = &[
    ("ip", "iproute2"),
    ("ping", "iputils-ping"),
    ("curl", "curl"),
    ("dnsmasq", "dnsmasq-base"),
    ("nft", "nftables"),
    ("/etc/protocols", "netbase"),
    ("wireguard-go", "wireguard-go"),
];

pub(crate) const LAN_DEMO: List = &[("nmap", "nmap"), ("fping", "fping"), ("traceroute", "traceroute")];

pub(crate) const OVERLAY_DEMO: List = &[("jq", "jq"), ("tcpdump", "tcpdump")];

/// The tools that any system test may use, in addition to those of the demos.
pub(crate) const NETWORK_TESTS: List = &[
    ("/usr/lib/cni/macvlan", "containernetworking-plugins"),
    ("dig", "bind9-dnsutils"),
    ("etcdctl", "etcd-client"),
    ("iptables-nft", "iptables"),
    ("openssl", "openssl"),
    ("python3", "python3"),
    ("sysctl", "procps"),
    ("wg", "wireguard-tools"),
];

/// The helpers and configuration files of the container runtimes, and the tools that build test machines.
pub(crate) const RUNTIME_TESTS: List = &[
    ("/etc/containers/policy.json", "golang-github-containers-common"),
    ("conmon", "conmon"),
    ("crun", "crun"),
    ("faketime", "faketime"),
    ("runc", "runc"),
];

/// The dependencies of firewalld, which is unpacked instead of installed.
pub(crate) const FIREWALLD: List = &[
    ("dbus-daemon", "dbus-daemon"),
    ("/usr/lib/python3/dist-packages/dbus", "python3-dbus"),
    ("/usr/lib/python3/dist-packages/gi", "python3-gi"),
    ("/usr/lib/python3/dist-packages/nftables", "python3-nftables"),
];

/// The tools that download and unpack conda packages.
pub(crate) const CONDA: List = &[
    ("curl", "curl"),
    ("/etc/ssl/certs/ca-certificates.crt", "ca-certificates"),
    ("unzip", "unzip"),
    ("zstd", "zstd"),
];

/// The compiler for libFuzzer.
pub(crate) const FUZZING: List = &[("c++", "g++")];

/// Installs the packages whose programs are missing.
pub(crate) fn install(lists: &[List]) -> Result<(), Error> {
    let missing = lists.iter().copied().flatten().filter(|(program, _)| !is_installed(program));
    let packages: BTreeSet<&str> = missing.map(|(_, package)| *package).collect();
    apt::install(&Vec::from_iter(packages))
}

/// Returns whether this machine has a program, given by its name or absolute path.
fn is_installed(program: &str) -> bool {
    if program.starts_with('/') { Path::new(program).exists() } else { process::find_packaged(program).is_some() }
}
