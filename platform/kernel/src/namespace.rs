//! Identifies, opens and enters network namespaces.

use crate::{Error, SandboxPath};
use model::NamespaceId;
use rustix::{
    fs::{self, Mode, OFlags},
    io::Errno,
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use std::{
    collections::BTreeMap,
    ffi::OsString,
    marker::PhantomData,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::ffi::OsStringExt,
    },
    path::{Path, PathBuf},
};

/// NSFS_MAGIC of linux/magic.h.
const NSFS_MAGIC: u64 = 0x6e73_6673;

/// NS_GET_NSTYPE of linux/nsfs.h: `_IO(0xb7, 0x3)`.
const NS_GET_NSTYPE: libc::Ioctl = 0xb703;

/// An open network namespace. The descriptor keeps the namespace alive, so drop a sandbox's handle after each
/// operation.
pub(crate) struct Namespace {
    file: OwnedFd,
}

const FLAGS: OFlags = OFlags::RDONLY.union(OFlags::CLOEXEC).union(OFlags::NONBLOCK).union(OFlags::NOCTTY);

fn errno_message(errno: Errno) -> String {
    let limit = crate::explain_limit("open", errno.raw_os_error());
    limit.map_or_else(|| std::io::Error::from(errno).to_string(), str::to_owned)
}

/// Opens a namespace file of any type. The error is a human-readable reason.
fn open(path: &Path) -> Result<OwnedFd, String> {
    // Check the file type through O_PATH first, because opening a device or FIFO can have side effects. Reopen through
    // the descriptor, because the path could be replaced in between.
    let held = fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).map_err(errno_message)?;
    let kind = fs::fstatfs(&held).map_err(errno_message)?.f_type;
    if kind as u64 != NSFS_MAGIC {
        return Err("wrong file type".into());
    }
    fs::open(format!("/proc/self/fd/{}", held.as_raw_fd()), FLAGS, Mode::empty()).map_err(errno_message)
}

/// Opens a file if it is a network namespace.
fn open_network(path: &Path) -> Result<OwnedFd, String> {
    let file = open(path)?;
    // SAFETY: the descriptor is open, and this ioctl takes no argument. It fails on files that are not namespaces.
    let kind = unsafe { libc::ioctl(file.as_raw_fd(), NS_GET_NSTYPE) };
    match kind {
        libc::CLONE_NEWNET => Ok(file),
        _ => Err("wrong namespace type".into()),
    }
}

fn identity(file: &OwnedFd, boot: &str) -> Result<NamespaceId, String> {
    let stat = fs::fstat(file).map_err(errno_message)?;
    Ok(NamespaceId { device: stat.st_dev, inode: stat.st_ino, boot: boot.to_owned() })
}

/// Returns the ID of the network namespace at `path`.
pub(crate) fn identify(path: &Path, boot: &str) -> Result<NamespaceId, Error> {
    let id = open_network(path).and_then(|file| identity(&file, boot));
    id.map_err(|reason| Error::NotANamespace { path: path.to_owned(), reason })
}

/// Lists every network namespace that is bind-mounted or has a process, with one path for each.
pub(crate) fn all(boot: &str) -> Result<Vec<SandboxPath>, Error> {
    let failed = |error| Error::io("list network namespaces", &error);
    let mounts = std::fs::read_to_string("/proc/thread-self/mountinfo").map_err(failed)?;
    let mut paths: Vec<PathBuf> = mounts.lines().filter_map(parse_mount_point).collect();
    for entry in std::fs::read_dir("/proc").map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let is_process = path.file_name().is_some_and(|name| name.as_encoded_bytes().iter().all(u8::is_ascii_digit));
        paths.extend(is_process.then(|| path.join("ns/net")));
    }
    let mut found: BTreeMap<NamespaceId, PathBuf> = BTreeMap::new();
    for path in paths {
        // Skip processes whose namespace cannot be opened, such as zombies and those that have just exited.
        if let Ok(id) = identify(&path, boot) {
            found.entry(id).or_insert(path);
        }
    }
    Ok(found.into_iter().map(|(id, path)| SandboxPath { path, id }).collect())
}

/// Returns the mount point if a mountinfo line (proc(5)) describes a network namespace. The fourth field is then
/// `net:[INODE]`, and the fifth is the mount point, with octal escapes such as `\040`.
fn parse_mount_point(line: &str) -> Option<PathBuf> {
    let mut fields = line.split(' ').skip(3);
    fields.next()?.strip_prefix("net:[")?;
    let (mut path, mut rest) = (Vec::new(), fields.next()?.as_bytes());
    while let Some((first, after)) = rest.split_first() {
        let octal = after.get(..3).filter(|_| *first == b'\\').and_then(|digits| std::str::from_utf8(digits).ok());
        match octal.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => {
                path.push(byte);
                rest = &after[3..];
            }
            None => {
                path.push(*first);
                rest = after;
            }
        }
    }
    Some(OsString::from_vec(path).into())
}

impl Namespace {
    /// Opens the calling thread's namespace.
    pub(crate) fn current() -> Result<Self, Error> {
        let path = Path::new("/proc/thread-self/ns/net");
        let file = fs::open(path, FLAGS, Mode::empty()).map_err(errno_message);
        Ok(Self { file: file.map_err(|reason| Error::NotANamespace { path: path.to_owned(), reason })? })
    }

    /// Opens a sandbox's namespace. Fails with [`Error::NamespaceGone`] if the path no longer refers to it.
    pub(crate) fn sandbox(sandbox: &SandboxPath, boot: &str) -> Result<Self, Error> {
        let gone = || Error::NamespaceGone { path: sandbox.path.clone(), id: sandbox.id.clone() };
        // A missing path or an unmounted file means that the namespace is gone. A permission error does not.
        let file = match open(&sandbox.path) {
            Ok(file) => file,
            Err(reason) => {
                return Err(match fs::statfs(&sandbox.path) {
                    Ok(stat) if stat.f_type as u64 == NSFS_MAGIC => {
                        Error::NotANamespace { path: sandbox.path.clone(), reason }
                    }
                    Err(errno) if !matches!(errno, Errno::NOENT | Errno::SRCH | Errno::NOTDIR) => {
                        Error::NotANamespace { path: sandbox.path.clone(), reason }
                    }
                    _ => gone(),
                });
            }
        };
        match identity(&file, boot) {
            Ok(id) if id == sandbox.id => Ok(Self { file }),
            _ => Err(gone()),
        }
    }

    pub(crate) fn identity(&self, boot: &str) -> Result<NamespaceId, Error> {
        identity(&self.file, boot)
            .map_err(|reason| Error::NotANamespace { path: "/proc/thread-self/ns/net".into(), reason })
    }

    /// Moves the calling thread into this namespace until the guard is dropped.
    pub(crate) fn enter(&self) -> Result<NamespaceGuard, Error> {
        let home = Self::current()?;
        self.enter_permanently()?;
        Ok(NamespaceGuard { home, thread: PhantomData })
    }

    /// Moves the calling thread into this namespace permanently.
    pub(crate) fn enter_permanently(&self) -> Result<(), Error> {
        move_into_link_name_space(self.file.as_fd(), Some(LinkNameSpaceType::Network))
            .map_err(|errno| Error::io("enter network namespace", &errno.into()))
    }
}

impl AsFd for Namespace {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// A guard that returns the thread to its original namespace when dropped. Not `Send`.
pub(crate) struct NamespaceGuard {
    home: Namespace,
    thread: PhantomData<*const ()>,
}

impl Drop for NamespaceGuard {
    fn drop(&mut self) {
        if let Err(error) = self.home.enter_permanently() {
            // Continuing would apply this thread's later operations to the wrong namespace.
            eprintln!("trunkline: failed to return to the original network namespace: {error}");
            std::process::abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mountinfo_parser_finds_only_network_namespaces() {
        let line = |root: &str, at: &str| format!("471 27 0:4 {root} {at} rw shared:259 - nsfs nsfs rw");
        assert_eq!(parse_mount_point(&line("net:[4026532300]", "/run/netns/a\\040b")), Some("/run/netns/a b".into()));
        assert_eq!(parse_mount_point(&line("mnt:[4026532301]", "/run/snapd/ns/x")), None);
        assert_eq!(parse_mount_point(&line("/", "/run")), None);
        assert_eq!(parse_mount_point("471"), None);
    }
}
