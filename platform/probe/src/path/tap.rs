//! Receives copies of a probe's packets, and waits for sockets.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Instant;

use explain::observation::Sighting;
use kernel::sys::PacketSocket;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::path::decode::Decoder;
use crate::path::filter::{self, SNAP_LENGTH};

/// The receive buffer's size. The socket is read only after the probe.
const BUFFER_BYTES: usize = 2 << 20;
/// The most packets to read at once, which ends the reading even under a flood.
const MAX_PACKETS: usize = 8192;

/// A socket that receives copies of selected packets, in both directions. It does not make interfaces promiscuous.
pub(crate) struct Tap {
    pub(crate) socket: PacketSocket,
    decoder: Decoder,
}

impl Tap {
    /// Opens a tap on the interface with this index, or on all interfaces if it is 0.
    pub(crate) fn open(link: u32, decoder: Decoder) -> io::Result<Self> {
        let socket = PacketSocket::open()?;
        socket.set_receive_buffer(BUFFER_BYTES)?;
        socket.listen(link, filter::program(decoder.select))?;
        Ok(Self { socket, decoder })
    }

    /// Waits until `deadline` for a packet, and then returns all that have arrived.
    pub(crate) fn read_until(&self, deadline: Instant) -> Vec<Sighting> {
        wait(&self.socket, PollFlags::IN, deadline);
        self.read()
    }

    /// Returns the packets that have arrived.
    pub(crate) fn read(&self) -> Vec<Sighting> {
        let mut buffer = [0; SNAP_LENGTH as usize];
        let mut sightings = Vec::new();
        for _ in 0..MAX_PACKETS {
            let Ok(frame) = self.socket.receive(&mut buffer) else { break };
            if let Some(sighting) = self.decoder.decode(&frame) {
                sightings.push(sighting);
            }
        }
        sightings
    }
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
