//! Gives a sandbox its own `/etc/resolv.conf`.
//!
//! Each sandbox has a file in the run directory, which is bind-mounted in the sandbox's mount namespace. The file stays
//! empty and unmounted for as long as the host's own file is suitable, so that the sandbox follows changes to it.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;

use model::view::SandboxView;
use model::{ResolvConf, Resolver};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{AtFlags, Mode, OFlags, Stat, lstat, open, statat};
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

use super::job::Job;
use crate::commands::exec::Namespaces;

/// The files' directory below the run directory. Only root can enter it, because the files must be world-readable.
const DIRECTORY: &str = "resolv";
/// Delay before another attempt to mount the file while the host's is being replaced.
const RETRY_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// A sandbox's file, which is deleted on drop.
pub(super) struct ResolvFile(PathBuf);

impl ResolvFile {
    /// Creates the file of a sandbox whose command has not started, and keeps it mounted until this process exits.
    pub(super) fn install(job: &Job, sandbox: &SandboxView) -> io::Result<Self> {
        let path = path_of(&job.run_dir, sandbox);
        // `update` does not find the file under this name, so it leaves the user's servers alone.
        let file = Self(if job.dns.is_empty() { path } else { path.with_extension("fixed") });
        let text = contents(&sandbox.resolver.clone().with_servers(&job.dns));

        match file.create_and_mount(&job.run_dir, sandbox.pid, text.as_deref().unwrap_or_default()) {
            Ok(()) => Ok(file),
            // The host's file is still in place, which is all that this sandbox needs for now.
            Err(_) if text.is_none() => Ok(file),
            Err(error) => Err(error),
        }
    }

    fn create_and_mount(&self, run_dir: &Path, pid: u32, text: &str) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(run_dir.join(DIRECTORY))?;
        let mut file = File::create(&self.0)?;
        // Make the file readable by the command's user, regardless of the umask.
        file.set_permissions(Permissions::from_mode(0o644))?;
        file.write_all(text.as_bytes())?;

        keep_mounted(pid, self.0.clone())
    }
}

impl Drop for ResolvFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Rewrites a running sandbox's file after its networks changed. Does nothing unless the networks determine it.
pub(crate) fn update(run_dir: &Path, sandbox: &SandboxView) -> io::Result<()> {
    let path = path_of(run_dir, sandbox);
    let mut file = match File::options().write(true).open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };

    let text = match contents(&sandbox.resolver) {
        Some(text) => text.into_bytes(),
        None => fs::read(ResolvConf::PATH).unwrap_or_default(),
    };
    // Write in place, because the mount refers to the inode. Truncate last, so that a reader never sees an empty file.
    file.write_all(&text)?;
    file.set_len(text.len() as u64)?;

    let namespace = Namespaces::of(sandbox)?.mounts.ok_or_else(|| io::Error::other("untrusted mount namespace"))?;
    let mounter = thread::Builder::new().spawn(move || {
        enter(&namespace)?;
        mount(&path)
    })?;
    mounter.join().unwrap_or_else(|_| Err(ErrorKind::Other.into()))
}

fn path_of(run_dir: &Path, sandbox: &SandboxView) -> PathBuf {
    run_dir.join(DIRECTORY).join(format!("{}.conf", sandbox.id.short()))
}

/// Returns the contents of the sandbox's resolv.conf, or `None` to use the host's file.
fn contents(resolver: &Resolver) -> Option<String> {
    let host = ResolvConf::of_host(fs::read);
    if !resolver.servers.is_empty() {
        return Some(resolver.over(&host).to_string());
    }
    let upstream = host.behind_stub(fs::read);
    if resolver.search.is_empty() {
        return upstream.map(|config| config.to_string());
    }
    Some(ResolvConf { search: resolver.search.clone(), domain: None, ..upstream.unwrap_or(host) }.to_string())
}

/// Mounts the file at `path` in the namespace of process `pid`, and starts a thread that mounts it again if necessary.
///
/// DHCP clients and VPNs replace the host's file with rename(2), which detaches the mounts on it in other namespaces.
fn keep_mounted(pid: u32, path: PathBuf) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    let root = File::open(format!("/proc/{pid}/root"))?;
    let mounts = File::open(format!("/proc/{pid}/mounts"))?;
    let host_etc = File::open("/etc")?;

    let (sender, first_result) = mpsc::channel();
    thread::Builder::new().name("resolv-conf".into()).spawn(move || {
        let result = enter_and_mount(&namespace, &root, &path);
        let is_mounted = result.is_ok();
        let _ = sender.send(result);
        if is_mounted {
            watch_mounts(&mounts, &path, &host_etc);
        }
    })?;
    first_result.recv().unwrap_or_else(|_| Err(ErrorKind::Other.into()))
}

fn enter_and_mount(namespace: &File, root: &File, path: &Path) -> io::Result<()> {
    enter(namespace)?;
    // Entering the namespace resets the root directory, which matters if this process runs in a chroot.
    rustix::process::fchdir(root)?;
    rustix::process::chroot(".")?;
    mount(path)
}

/// Restores the mount after every change to the mount table, which `mounts` signals (proc_pid_mounts(5)).
fn watch_mounts(mounts: &File, path: &Path, host_etc: &File) -> ! {
    let mut timeout = None;
    loop {
        let _ = poll(&mut [PollFd::new(mounts, PollFlags::PRI)], timeout);
        timeout = match remount(path, host_etc) {
            Ok(()) => None,
            Err(_) => Some(&RETRY_INTERVAL),
        };
    }
}

/// Mounts the file again if the host's is visible. A file that the command mounted itself is left alone.
fn remount(path: &Path, host_etc: &File) -> io::Result<()> {
    let host = statat(host_etc, "resolv.conf", AtFlags::SYMLINK_NOFOLLOW)?;
    let visible = lstat(ResolvConf::PATH)?;
    if is_same_file(&host, &visible) {
        mount(path)?;
    }
    Ok(())
}

fn is_same_file(a: &Stat, b: &Stat) -> bool {
    a.st_dev == b.st_dev && a.st_ino == b.st_ino
}

/// Moves the calling thread into a mount namespace.
fn enter(namespace: &File) -> io::Result<()> {
    // SAFETY: the file descriptor table stays shared. setns(2) requires a private root and working directory.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::FS) }?;
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?)
}

/// Bind-mounts the file at `path` over `/etc/resolv.conf`, unless it is empty or already mounted.
fn mount(path: &Path) -> io::Result<()> {
    let own = lstat(path)?;
    let visible = lstat(ResolvConf::PATH)?;
    if own.st_size == 0 || is_same_file(&own, &visible) {
        return Ok(());
    }

    // The kernel cannot mount over a bind mount of a deleted file.
    if visible.st_nlink == 0 {
        unmount(ResolvConf::PATH, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }

    // Mount over a symlink itself, because systemd-resolved replaces its target whenever the host's servers change.
    let target = open(ResolvConf::PATH, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
    Ok(mount_bind(path, format!("/proc/self/fd/{}", target.as_raw_fd()))?)
}
