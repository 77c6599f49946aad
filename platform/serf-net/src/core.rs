//! Connects the Serf state machine to its sockets and event channels.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError};
use std::time::{Duration, Instant};

use serf::{Serf, StreamAction, StreamId};
use tracing::{debug, info, warn};

use crate::event::Event;
use crate::sockets;
use crate::sockets::Sockets;
use crate::streams::Streams;

/// Maximum datagrams read per loop iteration, so that UDP cannot starve TCP.
const MAX_DATAGRAMS_PER_POLL: usize = 512;

/// Maximum connections accepted per loop iteration, so that TCP cannot starve UDP and the timers.
const MAX_ACCEPTS_PER_POLL: usize = 64;

/// How long to stop accepting connections after an error such as `EMFILE`.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// The Serf state machine and its I/O state, protected by one lock.
pub(crate) struct Core {
    pub(crate) serf: Serf,
    pub(crate) sockets: Arc<Sockets>,
    streams: Streams,
    /// Addresses whose last join attempt failed. Used to warn only once across retries.
    unreachable: BTreeSet<SocketAddr>,
    events: SyncSender<Event>,
    missed: u64,
    start: Instant,
    buffer: Vec<u8>,
    /// Time at which to resume accepting connections after an accept error.
    accept_paused_until: Option<Duration>,
    pub(crate) stopped: bool,
    pub(crate) send_failures: u64,
}

impl Core {
    pub(crate) fn new(serf: Serf, sockets: Arc<Sockets>, events: SyncSender<Event>, start: Instant) -> Self {
        Self {
            serf,
            sockets,
            streams: Streams::default(),
            unreachable: BTreeSet::new(),
            events,
            missed: 0,
            start,
            buffer: vec![0; 1 << 16],
            accept_paused_until: None,
            stopped: false,
            send_failures: 0,
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    pub(crate) fn streams(&self) -> &Streams {
        &self.streams
    }

    pub(crate) fn is_accepting(&self) -> bool {
        self.accept_paused_until.is_none()
    }

    /// Returns the earliest timer deadline, relative to `start`.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        [self.serf.poll_timeout(), self.streams.deadline(), self.accept_paused_until].into_iter().flatten().min()
    }

    /// Runs expired timers, sends datagrams and delivers events. Opens no sockets, so it is safe to call from any
    /// network namespace.
    pub(crate) fn flush(&mut self) {
        let now = self.now();
        if self.serf.poll_timeout().is_some_and(|at| at <= now) {
            self.serf.handle_timeout(now);
        }

        while let Some(datagram) = self.serf.poll_transmit() {
            // Treat every send error as packet loss, which the protocol tolerates.
            if let Err(error) = self.sockets.send(datagram.to, &datagram.bytes) {
                self.send_failures += 1;
                debug!(to = %datagram.to, %error, "gossip: failed to send a datagram");
            }
        }

        while let Some(event) = self.serf.poll_event() {
            self.event(event);
        }
    }

    /// Runs [`Self::flush`] and all pending stream actions. New connections use the calling thread's network namespace.
    pub(crate) fn run(&mut self) {
        let now = self.now();
        if self.accept_paused_until.is_some_and(|until| until <= now) {
            self.accept_paused_until = None;
        }
        self.streams.remove_expired(now);
        self.flush();

        while let Some(action) = self.serf.poll_stream() {
            match action {
                StreamAction::Connect { id, to } => self.streams.connect(&mut self.serf, now, id, to),
                StreamAction::Send { id, bytes } => self.streams.send(id, bytes),
                StreamAction::Close { id } => self.streams.close(now, id),
            }
            self.flush();
        }
    }

    fn event(&mut self, event: serf::Event) {
        match event {
            serf::Event::Member { change, member } => {
                debug!(?change, name = member.name, address = %member.address, "gossip: membership changed");
                self.emit(Event::Member { change, member });
            }
            serf::Event::User(event) => self.emit(Event::User(event)),
            serf::Event::Joined { address, result: Ok(()) } => {
                self.unreachable.remove(&address);
                info!(%address, "gossip: joined");
            }
            serf::Event::Joined { address, result: Err(reason) } => {
                if self.unreachable.insert(address) {
                    warn!(%address, reason, "gossip: failed to join");
                } else {
                    debug!(%address, reason, "gossip: failed to join");
                }
            }
            serf::Event::NameTaken { address } => self.emit(Event::NameTaken { address }),
            _ => {}
        }
    }

    /// Sends an event to the application without blocking. Overflow is reported later as [`Event::Missed`].
    fn emit(&mut self, event: Event) {
        if self.missed > 0 && self.events.try_send(Event::Missed(self.missed)).is_ok() {
            self.missed = 0;
        }
        if self.missed > 0 {
            self.missed += 1;
            return;
        }

        match self.events.try_send(event) {
            Ok(()) | Err(TrySendError::Disconnected(_)) => {}
            Err(TrySendError::Full(_)) => self.missed += 1,
        }
    }

    pub(crate) fn receive(&mut self) {
        let mut buffer = std::mem::take(&mut self.buffer);
        for _ in 0..MAX_DATAGRAMS_PER_POLL {
            match self.sockets.udp.recv_from(&mut buffer) {
                Ok((length, from)) => {
                    let now = self.now();
                    self.serf.handle_datagram(now, sockets::canonical(from), &buffer[..length]);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                // Errors here come from ICMP replies to earlier datagrams. The socket is still usable.
                Err(_) => {}
            }
        }
        self.buffer = buffer;
    }

    pub(crate) fn accept(&mut self) {
        for _ in 0..MAX_ACCEPTS_PER_POLL {
            match self.sockets.tcp.accept() {
                Ok((socket, from)) => {
                    let now = self.now();
                    if !self.streams.has_capacity() || socket.set_nonblocking(true).is_err() {
                        continue;
                    }
                    if let Some(id) = self.serf.handle_stream_accepted(now, sockets::canonical(from)) {
                        self.streams.accepted(id, socket);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    // Back off: without free file descriptors the listener stays readable and the loop would spin.
                    warn!(%error, "gossip: failed to accept a connection");
                    self.accept_paused_until = Some(self.now() + ACCEPT_BACKOFF);
                    return;
                }
            }
        }
    }

    pub(crate) fn stream_ready(&mut self, id: StreamId) {
        let mut buffer = std::mem::take(&mut self.buffer);
        let now = self.now();
        self.streams.ready(&mut self.serf, now, id, &mut buffer);
        self.buffer = buffer;
    }
}
