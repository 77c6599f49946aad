//! Captures the frames of one interface in another network namespace, with a packet socket; see packet(7).
//!
//! The socket only observes: it does not enable promiscuous mode or change anything else.

mod system;

use capture::{CapturedPacket, Instruction};
use model::NamespaceId;
use rustix::fs::{Mode, OFlags, Stat};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::thread;

/// An interface in a network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// The path of the namespace file.
    pub path: PathBuf,
    /// The namespace's identity, which detects reuse of the path.
    pub namespace: NamespaceId,
    /// The interface index.
    pub index: u32,
}

impl Interface {
    fn is_in(&self, file: rustix::io::Result<Stat>) -> bool {
        file.is_ok_and(|file| (file.st_dev, file.st_ino) == (self.namespace.device, self.namespace.inode))
    }
}

/// A non-blocking packet socket. It keeps its namespace alive, so drop it as soon as [`Self::is_attached`] is false.
#[derive(Debug)]
pub struct PacketSocket {
    socket: OwnedFd,
    interface: Interface,
}

impl PacketSocket {
    /// Starts capturing the frames that match `filter`, into a kernel buffer of `buffer_bytes`.
    ///
    /// # Errors
    /// Fails with `NotFound` if the namespace or the interface is gone, and with `InvalidInput` if the kernel rejects
    /// the filter.
    pub fn open(interface: Interface, filter: &[Instruction], buffer_bytes: u32) -> io::Result<Self> {
        let socket = socket_in(&interface)?;
        system::set_option(&socket, libc::SOL_SOCKET, libc::SO_TIMESTAMP, &1)?;
        system::set_option(&socket, libc::SOL_PACKET, libc::PACKET_AUXDATA, &1)?;
        // Unlike SO_RCVBUF, this exceeds net.core.rmem_max. It fails in a user namespace, where the default must do.
        let _ = system::set_option(&socket, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, &buffer_bytes);
        if !filter.is_empty() {
            system::attach_filter(&socket, filter)?;
        }
        // The socket receives nothing until now, so no frame bypasses the filter.
        match system::bind(&socket, interface.index) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Err(ErrorKind::NotFound.into()),
            bound => bound.map(|()| Self { socket, interface }),
        }
    }

    /// Stops accepting frames. Those in the kernel's buffer can still be received.
    ///
    /// # Errors
    /// Fails if the kernel is out of memory.
    pub fn stop(&self) -> io::Result<()> {
        system::attach_filter(&self.socket, &[Instruction((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0)])
    }

    /// Returns the next frame, truncated to the size of `buffer`, or `None` if there is none. Its `interface` is 0.
    ///
    /// # Errors
    /// Fails if the socket cannot be read. An interface that goes down is not an error.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<CapturedPacket>> {
        match system::receive(&self.socket, buffer) {
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted | ErrorKind::NetworkDown) => {
                Ok(None)
            }
            received => received.map(Some),
        }
    }

    /// Returns the number of frames that did not fit in the kernel's buffer since the last call.
    pub fn take_dropped(&self) -> u32 {
        system::take_dropped(&self.socket).unwrap_or_default()
    }

    /// Returns whether the interface is still in the namespace, and the namespace's path still exists.
    pub fn is_attached(&self) -> bool {
        // The kernel resets the index when the interface is unregistered (`packet_notifier` in af_packet.c).
        system::bound_index(&self.socket).is_ok_and(|index| u32::try_from(index) == Ok(self.interface.index))
            && self.interface.is_in(rustix::fs::stat(&self.interface.path))
    }
}

impl AsFd for PacketSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Creates an unbound socket on a temporary thread, so that the caller's namespace is unchanged.
fn socket_in(interface: &Interface) -> io::Result<OwnedFd> {
    let check = |file| if interface.is_in(file) { Ok(()) } else { Err(io::Error::from(ErrorKind::NotFound)) };
    // The first check avoids opening a device that has replaced the path.
    check(rustix::fs::stat(&interface.path))?;
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    let namespace = rustix::fs::open(&interface.path, flags, Mode::empty())?;
    check(rustix::fs::fstat(&namespace))?;
    let create = || -> io::Result<OwnedFd> {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        Ok(rustix::net::socket_with(AddressFamily::PACKET, SocketType::RAW, flags, None)?)
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("capture-open".into()).spawn_scoped(scope, create)?;
        thread.join().unwrap_or_else(|_| Err(io::Error::other("thread panicked")))
    })
}
