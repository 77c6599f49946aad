//! Finds Docker's processes, and through them its files.
//!
//! Docker can run in a mount namespace of its own, as Ubuntu's snap does. The host then sees only an empty file where
//! Docker has mounted a container's network namespace. The Docker plugin sees none of Docker's data directory either.

use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::{fs, io};

use rustix::fs::{Mode, OFlags, ResolveFlags};

use crate::namespace;

const DAEMON: &str = "dockerd";
/// The processes that are in Docker's mount namespace, by `comm`. A shim outlives `dockerd` while its container runs.
const PROGRAMS: [&str; 2] = [DAEMON, "containerd-shim"];

/// Returns whether Docker may be asked through its API `socket`, which is only while it is running.
///
/// systemd listens on the socket of a Docker that was stopped on purpose, and starts it for any connection. Running
/// containers prove nothing, because `live-restore` lets them outlast it.
pub fn may_be_asked(socket: &Path) -> bool {
    // This runs before every request, so it searches all processes only if the last one is gone.
    static LATEST: AtomicU32 = AtomicU32::new(0);
    // By default, dockerd keeps `docker.pid` next to its socket. Ubuntu's snap has it elsewhere.
    if socket.with_extension("pid").exists() || is_one_of(LATEST.load(Ordering::Relaxed), &[DAEMON]).unwrap_or(false) {
        return true;
    }

    let Some(&pid) = daemons().unwrap_or_default().first() else { return false };
    LATEST.store(pid, Ordering::Relaxed);
    true
}

/// Returns the IDs of this host's `dockerd` processes, of which there is normally one.
///
/// # Errors
/// Fails if `/proc` cannot be read.
pub fn daemons() -> io::Result<Vec<u32>> {
    find(&[DAEMON])
}

/// Opens the absolute `path` as the process `pid` sees it.
///
/// # Errors
/// Fails if the process has exited, or if the file cannot be opened with `flags`.
pub fn open_as(pid: u32, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    let root = rustix::fs::open(format!("/proc/{pid}/root"), OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    // An absolute link such as /var/run would otherwise lead back to this process's mounts.
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    Ok(rustix::fs::openat2(&root, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve)?)
}

/// Returns a process of Docker's that has a namespace mounted at `path`, where this process sees an ordinary file.
pub(crate) fn mounter_of(path: &Path) -> io::Result<Option<u32>> {
    static LATEST: AtomicU32 = AtomicU32::new(0);
    if path.parent().and_then(Path::file_name) != Some(OsStr::new("netns")) {
        return Ok(None);
    }

    let latest = LATEST.load(Ordering::Relaxed);
    if is_one_of(latest, &PROGRAMS)? && has_namespace(latest, path)? {
        return Ok(Some(latest));
    }
    for pid in find(&PROGRAMS)? {
        if has_namespace(pid, path)? {
            LATEST.store(pid, Ordering::Relaxed);
            return Ok(Some(pid));
        }
    }
    Ok(None)
}

fn has_namespace(pid: u32, path: &Path) -> io::Result<bool> {
    let Some(file) = unless_gone(open_as(pid, path, OFlags::PATH))? else { return Ok(false) };
    Ok(namespace::is_namespace(&file)?)
}

fn find(programs: &[&str]) -> io::Result<Vec<u32>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        if is_one_of(pid, programs)? {
            found.push(pid);
        }
    }
    Ok(found)
}

/// Returns whether root runs one of `programs` as `pid`, on this host. A user or a container can choose any name.
fn is_one_of(pid: u32, programs: &[&str]) -> io::Result<bool> {
    let directory = PathBuf::from(format!("/proc/{pid}"));
    let Some(name) = unless_gone(fs::read(directory.join("comm")))? else { return Ok(false) };
    if !programs.iter().any(|program| name.trim_ascii_end() == program.as_bytes()) {
        return Ok(false);
    }

    for kind in ["ns/user", "ns/pid", "ns/net"] {
        let own = fs::read_link(Path::new("/proc/self").join(kind))?;
        if unless_gone(fs::read_link(directory.join(kind)))? != Some(own) {
            return Ok(false);
        }
    }

    // The owner of the directory would also be root for a user's process that cannot be dumped.
    let status = unless_gone(fs::read(directory.join("status")))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&status).lines().any(|line| line == "Uid:\t0\t0\t0\t0"))
}

/// Returns `None` if the process has exited or is out of reach. Other errors, such as a lack of descriptors, prove
/// nothing.
fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH | libc::EACCES | libc::EPERM)) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
