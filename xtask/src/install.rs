//! `cargo xtask install`: builds the Debian package and installs it on this machine.

use std::path::Path;

use crate::error::Error;
use crate::setup::{self, packages};
use crate::{apt, deb, dist, process, progress, sudo};

/// Builds and installs the package, then verifies that the daemon responds.
pub(crate) fn run(binaries: &dist::Prebuilt) -> Result<(), Error> {
    setup::require_root_on_debian("installs a Debian package")?;
    let has_systemd = Path::new("/run/systemd/system").exists();
    if !has_systemd {
        eprintln!("warning: systemd is not running, so the daemon will not start automatically");
    }
    let page = binaries.page()?;
    let binaries = binaries.or_build(|| dist::build(dist::Profile::Install))?;
    let package = progress::phase("Creating the package", || deb::build(&binaries, &page, deb::Packing::Fast))?;
    let had_etcd = process::find("etcd").is_some();
    packages::install(&[&[("etcd", "etcd-server"), ("tcpdump", "tcpdump")]])?;
    if has_systemd && !had_etcd {
        // `trunkline cluster` needs only the program, but its package also starts a server without authentication.
        process::run(&mut sudo::elevate(process::command("systemctl").args(["disable", "--now", "--quiet", "etcd"])))?;
    }
    apt::install_file(&package)?;
    if !has_systemd {
        println!("Trunkline is installed. Start it with `trunkline daemon --docker-plugins /run/docker/plugins`.");
        return Ok(());
    }
    process::output(&mut sudo::elevate(process::command("/usr/bin/trunkline").arg("status")))
        .map_err(|_| Error::DaemonNotRunning)?;
    println!("Trunkline is installed and running. Next, to put containers on your LAN, run: sudo trunkline setup");
    Ok(())
}
