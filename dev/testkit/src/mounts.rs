//! A host's mount namespace.

use std::ffi::CStr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::{fs, io};

use rustix::fs::{CWD, Mode, OFlags, open};
use rustix::io::Errno;
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount, mount_bind, mount_change,
    move_mount, open_tree, unmount,
};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use crate::namespace::{Sandbox, run_on_thread};
use crate::{Error, baseline};

const BOOT_ID: &CStr = c"/proc/sys/kernel/random/boot_id";
const CONTROL_GROUPS: &CStr = c"/sys/fs/cgroup";

/// The private mount namespace that all processes of one test host share.
///
/// /run starts empty because daemons create sockets and locks there under fixed names. /sys is remounted because sysfs
/// shows the interfaces of the network namespace that mounted it. /sys/fs/cgroup remains the real machine's.
#[derive(Debug)]
pub(crate) struct Mounts {
    file: OwnedFd,
}

impl Mounts {
    /// Creates a mount namespace for `network`.
    pub(crate) fn new(network: &Sandbox, hostname: &str) -> Result<Self, Error> {
        network.enter(|| {
            unshare_mounts()?;
            baseline::files::set_hostname(hostname).map_err(Error::io("write /etc/hosts"))?;
            let file = open("/proc/thread-self/ns/mnt", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
            Ok(Self { file: file.map_err(Error::io("open a mount namespace"))? })
        })?
    }

    /// Empties /run, mounts /sys for the new namespace `network`, and changes the boot ID.
    pub(crate) fn reset(&self, network: &Sandbox) -> Result<(), Error> {
        let reset = || -> io::Result<()> {
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
            // SAFETY: the descriptor table stays shared. setns(2) needs a thread with its own root directory.
            unsafe { unshare_unsafe(UnshareFlags::FS) }?;
            move_into_link_name_space(self.file.as_fd(), Some(LinkNameSpaceType::Mount))?;
            // The boot ID is a mount only after the first reset.
            let _ = unmount(BOOT_ID, UnmountFlags::DETACH);
            unmount(c"/run", UnmountFlags::DETACH)?;
            mount_run_and_sys()?;
            fs::write("/run/boot_id", fs::read("/proc/sys/kernel/random/uuid")?)?;
            Ok(mount_bind(c"/run/boot_id", BOOT_ID)?)
        };
        run_on_thread(reset).map_err(Error::io("reset a mount namespace"))
    }

    pub(crate) fn raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

/// Moves the calling thread into a new mount namespace that has the files of a test host.
pub fn unshare_mounts() -> Result<(), Error> {
    let create = || -> io::Result<()> {
        // SAFETY: the descriptor table stays shared. Only this thread's mount namespace changes.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
        mount_change(c"/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
        baseline::files::apply()?;
        Ok(mount_run_and_sys()?)
    };
    create().map_err(Error::io("create a mount namespace"))
}

fn mount_run_and_sys() -> Result<(), Errno> {
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    mount(c"tmpfs", c"/run", c"tmpfs", MountFlags::NOSUID | MountFlags::NODEV, Some(c"mode=755"))?;
    let copy = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::AT_RECURSIVE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let groups = open_tree(CWD, CONTROL_GROUPS, copy);
    mount(c"sysfs", c"/sys", c"sysfs", flags, None)?;
    // Restore the cgroup mounts that the new sysfs hides, if there were any.
    if let Ok(groups) = groups {
        move_mount(&groups, c"", CWD, CONTROL_GROUPS, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    }
    Ok(())
}
