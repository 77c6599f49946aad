//! Identifies, opens and enters network namespaces.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use model::NamespaceId;
use model::rootless::split_user_path;
use rustix::fs::{self, Mode, OFlags};
use rustix::io::Errno;
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use crate::{Error, Limit, SandboxPath, docker, user_namespace};

/// NSFS_MAGIC of linux/magic.h.
const NSFS_MAGIC: u64 = 0x6e73_6673;

/// NS_GET_NSTYPE of linux/nsfs.h: `_IO(0xb7, 0x3)`.
const NS_GET_NSTYPE: libc::Ioctl = 0xb703;

/// An open network namespace. The descriptor keeps the namespace alive, so drop a sandbox's handle after each
/// operation.
#[derive(Debug)]
pub struct Namespace {
    file: OwnedFd,
    path: Option<PathBuf>,
}

const FLAGS: OFlags = OFlags::RDONLY.union(OFlags::CLOEXEC).union(OFlags::NONBLOCK).union(OFlags::NOCTTY);

const CURRENT: &str = "/proc/thread-self/ns/net";

fn open_error(path: impl Into<PathBuf>, errno: Errno) -> Error {
    let limit = crate::explain_limit(errno.raw_os_error());
    let reason = limit.map_or_else(|| io::Error::from(errno).to_string(), str::to_owned);
    Error::NotANamespace { path: path.into(), reason }
}

/// Opens a namespace file of any type. Returns `None` for other files.
fn open(path: &Path) -> Result<Option<Namespace>, Errno> {
    // Check the file type through O_PATH first, because opening a device or FIFO can have side effects. Reopen through
    // the descriptor, because the path could be replaced in between.
    let held = match split_user_path(path) {
        Some((root, inner)) => user_namespace::locate(root, inner)?,
        None => locate(path)?,
    };
    if !is_namespace(&held)? {
        return Ok(None);
    }

    let file = fs::open(format!("/proc/self/fd/{}", held.as_raw_fd()), FLAGS, Mode::empty())?;
    Ok(Some(Namespace { file, path: Some(path.to_owned()) }))
}

/// Opens `path` with `O_PATH`. If only Docker has a namespace mounted there, opens that.
fn locate(path: &Path) -> Result<OwnedFd, Errno> {
    let to_errno = |error: io::Error| Errno::from_io_error(&error).unwrap_or(Errno::IO);
    let held = fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    if is_namespace(&held)? {
        return Ok(held);
    }

    match docker::mounter_of(path).map_err(to_errno)? {
        // Docker may just have exited, which says nothing about its container.
        Some(pid) => docker::open_as(pid, path, OFlags::PATH).map_err(|_| Errno::AGAIN),
        None => Ok(held),
    }
}

/// Returns whether `file` is a namespace of any type.
pub(crate) fn is_namespace(file: &OwnedFd) -> Result<bool, Errno> {
    Ok(fs::fstatfs(file)?.f_type as u64 == NSFS_MAGIC)
}

/// Opens the directory in which the namespace at `path` is mounted, in the mount namespace that has that mount.
pub(crate) fn open_directory(path: &Path) -> io::Result<OwnedFd> {
    let directory = path.parent().unwrap_or(path);
    if !may_exist(path)
        && let Some(pid) = docker::mounter_of(path)?
    {
        return docker::open_as(pid, directory, OFlags::RDONLY | OFlags::DIRECTORY);
    }
    Ok(std::fs::File::open(directory)?.into())
}

/// Opens the namespace with `inode` at `path`. Returns `None` if the path refers to anything else.
///
/// A user's path ends with Podman's pause process. The namespace is then found through the container's processes.
fn reopen(path: &Path, inode: u64) -> Result<Option<Namespace>, Errno> {
    let opened = open_with_inode(path, inode);
    if matches!(opened, Ok(Some(_))) || split_user_path(path).is_none() {
        return opened;
    }

    match user_namespace::find_by_process(inode)? {
        Some(process_path) => open_with_inode(&process_path, inode),
        None => Ok(None),
    }
}

fn open_with_inode(path: &Path, inode: u64) -> Result<Option<Namespace>, Errno> {
    let namespace = open(path)?;
    Ok(namespace.filter(|found| found.inode() == inode))
}

/// Returns the ID of the network namespace at `path`.
pub(crate) fn identify(path: &Path, boot: &str) -> Result<NamespaceId, Error> {
    let invalid = |reason: &str| Error::NotANamespace { path: path.to_owned(), reason: reason.into() };
    let opened = open(path).map_err(|errno| open_error(path, errno))?;
    let namespace = opened.ok_or_else(|| invalid("wrong file type"))?;

    // SAFETY: the descriptor is open, and this ioctl takes no argument.
    match unsafe { libc::ioctl(namespace.file.as_raw_fd(), NS_GET_NSTYPE) } {
        libc::CLONE_NEWNET => namespace.identity(boot),
        _ => Err(invalid("wrong namespace type")),
    }
}

/// Lists every network namespace that is bind-mounted or has a process, with one path for each.
pub(crate) fn all(boot: &str) -> Result<Vec<SandboxPath>, Error> {
    let failed = |error| Error::io("list network namespaces", &error);
    // Other programs' mount points need not be UTF-8.
    let mounts = std::fs::read("/proc/thread-self/mountinfo").map_err(failed)?;
    let mounts = String::from_utf8_lossy(&mounts);
    let mut paths: Vec<PathBuf> = mounts.lines().filter_map(parse_mount_point).collect();
    for entry in std::fs::read_dir("/proc").map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let is_process = path.file_name().is_some_and(|name| name.as_encoded_bytes().iter().all(u8::is_ascii_digit));
        if is_process {
            paths.push(path.join("ns/net"));
        }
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
    let root = fields.next()?;
    let mount_point = fields.next()?;
    if !root.starts_with("net:[") {
        return None;
    }

    let mut path = Vec::new();
    let mut rest = mount_point.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        if *first == b'\\'
            && let Some(byte) = parse_octal(after)
        {
            path.push(byte);
            rest = &after[3..];
        } else {
            path.push(*first);
            rest = after;
        }
    }
    Some(OsString::from_vec(path).into())
}

/// Parses the three octal digits at the start of `text`.
fn parse_octal(text: &[u8]) -> Option<u8> {
    let digits = text.get(..3)?;
    let digits = std::str::from_utf8(digits).ok()?;
    u8::from_str_radix(digits, 8).ok()
}

/// Returns `false` for a missing path or an unmounted file. A permission error does not prove that a namespace is gone.
fn may_exist(path: &Path) -> bool {
    match fs::statfs(path) {
        Ok(stat) => stat.f_type as u64 == NSFS_MAGIC,
        Err(errno) => !matches!(errno, Errno::NOENT | Errno::SRCH | Errno::NOTDIR),
    }
}

impl Namespace {
    /// Opens the calling thread's namespace.
    ///
    /// # Errors
    /// Fails if `/proc` is not mounted, or no file descriptor is left.
    pub fn current() -> Result<Self, Error> {
        let file = fs::open(CURRENT, FLAGS, Mode::empty()).map_err(|errno| open_error(CURRENT, errno))?;
        Ok(Self { file, path: None })
    }

    /// Opens the namespace at `path`.
    ///
    /// # Errors
    /// Fails with `NotFound` if the file is not a namespace, or if the path was reused and `inode` differs.
    pub fn open(path: &Path, inode: Option<u64>) -> io::Result<Self> {
        let found = match inode {
            Some(inode) => reopen(path, inode)?,
            None => open(path)?,
        };
        found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the network namespace no longer exists"))
    }

    /// Opens a sandbox's namespace. Fails with [`Error::NamespaceGone`] if the path no longer refers to it.
    pub(crate) fn sandbox(SandboxPath { path, id }: &SandboxPath, boot: &str) -> Result<Self, Error> {
        let gone = || Error::NamespaceGone { path: path.clone(), id: id.clone() };
        match reopen(path, id.inode) {
            Ok(Some(namespace)) => {
                let found = namespace.identity(boot)?;
                if found == *id { Ok(namespace) } else { Err(gone()) }
            }
            // A search of Docker's mounts that could not be completed proves nothing.
            Err(errno @ (Errno::AGAIN | Errno::MFILE | Errno::NFILE | Errno::NOMEM)) if path.exists() => {
                Err(open_error(path, errno))
            }
            Err(errno) if split_user_path(path).is_some() || may_exist(path) => Err(open_error(path, errno)),
            _ => Err(gone()),
        }
    }

    /// Returns the path that the namespace was opened at, or `None` for [`Self::current`].
    pub fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// Returns the inode number, which no other live namespace has.
    pub fn inode(&self) -> u64 {
        // The call cannot fail for an open nsfs file.
        fs::fstat(&self.file).map_or(0, |stat| stat.st_ino)
    }

    pub(crate) fn identity(&self, boot: &str) -> Result<NamespaceId, Error> {
        let failed = |error: io::Error| Error::io("identify network namespace", &error);
        let stat = fs::fstat(&self.file).map_err(|errno| failed(errno.into()))?;
        let user = user_namespace::owner(self.as_fd()).map_err(failed)?;
        Ok(NamespaceId { device: stat.st_dev, inode: stat.st_ino, boot: boot.to_owned(), user })
    }

    /// Moves the calling thread into a new, empty namespace until the guard is dropped.
    pub(crate) fn enter_new() -> Result<NamespaceGuard, Error> {
        let home = Self::current()?;
        // SAFETY: CLONE_NEWNET affects only this thread and does not unshare memory or the descriptor table.
        unsafe { unshare_unsafe(UnshareFlags::NEWNET) }
            .map_err(|errno| Error::io("create network namespace", &errno.into()).limited_by(Limit::Namespaces))?;
        Ok(NamespaceGuard { home, thread: PhantomData })
    }

    /// Calls `work` with the calling thread in this namespace. Sockets that it opens stay in the namespace.
    ///
    /// # Errors
    /// Fails if the namespace cannot be entered, or with the error of `work`.
    pub fn run<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let _guard = self.enter().map_err(io::Error::other)?;
        work()
    }

    /// Moves the calling thread into this namespace until the guard is dropped.
    pub(crate) fn enter(&self) -> Result<NamespaceGuard, Error> {
        let home = Self::current()?;
        self.enter_permanently()?;
        Ok(NamespaceGuard { home, thread: PhantomData })
    }

    /// Moves the calling thread into this namespace permanently.
    ///
    /// # Errors
    /// Fails if the process lacks `CAP_SYS_ADMIN`.
    pub fn enter_permanently(&self) -> Result<(), Error> {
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
