//! Trees of other releases of Debian, in the cache, for engines that this one is too old for. The system's own packages
//! stay as they are.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::error::Error;
use crate::{apt, process, progress};

/// A release's tree.
struct Tree {
    name: &'static str,
    suite: &'static str,
    /// What is in it beside Debian's essential packages.
    packages: &'static str,
    /// What is installed when these are there, and the suite that it is of.
    more: (&'static str, &'static [&'static str]),
}

/// Podman with a netavark that takes plugins, where `lab` looks for it; `busybox-static` is the image of the tests'
/// containers, and with systemd the tree is a machine to install our own package on.
const USUAL: Tree = Tree {
    name: "podman-trixie",
    suite: "trixie",
    packages: "podman,netavark,crun,busybox-static,systemd,nftables,iproute2,iputils-ping",
    // debootstrap cannot configure systemd-resolved. The other packages are for the documentation tests.
    more: (
        "trixie",
        &["systemd-resolved", "docker.io", "docker-cli", "docker-compose", "etcd-server", "dnsmasq-base", "curl"],
    ),
};

/// In a tree: what was put into it. One with other packages is made anew.
const LIST: &str = "packages";

/// The newest Docker, and Podman 6 with netavark 2.
const NEWEST: Tree = Tree {
    name: "engines-sid",
    suite: "sid",
    packages: "docker.io,docker-cli,crun,busybox-static,nftables,iptables,iproute2,iputils-ping,tcpdump,curl,procps",
    more: ("experimental", &["podman", "netavark", "containernetworking-plugins"]),
};

/// Creates the Debian stable tree unless it is cached.
pub(crate) fn install() -> Result<(), Error> {
    USUAL.install().map(drop)
}

/// The tree with the newest engines.
pub(crate) fn newest() -> Result<PathBuf, Error> {
    NEWEST.install().map_err(|error| Error::Sid(Box::new(error)))
}

impl Tree {
    fn install(&self) -> Result<PathBuf, Error> {
        let cache = apt::cache()?;
        let tree = cache.join(self.name);
        let lock = File::create(cache.join("lock")).map_err(Error::file("create", cache.join("lock")))?;
        lock.lock().map_err(Error::file("lock", cache.join("lock")))?;
        let list = [&[self.packages], self.more.1].concat().join(" ");
        if fs::read_to_string(tree.join(LIST)).is_ok_and(|there| there == list) {
            return Ok(tree);
        }
        let scratch = cache.join(format!("new-{}", self.name));
        let _ = fs::remove_dir_all(&scratch);
        progress::phase(&format!("Bootstrapping Debian {} (first run only)", self.suite), || self.make(&scratch))?;
        keep_resolver_off(&scratch)?;
        fs::write(scratch.join(LIST), list).map_err(Error::file("write", scratch.join(LIST)))?;
        if tree.exists() {
            fs::remove_dir_all(&tree).map_err(Error::file("remove", &tree))?;
        }
        fs::rename(&scratch, &tree).map_err(Error::file("create", &tree))?;
        Ok(tree)
    }

    fn make(&self, scratch: &Path) -> Result<(), Error> {
        let (mirror, _) = apt::mirrors();
        let mut command = process::command("debootstrap");
        command.args(["--variant=minbase", &format!("--include={}", self.packages), self.suite]);
        run(command.arg(scratch).arg(&mirror))?;
        let (suite, packages) = self.more;
        if suite != self.suite {
            let list = scratch.join(format!("etc/apt/sources.list.d/{suite}.list"));
            fs::write(&list, format!("deb {mirror} {suite} main\n")).map_err(Error::file("write", &list))?;
        }
        let apt_get = |words: &[&str]| {
            let mut command = process::command("chroot");
            // debootstrap does not mind an old copy of the archive either.
            command.arg(scratch).args(["apt-get", "-q", "-o", "Acquire::Check-Valid-Until=false"]).args(words);
            run(command.env("DEBIAN_FRONTEND", "noninteractive"))
        };
        apt_get(&["update"])?;
        apt_get(&[&["install", "-y", "--no-install-recommends", "-t", suite], packages].concat())
    }
}

/// systemd-resolved takes a machine's names over where it is installed: here a test that wants it starts it.
fn keep_resolver_off(tree: &Path) -> Result<(), Error> {
    let etc = tree.join("etc");
    let before = etc.join(".resolv.conf.systemd-resolved.bak");
    if before.exists() {
        fs::rename(&before, etc.join("resolv.conf")).map_err(Error::file("restore", before))?;
        let unit = etc.join("systemd/system/sysinit.target.wants/systemd-resolved.service");
        fs::remove_file(&unit).map_err(Error::file("remove", unit))?;
    }
    Ok(())
}

fn run(command: &mut Command) -> Result<(), Error> {
    let output = command.stdin(Stdio::null()).output().map_err(process::start_error(command))?;
    if output.status.success() {
        return Ok(());
    }
    // debootstrap tells of its failures on standard output.
    let _ = std::io::Write::write_all(&mut std::io::stderr(), &[output.stdout, output.stderr].concat());
    let words: Vec<_> = command.get_args().map(|word| word.to_string_lossy()).collect();
    let command = format!("{} {}", command.get_program().to_string_lossy(), words.join(" "));
    Err(Error::Failed { command, status: output.status })
}
