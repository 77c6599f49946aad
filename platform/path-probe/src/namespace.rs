//! Opens and enters network namespaces.

use rustix::fs::{self, Mode, OFlags};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::{io, thread};

/// NSFS_MAGIC of linux/magic.h.
const NSFS_MAGIC: u64 = 0x6e73_6673;

/// An open network namespace. It keeps the namespace alive, so drop it when the operation ends.
#[derive(Debug)]
pub struct Namespace {
    file: OwnedFd,
    pub(crate) inode: u64,
    /// Empty for the host.
    pub(crate) path: PathBuf,
}

impl Namespace {
    /// Opens the calling thread's namespace.
    ///
    /// # Errors
    /// Fails if `/proc` is not mounted.
    pub fn host() -> io::Result<Self> {
        Ok(Self { path: PathBuf::new(), ..Self::open(Path::new("/proc/thread-self/ns/net"), None)? })
    }

    /// Opens the namespace at `path`.
    ///
    /// # Errors
    /// Fails if the file is not a namespace, or if its inode is not `inode`, which means that the path was reused.
    pub fn open(path: &Path, inode: Option<u64>) -> io::Result<Self> {
        // Check the file through O_PATH first, because opening a device or FIFO can have side effects.
        let held = fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let actual = fs::fstat(&held)?.st_ino;
        if fs::fstatfs(&held)?.f_type as u64 != NSFS_MAGIC || inode.is_some_and(|inode| inode != actual) {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the network namespace no longer exists"));
        }
        let file = fs::open(format!("/proc/self/fd/{}", held.as_raw_fd()), OFlags::CLOEXEC, Mode::empty())?;
        Ok(Self { file, inode: actual, path: path.to_owned() })
    }

    /// Moves the calling thread into the namespace permanently.
    pub(crate) fn enter(&self) -> io::Result<()> {
        Ok(move_into_link_name_space(self.file.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    /// Calls `work` on a new thread inside the namespace.
    pub(crate) fn run<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        thread::scope(|scope| {
            let thread = thread::Builder::new()
                .name("explain".into())
                .spawn_scoped(scope, || self.enter().and_then(|()| work()))?;
            thread.join().unwrap_or_else(|_| Err(io::Error::other("the probe's thread panicked")))
        })
    }
}

impl AsFd for Namespace {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
