//! Packet sockets (packet(7)).

use crate::decode::{Decoder, Frame};
use crate::filter::{self, SNAP_LENGTH, Select};
use explain::observation::Sighting;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with, sockopt};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Instant;
use std::{io, mem};

/// The receive buffer's size. The socket is read only after the probe.
const BUFFER_BYTES: usize = 2 << 20;
/// The most packets to read at once, which ends the reading even under a flood.
const MAX_PACKETS: usize = 8192;

/// A socket that receives copies of selected packets, in both directions. It does not make interfaces promiscuous.
pub(crate) struct Tap {
    socket: OwnedFd,
    decoder: Decoder,
}

impl Tap {
    /// Opens a tap on the interface with this index, or on all interfaces if it is 0.
    pub(crate) fn open(link: u32, decoder: Decoder) -> io::Result<Self> {
        // Without a protocol, the socket receives nothing until it has its filter and is bound.
        let socket =
            socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
        // The default size is enough unless the network is busy.
        let _ = sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES);
        attach(&socket, decoder.select)?;
        let address = link_address(link, libc::ETH_P_ALL as u16);
        // SAFETY: the address outlives the call and has the length given.
        check(unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), ADDRESS_LENGTH) } as isize)?;
        Ok(Self { socket, decoder })
    }

    /// Sends an Ethernet frame through an interface.
    pub(crate) fn send(&self, link: u32, frame: &[u8]) -> io::Result<()> {
        let ethertype = frame.get(12..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u16::from_be_bytes(*bytes));
        let (address, fd) = (link_address(link, ethertype), self.socket.as_raw_fd());
        // SAFETY: the frame and the address outlive the call and have the lengths given.
        check(unsafe {
            libc::sendto(fd, frame.as_ptr().cast(), frame.len(), 0, (&raw const address).cast(), ADDRESS_LENGTH)
        })
        .map(drop)
    }

    /// Waits until `deadline` for a packet, and then returns all that have arrived.
    pub(crate) fn read_until(&self, deadline: Instant) -> Vec<Sighting> {
        wait(&self.socket, PollFlags::IN, deadline);
        self.read()
    }

    /// Returns the packets that have arrived.
    pub(crate) fn read(&self) -> Vec<Sighting> {
        let (mut found, mut buffer) = (Vec::new(), [0u8; SNAP_LENGTH as usize]);
        for _ in 0..MAX_PACKETS {
            let (mut from, mut length, fd) = (link_address(0, 0), ADDRESS_LENGTH, self.socket.as_raw_fd());
            // SAFETY: the buffer and the address outlive the call and have the lengths given.
            let result = unsafe {
                libc::recvfrom(fd, buffer.as_mut_ptr().cast(), buffer.len(), 0, (&raw mut from).cast(), &raw mut length)
            };
            let Ok(size) = check(result) else { break };
            let has_header = matches!(from.sll_hatype, libc::ARPHRD_ETHER | libc::ARPHRD_LOOPBACK);
            found.extend(self.decoder.decode(&Frame {
                link: from.sll_ifindex as u32,
                outgoing: from.sll_pkttype == libc::PACKET_OUTGOING,
                ethertype: (!has_header).then_some(u16::from_be(from.sll_protocol)),
                bytes: &buffer[..size],
            }));
        }
        found
    }
}

const ADDRESS_LENGTH: libc::socklen_t = mem::size_of::<libc::sockaddr_ll>() as libc::socklen_t;

fn link_address(link: u32, ethertype: u16) -> libc::sockaddr_ll {
    libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: ethertype.to_be(),
        sll_ifindex: link as i32,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    }
}

fn attach(socket: &OwnedFd, select: Select) -> io::Result<()> {
    let mut code = filter::program(select);
    let program = libc::sock_fprog { len: code.len() as u16, filter: code.as_mut_ptr() };
    let (fd, length) = (socket.as_raw_fd(), mem::size_of_val(&program) as libc::socklen_t);
    // SAFETY: the kernel copies the program and its code, which outlive the call and have the lengths given.
    let result =
        unsafe { libc::setsockopt(fd, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, (&raw const program).cast(), length) };
    check(result as isize).map(drop)
}

fn check(result: isize) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}

/// Waits until a socket is ready or has an error. Returns false if `deadline` passes first.
pub(crate) fn wait(socket: &impl AsFd, events: PollFlags, deadline: Instant) -> bool {
    loop {
        let timeout = Timespec::try_from(deadline.saturating_duration_since(Instant::now())).unwrap_or_default();
        match poll(&mut [PollFd::new(socket, events)], Some(&timeout)) {
            Err(rustix::io::Errno::INTR) => {}
            result => return result.is_ok_and(|ready| ready > 0),
        }
    }
}

/// Returns whether a TCP socket's peer has acknowledged everything (SIOCOUTQ in tcp(7)).
pub(crate) fn is_acknowledged(socket: &OwnedFd) -> bool {
    let mut pending: libc::c_int = 0;
    // SAFETY: this ioctl writes one integer, which outlives the call.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut pending) };
    result == 0 && pending == 0
}
