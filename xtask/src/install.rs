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
    packages::install(&[&[("tcpdump", "tcpdump")]])?;
    apt::install_file(&package)?;
    if !has_systemd {
        println!("Trunkline is installed. Start it with `trunkline daemon --docker-plugins /run/docker/plugins`.");
        return Ok(());
    }
    process::output(&mut sudo::elevate(process::command("/usr/bin/trunkline").arg("status")))
        .map_err(|_| Error::DaemonNotRunning)?;
    println!("Trunkline is installed and running.");
    println!("Next, to give each of your services a URL, run: sudo trunkline expose --all");
    Ok(())
}
