//! Provides servers such as Docker and etcd without installing them, because their packages would start a service.
//!
//! The packages are unpacked into the cache. Only the commands that [`crate::lab::wrap`] returns see their files, in
//! `/usr`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use super::packages::{self, List};
use crate::error::Error;
use crate::scratch::ScratchDir;
use crate::{apt, dist, process, progress};

/// Installing this package would replace Debian's usual BusyBox, and rebuild the machine's initramfs.
pub(crate) const BUSYBOX: List = &[("busybox", "busybox-static")];
pub(crate) const ETCD: List = &[("etcd", "etcd-server")];
pub(crate) const SERF: List = &[("serf", "serf")];
pub(crate) const IPERF: List = &[("iperf3", "iperf3")];
pub(crate) const KEEPALIVED: List = &[("keepalived", "keepalived")];
pub(crate) const AVAHI: List = &[("avahi-daemon", "avahi-daemon")];
pub(crate) const ROUTER: List = &[
    ("kea-dhcp4", "kea-dhcp4-server"),
    ("kea-dhcp6", "kea-dhcp6-server"),
    ("dhcpd", "isc-dhcp-server"),
    ("radvd", "radvd"),
];
pub(crate) const PODMAN: List = &[("podman", "podman")];
const DOCKER: List = &[("dockerd", "docker.io"), ("containerd", "containerd")];
/// Debian 13 moved the client out of docker.io, so it can be missing after [`DOCKER`] only there.
const DOCKER_CLIENT: List = &[("docker", "docker-cli")];
/// Installing QEMU fails on a machine that has a part of it from backports, such as `qemu-utils`.
pub(crate) const QEMU: List = &[("qemu-system-x86_64", "qemu-system-x86")];
/// The emulators share their modules, and load only those of their own build. If Debian has updated QEMU in the
/// meantime, unpacking this one alone would break the other.
pub(crate) const QEMU_ARM: List = &[("qemu-system-aarch64", "qemu-system-arm"), QEMU[0]];

/// Unpacks the packages whose programs are missing, with the dependencies that this machine lacks.
///
/// The packages of one list are unpacked together, so that their versions match.
pub(crate) fn unpack(lists: &[List]) -> Result<(), Error> {
    let cache = apt::cache()?;
    let lock = File::create(cache.join("lock")).map_err(Error::file("create", cache.join("lock")))?;
    lock.lock().map_err(Error::file("lock", cache.join("lock")))?;
    let root = root()?;
    let mut missing = BTreeSet::new();
    for list in lists {
        let not_installed: Vec<_> = list.iter().filter(|(program, _)| installed(program).is_none()).collect();
        if not_installed.iter().any(|(program, _)| !is_unpacked(&root, program)) {
            missing.extend(not_installed.iter().map(|(_, package)| *package));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let scratch = ScratchDir::new_in(&cache)?;
    let missing = Vec::from_iter(missing);
    progress::phase(&format!("Unpacking {}", missing.join(", ")), || {
        apt::download_with_dependencies(&missing, scratch.path())?;
        fs::create_dir_all(root.join("usr")).map_err(Error::file("create", &root))?;
        // Debian 12 still ships some libraries and programs outside /usr. Hard links make the last step quick.
        let script = r#"mkdir -p new/usr; for file in *.deb; do dpkg-deb -x "$file" new; done; cd new
            for dir in bin sbin lib; do if [ -d $dir ]; then cp -alf $dir usr; fi; done; cp -alf usr "$0""#;
        process::output(process::command("sh").args(["-ec", script]).arg(&root).current_dir(scratch.path())).map(drop)
    })
}

/// Unpacks Docker Engine, containerd and Docker's client, unless this machine has them.
pub(crate) fn unpack_docker() -> Result<(), Error> {
    // An unpacked iptables would lack the links that its package creates when it is installed.
    packages::install(&[&[("iptables-nft", "iptables")]])?;
    unpack(&[DOCKER])?;
    unpack(&[DOCKER_CLIENT])
}

/// Returns the path of a statically linked BusyBox, which is unpacked if necessary.
pub(crate) fn busybox() -> Result<PathBuf, Error> {
    unpack(&[BUSYBOX])?;
    Ok(installed("busybox").unwrap_or(root()?.join("usr/bin/busybox")))
}

/// Returns the absolute `path` if this machine has that file, or else the path of its unpacked copy, if there is one.
pub(crate) fn locate(path: &str) -> Option<PathBuf> {
    let unpacked = root().ok()?.join(path.trim_start_matches('/'));
    [PathBuf::from(path), unpacked].into_iter().find(|file| file.exists())
}

/// Returns the `LD_LIBRARY_PATH` that an unpacked program needs outside [`crate::lab::wrap`].
pub(crate) fn library_path() -> Result<PathBuf, Error> {
    Ok(root()?.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH)))
}

/// Returns this machine's own `program`, if the tests can use it.
fn installed(program: &str) -> Option<PathBuf> {
    let path = process::find_packaged(program)?;
    let is_suitable = match program {
        // The test images have no libraries.
        "busybox" => dist::is_static(&fs::read(&path).ok()?),
        // The package podman-docker has a script of this name, and a client can be left over from another installation.
        "docker" => {
            let is_script = fs::read(&path).ok()?.starts_with(b"#!");
            !is_script && process::output(process::command(&path).arg("--version")).is_ok()
        }
        _ => true,
    };
    is_suitable.then_some(path)
}

/// Returns the directory with the files of the unpacked packages.
pub(crate) fn root() -> Result<PathBuf, Error> {
    Ok(apt::cache()?.join("services"))
}

fn is_unpacked(root: &Path, program: &str) -> bool {
    ["usr/bin", "usr/sbin"].iter().any(|directory| root.join(directory).join(program).exists())
}
