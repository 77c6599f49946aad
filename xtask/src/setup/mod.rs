//! Checks prerequisites and installs the external programs that the demos, tests and benchmarks use.

pub(crate) mod cargo_tools;
pub(crate) mod conda;
pub(crate) mod packages;
pub(crate) mod services;
pub(crate) mod unpacked;

use std::path::Path;

use crate::architecture::Architecture;
use crate::error::Error;
use crate::test::Need;
use crate::{process, rootfs, sudo, vm};

/// Installs the dependencies of every xtask command.
pub(crate) fn everything() -> Result<(), Error> {
    require_root_on_debian("installs packages")?;
    packages::install(&[packages::BUILD])?;
    Need::all()
        .into_iter()
        .filter(|need| ![Need::Lab, Need::UserNamespaces].contains(need))
        .filter(|need| *need != Need::Orchestrators || conda::is_supported())
        .try_for_each(Need::install)?;
    vm::KERNELS.into_iter().try_for_each(vm::install)?;
    rootfs::for_benchmark()?;
    packages::install(&[crate::bpf::PACKAGES])?;
    if conda::is_supported() {
        conda::ACTIONLINT.install()?;
    }
    [cargo_tools::NEXTEST, cargo_tools::DENY, cargo_tools::MDBOOK].iter().try_for_each(|tool| tool.install().map(drop))
}

/// Checks that this system has apt.
pub(crate) fn require_apt() -> Result<(), Error> {
    let has_apt = Path::new("/etc/debian_version").exists() && process::find("apt-get").is_some();
    if has_apt { Ok(()) } else { Err(Error::NotDebian) }
}

/// Checks that this system has apt and that commands can run as root. `reason` completes "because it ...".
pub(crate) fn require_root_on_debian(reason: &'static str) -> Result<(), Error> {
    require_apt().and_then(|()| sudo::authorize(reason))
}

/// Installs a virtual machine that boots from a disk.
pub(crate) fn for_kernel_reboot() -> Result<(), Error> {
    packages::install(&[&[("mkfs.ext4", "e2fsprogs")]])?;
    vm::KERNELS.into_iter().try_for_each(vm::install)?;
    rootfs::install_bootable()
}

/// Installs what the release artifacts are tested with: Debian 12 and 13, OpenRC, rpm and an arm64 virtual machine.
pub(crate) fn for_artifact_tests() -> Result<(), Error> {
    services::unpack(&[services::QEMU_ARM])?;
    packages::install(&[&[("depmod", "kmod"), ("cpio", "cpio")]])?;
    packages::install(&[packages::RELEASE])?;
    rootfs::install_servers()?;
    // OpenRC conflicts with systemd-sysv, so apt must plan to remove that.
    let packages = ["openrc", "systemd-sysv-", "rpm", "libnss-myhostname"];
    unpacked::closure("openrc-rpm", Architecture::host()?, &packages, Some(&rootfs::install()?))?;
    unpacked::closure("vm-arm64", Architecture::Arm64, &["linux-image-cloud-arm64", "busybox-static"], None)
}

/// Installs Nomad, Kubernetes and the base of the container image.
pub(crate) fn for_platform_tests() -> Result<(), Error> {
    if !conda::is_supported() {
        return Err(Error::Usage("Nomad and Kubernetes are installed only on x86-64".to_owned()));
    }
    conda::ORCHESTRATORS.install()?;
    rootfs::install_image_base()
}

/// Installs the programs that the benchmarks build their networks with.
pub(crate) fn for_benchmarks() -> Result<(), Error> {
    let tools = &[("iptables-nft", "iptables"), ("wg", "wireguard-tools"), ("wrk", "wrk")];
    packages::install(&[packages::BUILD, packages::TOUR, packages::OVERLAY_DEMO, tools])?;
    services::unpack(&[services::BUSYBOX, services::ETCD])
}
