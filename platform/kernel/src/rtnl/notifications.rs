//! Buffer sizing, filtering and receiving for netlink notification sockets.

use std::{io, mem};

use super::socket::NetlinkError;
use crate::sys::socket::{self, JUMP_EQUAL, LOAD_HALF, RETURN};

/// The receive buffer size for notification sockets, in bytes.
pub(super) const RECEIVE_BUFFER_BYTES: usize = 8 << 20;

/// Sets a socket's receive buffer size in bytes.
pub(super) fn set_buffer_size(socket: &netlink_sys::Socket, size: usize) -> Result<(), NetlinkError> {
    Ok(socket::set_receive_buffer(socket, size)?)
}

/// Attaches a filter that accepts only the given message types. Other messages then do not wake the watcher thread.
pub(super) fn filter_types(socket: &netlink_sys::Socket, kinds: &[u16]) -> io::Result<()> {
    // Each notification is one message, with its type at offset 4 (linux/netlink.h). Classic BPF loads half-words in
    // network byte order (Documentation/networking/filter.rst).
    let mut program = vec![(LOAD_HALF, 0, 0, 4)];
    for (index, kind) in kinds.iter().enumerate() {
        // On a match, jump to the final instruction, which accepts the message.
        program.push((JUMP_EQUAL, (kinds.len() - index) as u8, 0, kind.to_be().into()));
    }
    program.extend([(RETURN, 0, 0, 0), (RETURN, 0, 0, u32::MAX)]);

    socket::set_filter(socket, program)
}

pub(super) enum Received {
    /// A datagram from the kernel. `nsid` identifies the originating namespace if it is not the socket's.
    Datagram { length: usize, nsid: Option<i32> },
    /// The datagram was truncated or came from another process, or the call was interrupted.
    Ignored,
    /// No datagram is queued.
    Empty,
    /// The receive buffer overflowed and notifications were lost (ENOBUFS).
    Overrun,
}

/// Receives one datagram with its ancillary data, which netlink-sys does not read.
pub(super) fn receive(socket: &netlink_sys::Socket, buffer: &mut [u8]) -> Received {
    let mut nsid = None;
    let read_nsid = |level, kind, data: &[u8]| {
        if level == libc::SOL_NETLINK && kind == libc::NETLINK_LISTEN_ALL_NSID {
            nsid = data.first_chunk().copied().map(i32::from_ne_bytes);
        }
    };

    // SAFETY: `sockaddr_nl` contains only integers, so all zeros is a valid value.
    let mut from: libc::sockaddr_nl = unsafe { mem::zeroed() };
    // SAFETY: for the same reason, so is anything that the kernel writes.
    match unsafe { socket::receive(socket, buffer, &mut from, read_nsid) } {
        Ok((length, false)) if from.nl_pid == 0 => Received::Datagram { length, nsid },
        Ok(_) => Received::Ignored,
        Err(error) => match error.raw_os_error() {
            Some(libc::ENOBUFS) => Received::Overrun,
            Some(libc::EINTR) => Received::Ignored,
            _ => Received::Empty,
        },
    }
}
