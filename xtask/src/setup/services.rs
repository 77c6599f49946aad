//! Provides servers such as Docker and etcd without installing them, because their packages would start a service.
//!
//! The packages are unpacked into the cache. Only the commands that [`wrap`] returns see their files, in `/usr`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::packages::List;
use crate::error::Error;
use crate::{apt, process, progress};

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
pub(crate) const RUNTIMES: List = &[("dockerd", "docker.io"), ("containerd", "containerd"), ("podman", "podman")];
/// Debian 13 moved the client out of docker.io, so it can be missing after [`RUNTIMES`] only there.
pub(crate) const DOCKER_CLIENT: List = &[("docker", "docker-cli")];

/// Mounts `$0` beneath /usr, so that installed files take precedence, and runs the arguments.
///
/// An overlay hides the mounts below it, such as a virtual machine's kernel modules, so they are mounted again.
const OVERLAY: &str = r#"set -e; exec 9</usr; below=$(findmnt -ln -o TARGET | grep ^/usr/ || true)
mount -t overlay -o "lowerdir=/usr:$0" trunkline /usr
for path in $below; do mount --no-canonicalize --bind "/proc/self/fd/9${path#/usr}" "$path"; done
exec "$@" 9<&-"#;

/// Unpacks the packages whose programs are missing, with the dependencies that this machine lacks.
pub(crate) fn unpack(lists: &[List]) -> Result<(), Error> {
    let cache = apt::cache()?;
    let lock = File::create(cache.join("lock")).map_err(Error::file("create", cache.join("lock")))?;
    lock.lock().map_err(Error::file("lock", cache.join("lock")))?;
    let root = root()?;
    let is_missing = |program| process::find(program).is_none() && !is_unpacked(&root, program);
    let missing: BTreeSet<&str> =
        lists.iter().copied().flatten().filter(|(program, _)| is_missing(program)).map(|(_, name)| *name).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let scratch = TempDir::new_in(&cache).map_err(Error::file("create a directory in", &cache))?;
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

/// Returns a command that runs `command` in a mount namespace with the unpacked programs.
pub(crate) fn wrap(command: Vec<String>) -> Result<Vec<String>, Error> {
    let usr = root()?.join("usr");
    let prefix = ["unshare", "--mount", "sh", "-c", OVERLAY, &usr.to_string_lossy()].map(str::to_owned);
    // A command is already wrapped if xtask has run itself with sudo.
    if !usr.exists() || command.starts_with(&prefix) {
        return Ok(command);
    }
    Ok(prefix.into_iter().chain(command).collect())
}

fn root() -> Result<PathBuf, Error> {
    Ok(apt::cache()?.join("services"))
}

fn is_unpacked(root: &Path, program: &str) -> bool {
    ["usr/bin", "usr/sbin"].iter().any(|directory| root.join(directory).join(program).exists())
}
