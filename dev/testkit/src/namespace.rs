//! Anonymous network namespaces.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::{fs, io, panic, thread};

use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use rustix::process::getpid;
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use crate::{Error, baseline, capture};

/// A network namespace that is kept alive by a file descriptor instead of a process.
#[derive(Debug)]
pub struct Sandbox {
    file: OwnedFd,
}

impl Sandbox {
    /// Creates a namespace. Loopback is down, as it is in a container runtime's new namespace.
    pub fn new() -> Result<Self, Error> {
        run_on_thread(|| {
            unshare_network()?;
            Self::open(Path::new("/proc/thread-self/ns/net"))
        })
    }

    /// Opens an existing namespace, such as `/proc/PID/ns/net`.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let file = open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
        Ok(Self { file: file.map_err(Error::io("open a network namespace"))? })
    }

    /// Returns the names of the interfaces, without those that kernel modules have added. `lo` comes first, and the
    /// others are sorted by name, because the kernel's own order differs between versions.
    pub fn link_names(&self) -> Result<Vec<String>, Error> {
        let table = self.enter(|| fs::read_to_string("/proc/thread-self/net/dev"))?;
        let table = table.map_err(Error::io("list the interfaces"))?;
        let names = table.lines().filter_map(|line| line.split_once(':')).map(|(name, _)| name.trim().to_owned());
        let mut names = crate::own_links(names);
        names.sort_by_key(|name| (name != "lo", name.clone()));
        Ok(names)
    }

    /// Sends a raw Ethernet frame on an interface in this namespace.
    pub fn send(&self, link: &str, frame: &[u8]) -> Result<(), Error> {
        self.enter(|| capture::send(link, frame))?.map_err(Error::io("send a frame"))
    }

    /// Sets `rp_filter` everywhere except on Trunkline's own interfaces.
    ///
    /// Setting `all` is not enough, because the kernel uses the larger of that and the interface's value.
    pub fn set_rp_filter(&self, mode: u8) -> Result<(), Error> {
        let write = || -> io::Result<()> {
            for entry in fs::read_dir("/proc/sys/net/ipv4/conf")? {
                let entry = entry?;
                if !entry.file_name().to_string_lossy().starts_with("tl-") {
                    fs::write(entry.path().join("rp_filter"), mode.to_string())?;
                }
            }
            Ok(())
        };
        self.enter(write)?.map_err(Error::io("set rp_filter"))
    }

    /// Captures the frames that a link sends and receives from now on.
    pub fn capture(&self, link: &str) -> Result<crate::Capture, Error> {
        let index = self.enter(|| {
            rustix::net::netdevice::name_to_index(std::os::unix::net::UnixDatagram::unbound()?, link)
                .map_err(std::io::Error::from)
        })?;
        crate::Capture::start("a sandbox", self, link, index.map_err(Error::io(format!("find {link}")))?)
    }

    /// Returns a path to the namespace. Any process of the same user can open it until this value is dropped.
    pub fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", getpid(), self.file.as_raw_fd()).into()
    }

    /// Runs a closure on a new thread in this namespace and returns its result.
    pub fn enter<T: Send>(&self, inside: impl FnOnce() -> T + Send) -> Result<T, Error> {
        run_on_thread(|| {
            move_into_link_name_space(self.file.as_fd(), Some(LinkNameSpaceType::Network))
                .map_err(Error::io("enter a network namespace"))?;
            Ok(inside())
        })
    }

    /// Releases the namespace and creates an empty one, which has the same descriptor and [path](Self::path).
    pub(crate) fn replace(&self) -> Result<(), Error> {
        let new = Self::new()?;
        // SAFETY: both descriptors are open, and dup3(2) replaces the second atomically, so it stays valid.
        match unsafe { libc::dup3(new.raw_fd(), self.raw_fd(), libc::O_CLOEXEC) } {
            -1 => Err(Error::io("replace a network namespace")(std::io::Error::last_os_error())),
            _ => Ok(()),
        }
    }

    pub(crate) fn raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

impl AsFd for Sandbox {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Moves the calling thread into a new network namespace that has the sysctls of a test host.
pub fn unshare_network() -> Result<(), Error> {
    // SAFETY: the descriptor table stays shared. Only this thread's network namespace changes.
    match unsafe { unshare_unsafe(UnshareFlags::NEWNET) } {
        Ok(()) => baseline::sysctls::apply().map_err(Error::io("set the sysctls of a network namespace")),
        Err(Errno::PERM) => Err(Error::NotPermitted { reason: Errno::PERM.into() }),
        Err(errno) => Err(Error::io("create a network namespace")(errno)),
    }
}

/// Runs a closure on a new thread and propagates any panic.
pub(crate) fn run_on_thread<T: Send>(body: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| match scope.spawn(body).join() {
        Ok(value) => value,
        Err(payload) => panic::resume_unwind(payload),
    })
}
