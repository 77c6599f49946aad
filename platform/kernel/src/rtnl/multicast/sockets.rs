//! Packet sockets that receive the IGMP and MLD messages of other hosts, one per overlay.

use crate::Snooped;
use crate::rtnl::announce;
use crate::rtnl::lan_socket::{
    JUMP_EQUAL, LOAD_BYTE, LOAD_HALF, RETURN, attach_filter, bind, drop_in_background, ignore_outgoing, set_option,
};
use model::NamespaceId;
use parking_lot::Mutex;
use plan::overlay::{BRIDGE, VXLAN};
use rustix::{
    event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll},
    io::Errno,
    net::{AddressFamily, RecvFlags, SocketFlags, SocketType, netdevice::name_to_index, recv, socket_with},
};
use std::{
    collections::BTreeMap,
    io, mem,
    os::fd::{AsRawFd, OwnedFd},
    sync::Arc,
    time::Duration,
};

/// The size of the receive buffer in bytes. The kernel doubles it, which makes room for about 5,000 reports.
const RECEIVE_BUFFER_BYTES: libc::c_int = 2 << 20;

/// The maximum number of frames that one call reads. A sender can refill the buffer as fast as it is read.
const MAX_FRAMES: usize = 8192;

const MAX_FRAME_BYTES: usize = 65_535;

/// Accepts IGMP, and ICMPv6 after a hop-by-hop options header, which in practice is MLD.
const FILTER: [(u16, u8, u8, u32); 11] = [
    (LOAD_HALF, 0, 0, 12),
    (JUMP_EQUAL, 0, 2, 0x0800),
    (LOAD_BYTE, 0, 0, 23),
    (JUMP_EQUAL, 5, 6, 2),
    (JUMP_EQUAL, 0, 5, 0x86dd),
    (LOAD_BYTE, 0, 0, 20),
    (JUMP_EQUAL, 0, 3, 0),
    (LOAD_BYTE, 0, 0, 54),
    (JUMP_EQUAL, 0, 1, 58),
    (RETURN, 0, 0, MAX_FRAME_BYTES as u32),
    (RETURN, 0, 0, 0),
];

struct SnoopSocket {
    socket: OwnedFd,
    /// The index of the VXLAN device that the socket is bound to.
    link: u32,
}

/// The sockets of all overlays.
#[derive(Default)]
pub(in crate::rtnl) struct SnoopSockets {
    sockets: Mutex<BTreeMap<NamespaceId, Arc<SnoopSocket>>>,
    /// An eventfd, created on first use.
    waker: Mutex<Option<Arc<OwnedFd>>>,
}

impl SnoopSockets {
    fn get(&self, id: &NamespaceId) -> Option<Arc<SnoopSocket>> {
        self.sockets.lock().get(id).cloned()
    }

    /// Opens a socket in the calling thread's namespace. Returns `false` if the VXLAN device already has one.
    pub(super) fn open(&self, id: &NamespaceId) -> io::Result<bool> {
        if self.get(id).is_some_and(|open| name_to_index(&open.socket, VXLAN) == Ok(open.link)) {
            return Ok(false);
        }
        self.close(id);
        let socket = socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
        let link = name_to_index(&socket, VXLAN)?;
        // Exceeding rmem_max requires CAP_NET_ADMIN in the initial user namespace.
        set_option(&socket, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, &RECEIVE_BUFFER_BYTES)
            .or_else(|_| set_option(&socket, libc::SOL_SOCKET, libc::SO_RCVBUF, &RECEIVE_BUFFER_BYTES))?;
        ignore_outgoing(&socket)?;
        attach_filter(&socket, FILTER)?;
        bind(&socket, link)?;
        self.sockets.lock().insert(id.clone(), Arc::new(SnoopSocket { socket, link }));
        self.wake();
        Ok(true)
    }

    pub(in crate::rtnl) fn close(&self, id: &NamespaceId) {
        let Some(socket) = self.sockets.lock().remove(id) else { return };
        // The waiting thread also holds the socket, which keeps the namespace alive.
        self.wake();
        drop_in_background(socket);
    }

    pub(super) fn receive(&self, id: &NamespaceId) -> io::Result<Snooped> {
        let Some(open) = self.get(id) else { return Ok(Snooped::default()) };
        let (mut frames, mut buffer) = (Vec::new(), vec![0; MAX_FRAME_BYTES]);
        while frames.len() < MAX_FRAMES {
            match recv(&open.socket, &mut buffer[..], RecvFlags::DONTWAIT) {
                Ok((length, _)) => frames.extend(buffer.get(..length).map(<[u8]>::to_vec)),
                Err(Errno::AGAIN) => return Ok(Snooped { frames, overflowed: take_drops(&open.socket)? > 0 }),
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(Snooped { frames, overflowed: true })
    }

    pub(super) fn send(&self, id: &NamespaceId, frames: &[Vec<u8>]) {
        let Some(open) = self.get(id) else { return };
        let Ok(bridge) = name_to_index(&open.socket, BRIDGE) else { return };
        frames.iter().for_each(|frame| announce::send(&open.socket, bridge, frame));
    }

    pub(super) fn wait(&self, timeout: Option<Duration>) -> io::Result<Vec<NamespaceId>> {
        let (waker, sockets) = (self.waker()?, self.sockets.lock().clone());
        let descriptors = sockets.values().map(|open| &open.socket).chain([&*waker]);
        let mut ready: Vec<PollFd<'_>> = descriptors.map(|fd| PollFd::new(fd, PollFlags::IN)).collect();
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        match poll(&mut ready, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let _ = rustix::io::read(&*waker, &mut [0; 8]);
        Ok(sockets.keys().zip(&ready).filter(|(_, fd)| !fd.revents().is_empty()).map(|(id, _)| id.clone()).collect())
    }

    pub(super) fn wake(&self) {
        // Without an eventfd, `wait` fails instead of blocking.
        if let Ok(waker) = self.waker() {
            let _ = rustix::io::write(&*waker, &1_u64.to_ne_bytes());
        }
    }

    fn waker(&self) -> io::Result<Arc<OwnedFd>> {
        let mut waker = self.waker.lock();
        match &*waker {
            Some(waker) => Ok(Arc::clone(waker)),
            None => Ok(Arc::clone(waker.insert(Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?)))),
        }
    }
}

/// Returns the number of frames that did not fit into the socket's buffer since the previous call. See packet(7).
fn take_drops(socket: &OwnedFd) -> io::Result<u32> {
    let mut statistics = libc::tpacket_stats { tp_packets: 0, tp_drops: 0 };
    let mut length = mem::size_of_val(&statistics) as libc::socklen_t;
    let (level, option) = (libc::SOL_PACKET, libc::PACKET_STATISTICS);
    // SAFETY: both pointers outlive the call, and `length` is the size of `statistics`.
    let result =
        unsafe { libc::getsockopt(socket.as_raw_fd(), level, option, (&raw mut statistics).cast(), &raw mut length) };
    if result == 0 { Ok(statistics.tp_drops) } else { Err(io::Error::last_os_error()) }
}
