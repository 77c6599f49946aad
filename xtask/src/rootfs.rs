//! Builds cached Debian root file systems that provide newer container runtimes without changing the host's packages.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::error::Error;
use crate::setup::packages;
use crate::{apt, process, progress, sudo};

/// The definition of a Debian root file system.
struct Rootfs {
    name: &'static str,
    suite: &'static str,
    /// The comma-separated packages that debootstrap adds to the minimal system.
    packages: &'static str,
    /// The suite and names of the packages that apt installs after bootstrapping.
    extra: (&'static str, &'static [&'static str]),
}

/// Debian stable, with a netavark that supports plugins, BusyBox for the test image, and systemd for package tests. The
/// test network crate locates it by name.
const STABLE: Rootfs = Rootfs {
    name: "podman-trixie",
    suite: "trixie",
    packages: "podman,netavark,crun,busybox-static,systemd,nftables,iproute2,iputils-ping",
    // debootstrap cannot configure systemd-resolved. The next packages are for the documentation tests.
    extra: (
        "trixie",
        &[
            "systemd-resolved",
            "docker.io",
            "docker-cli",
            "docker-compose",
            "etcd-server",
            "serf",
            "dnsmasq-base",
            "curl",
            "sudo",
            "tcpdump",
            "wireguard-go",
            // apt installs these with Podman or Docker by default, and they affect networking. The test of
            // the guide to Podman checks that no such package is missing.
            "aardvark-dns",
            "catatonit",
            "dbus-user-session",
            "passt",
            "slirp4netns",
            "uidmap",
        ],
    ),
};

/// The file that lists a root file system's packages. A changed list triggers a rebuild.
const LIST: &str = "packages";

/// The newest Docker, and Podman 6 with netavark 2.
const NEWEST: Rootfs = Rootfs {
    name: "runtimes-sid",
    suite: "sid",
    packages: "docker.io,docker-cli,crun,busybox-static,nftables,iptables,iproute2,iputils-ping,tcpdump,curl,procps,\
               wireguard-go,catatonit,passt,slirp4netns,uidmap,bind9-dnsutils,etcd-server,docker-compose",
    extra: ("experimental", &["podman", "netavark", "aardvark-dns", "containernetworking-plugins"]),
};

/// A minimal system that replaces `debian:trixie-slim` when the tests build the container image, so that they need no
/// registry. The tests locate it by name.
const IMAGE_BASE: Rootfs = Rootfs { name: "image-base", suite: "trixie", packages: "apt", extra: ("trixie", &[]) };

/// A system that can boot on its own, for the test that reboots a real kernel. The test locates it by name.
const BOOTABLE: Rootfs = Rootfs {
    name: "vm-trixie",
    suite: "trixie",
    packages: "systemd,systemd-sysv,udev,kmod,busybox-static,nftables,iproute2",
    extra: ("trixie", &["dbus", "docker.io", "docker-cli", "etcd-server"]),
};

/// FRR and BIRD. Debian 12's FRR cannot announce the IPv6 routes of another table. The test locates it by name.
const BGP: Rootfs =
    Rootfs { name: "bgp-trixie", suite: "trixie", packages: "procps", extra: ("trixie", &["frr", "bird3"]) };

/// Docker hosts that lack Trunkline's dependencies, for the tests of `install.sh`. The tests locate them by name.
const SERVERS: [Rootfs; 2] = [
    Rootfs {
        name: "server-bookworm",
        suite: "bookworm",
        packages: "systemd,busybox-static,iproute2",
        extra: ("bookworm", &["dbus", "docker.io", "curl", "sudo"]),
    },
    Rootfs {
        name: "server-trixie",
        suite: "trixie",
        packages: "systemd,busybox-static,iproute2",
        extra: ("trixie", &["dbus", "docker.io", "docker-cli", "curl", "sudo"]),
    },
];

/// Creates the Docker hosts unless they are cached, and downloads the packages that apt may install there.
pub(crate) fn install_servers() -> Result<(), Error> {
    for server in SERVERS {
        let rootfs = server.install()?;
        for package in ["nftables", "tcpdump", "etcd-server"] {
            download_into(&rootfs, package)?;
        }
    }
    Ok(())
}

/// Creates the root file system with the routing daemons unless it is cached.
pub(crate) fn install_bgp() -> Result<(), Error> {
    BGP.install().map(drop)
}

/// Creates the bootable root file system unless it is cached.
pub(crate) fn install_bootable() -> Result<(), Error> {
    BOOTABLE.install().map(drop)
}

/// Creates the base of the container image unless it is cached.
pub(crate) fn install_image_base() -> Result<(), Error> {
    IMAGE_BASE.install().map(drop)
}

/// Returns the Debian stable root file system, creating it if necessary.
pub(crate) fn install() -> Result<PathBuf, Error> {
    STABLE.install()
}

/// Downloads `package` and its missing dependencies into /var/cache/lab in the Debian stable root file system, for the
/// tests that unpack it. Installing a network manager there would affect all other tests.
pub(crate) fn download(package: &str) -> Result<(), Error> {
    download_into(&install()?, package)
}

/// Returns the root file system with the latest runtimes, and downloads the programs that the benchmark unpacks.
pub(crate) fn for_benchmark() -> Result<PathBuf, Error> {
    let rootfs = newest()?;
    for package in ["caddy", "nginx"] {
        download_into(&rootfs, package)?;
    }
    Ok(rootfs)
}

fn download_into(rootfs: &Path, package: &str) -> Result<(), Error> {
    const SCRIPT: &str = r#"
        mkdir -p "$1.new/partial"
        apt-get -q -o Acquire::Check-Valid-Until=false update
        apt-get -qy -o "Dir::Cache::archives=$1.new" install -d --no-install-recommends --reinstall "$0"
        mv "$1.new" "$1""#;

    let directory = format!("var/cache/lab/{package}");
    if rootfs.join(&directory).exists() {
        return Ok(());
    }

    let mut command = process::command("chroot");
    command.arg(rootfs).args(["sh", "-ec", SCRIPT, package, &format!("/{directory}")]);
    progress::phase(&format!("Downloading {package}"), || run(&mut sudo::elevate(&command)))
}

/// Returns the root file system with the latest container runtimes, creating it if necessary.
pub(crate) fn newest() -> Result<PathBuf, Error> {
    NEWEST.install().map_err(|error| Error::Sid(Box::new(error)))
}

impl Rootfs {
    fn install(&self) -> Result<PathBuf, Error> {
        let cache = apt::cache()?;
        let rootfs = cache.join(self.name);
        let lock = File::create(cache.join("lock")).map_err(Error::file("create", cache.join("lock")))?;
        lock.lock().map_err(Error::file("lock", cache.join("lock")))?;
        let list = [&[self.packages], self.extra.1].concat().join(" ");
        if fs::read_to_string(rootfs.join(LIST)).is_ok_and(|cached| cached == list) {
            return Ok(rootfs);
        }
        packages::install(&[&[("debootstrap", "debootstrap")], packages::DEBIAN_KEYS])?;
        let mut command = process::command("sh");
        command.args(["-c", include_str!("rootfs.sh"), "rootfs.sh"]).arg(&rootfs).arg(apt::mirrors().0);
        command.args([self.suite, self.packages, self.extra.0, &self.extra.1.join(" "), &list]);
        let phase = format!("Bootstrapping Debian {} (first run only)", self.suite);
        progress::phase(&phase, || run(&mut sudo::elevate(&command))).map(|()| rootfs)
    }
}

fn run(command: &mut Command) -> Result<(), Error> {
    let output = command.stdin(Stdio::null()).output().map_err(process::start_error(command))?;
    if output.status.success() {
        return Ok(());
    }
    // debootstrap reports errors on stdout.
    let _ = std::io::Write::write_all(&mut std::io::stderr(), &[output.stdout, output.stderr].concat());
    Err(Error::Failed { command: "rootfs.sh".to_owned(), status: output.status })
}
