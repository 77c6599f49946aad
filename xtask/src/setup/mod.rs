//! Checks prerequisites and installs the external programs that the demos, tests and benchmarks use.

pub(crate) mod cargo_tools;
mod conda;
pub(crate) mod packages;
mod unpacked;

use std::path::Path;

use crate::error::Error;
use crate::{process, rootfs, vm};

/// Installs the dependencies of every xtask command.
pub(crate) fn everything() -> Result<(), Error> {
    require_root_on_debian("installs packages")?;
    packages::install(&[packages::BUILD, packages::WEB, packages::BENCHMARKS])?;
    for_tests()?;
    for_platform_tests()?;
    rootfs::install_bootable()?;
    rootfs::newest()?;
    [cargo_tools::DENY, cargo_tools::MDBOOK].iter().try_for_each(|tool| tool.install().map(drop))
}

/// Checks that this process is root on a system with apt. `reason` completes the sentence "because it ...".
pub(crate) fn require_root_on_debian(reason: &'static str) -> Result<(), Error> {
    if !Path::new("/etc/debian_version").exists() || process::find("apt-get").is_none() {
        return Err(Error::NotDebian);
    }
    require_root(reason)
}

/// Checks that this process is root. `reason` completes the sentence "because it ...".
pub(crate) fn require_root(reason: &'static str) -> Result<(), Error> {
    if process::is_root() {
        return Ok(());
    }
    Err(Error::NotRoot { reason, arguments: std::env::args().skip(1).collect::<Vec<_>>().join(" ") })
}

/// Checks that network and mount namespaces can be created, which root in a container usually cannot do.
pub(crate) fn require_namespaces() -> Result<(), Error> {
    let mut command = process::command("unshare");
    let output = command.args(["--net", "--mount", "true"]).output().map_err(process::start_error(&command))?;
    if output.status.success() {
        return Ok(());
    }
    Err(Error::NoNamespaces { reason: String::from_utf8_lossy(&output.stderr).trim().to_owned() })
}

/// Installs the servers, container runtimes and virtual machines that the tests start.
pub(crate) fn for_tests() -> Result<(), Error> {
    install_peers()?;
    unpacked::firewalld()?;
    unpacked::podman_with_cni()?;
    unpacked::prometheus()?;
    vm::install_programs()?;
    vm::download_kernels()?;
    cargo_tools::NEXTEST.install().map(drop)
}

/// Installs Nomad, Kubernetes and the base of the container image. Returns whether they are available on this machine.
pub(crate) fn for_platform_tests() -> Result<bool, Error> {
    if !conda::is_supported() {
        eprintln!("warning: the Nomad and Kubernetes tests run only on x86-64");
        return Ok(false);
    }
    packages::install(&[packages::PLATFORM_TESTS])?;
    conda::install()?;
    rootfs::install_image_base().map(|()| true)
}

/// Installs the programs that the benchmarks compare Trunkline with.
pub(crate) fn for_benchmarks() -> Result<(), Error> {
    packages::install(&[packages::BUILD, packages::BENCHMARKS])?;
    install_peers()
}

fn install_peers() -> Result<(), Error> {
    packages::install(&[packages::TOUR, packages::LAN_DEMO, packages::OVERLAY_DEMO, packages::TESTS])?;
    // Debian 13 moved the client out of docker.io, so it can only be missing there.
    packages::install(&[&[("/usr/bin/docker", "docker-cli")]])?;
    unpacked::consul()?;
    rootfs::install()
}
