//! Sends gratuitous ARP and unsolicited neighbor advertisements in the background.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{mem, thread};

use parking_lot::{Condvar, Mutex};
use rustix::net::netdevice::index_to_name;
use socket2::{Domain, Socket, Type};

use crate::sys::{Interface, PacketSocket};
use crate::workers::Workers;
use crate::{Announcement, Error, Namespace};

/// The maximum number of concurrent packet socket closes. Each waits for an RCU grace period (af_packet.c,
/// `packet_release`).
const MAX_CONCURRENT_CLOSES: usize = 32;

/// The delay before the first round, so that announcements and their RCU grace periods do not slow down the attach.
const INITIAL_DELAY: Duration = Duration::from_millis(20);

/// The maximum extra delay while attaches keep arriving less than [`INITIAL_DELAY`] apart.
const MAX_BURST_DELAY: Duration = Duration::from_millis(100);

/// How long the idle thread runs before exiting. It polls every [`INITIAL_DELAY`], because waking it would take longer
/// than most steps of an attach.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// An announcement that has rounds left to send.
struct Pending {
    at: Instant,
    /// Whether the round may wait for a burst of attaches to end. True only for the first round.
    deferrable: bool,
    rounds_left: u32,
    announcement: Announcement,
    boot: String,
}

impl Pending {
    /// Returns when the next round is due, given when the latest announcement was `added`.
    fn time(&self, added: Option<Instant>) -> Instant {
        match added {
            Some(added) if self.deferrable => (added + INITIAL_DELAY).clamp(self.at, self.at + MAX_BURST_DELAY),
            _ => self.at,
        }
    }
}

#[derive(Default)]
struct State {
    due: Vec<Pending>,
    /// When the latest announcement was queued.
    added: Option<Instant>,
    running: bool,
    closed: bool,
}

struct Shared {
    state: Mutex<State>,
    /// Notified on shutdown.
    wake: Condvar,
    host: Arc<Namespace>,
    closers: Workers,
}

/// Sends announcements on a thread that starts on demand and exits when idle.
pub(super) struct Announcer {
    shared: Arc<Shared>,
}

impl Announcer {
    pub(super) fn new(host: Arc<Namespace>) -> Self {
        let closers = Workers::new(Arc::clone(&host), MAX_CONCURRENT_CLOSES);
        Self { shared: Arc::new(Shared { state: Mutex::default(), wake: Condvar::new(), host, closers }) }
    }

    /// Queues an announcement. Its first round is sent after a short delay.
    pub(super) fn add(&self, announcement: Announcement, boot: &str) {
        if announcement.count == 0 || announcement.addresses.is_empty() {
            return;
        }

        let mut state = self.shared.state.lock();
        let now = Instant::now();
        state.added = Some(now);
        state.due.push(Pending {
            at: now + INITIAL_DELAY,
            deferrable: true,
            rounds_left: announcement.count,
            announcement,
            boot: boot.to_owned(),
        });
        if state.running {
            return;
        }
        state.running = true;
        drop(state);

        let shared = Arc::clone(&self.shared);
        if let Err(error) = thread::Builder::new().name("kernel-announce".into()).spawn(move || shared.work()) {
            tracing::warn!(%error, "failed to start the address announcement thread");
            let mut state = self.shared.state.lock();
            state.running = false;
            state.due.clear();
        }
    }
}

impl Drop for Announcer {
    fn drop(&mut self) {
        self.shared.state.lock().closed = true;
        self.shared.wake.notify_all();
    }
}

impl Shared {
    fn work(&self) {
        // A new thread inherits its creator's namespace, which may be a sandbox.
        if let Err(error) = self.host.enter_permanently() {
            tracing::error!(%error, "failed to announce IP addresses");
        }

        let mut state = self.state.lock();
        let mut last_busy = Instant::now();
        loop {
            if state.closed || last_busy.elapsed() > IDLE_TIMEOUT {
                state.running = false;
                return;
            }
            if !state.due.is_empty() {
                last_busy = Instant::now();
            }

            let next = state.due.iter().map(|due| due.time(state.added)).min();
            let wait = next.map_or(INITIAL_DELAY, |next| next.saturating_duration_since(last_busy).min(INITIAL_DELAY));
            if !wait.is_zero() {
                self.wake.wait_for(&mut state, wait);
                continue;
            }

            let now = Instant::now();
            let added = state.added;
            let (ready, later): (Vec<_>, Vec<_>) =
                mem::take(&mut state.due).into_iter().partition(|due| due.time(added) <= now);
            state.due = later;
            drop(state);

            let mut again = Vec::new();
            for due in ready {
                if let Some(next) = self.round(due) {
                    again.push(next);
                }
            }
            state = self.state.lock();
            state.due.extend(again);
        }
    }

    /// Sends one round. Returns `None` after the last round, or if the sandbox or link no longer exists.
    fn round(&self, mut due: Pending) -> Option<Pending> {
        let is_repeat = due.rounds_left < due.announcement.count;
        let parent = if is_repeat { due.announcement.repeat_from } else { None };
        match send_all(&due.announcement, parent, &due.boot) {
            Ok(Some(socket)) => self.closers.run(move || drop(socket)),
            Ok(None) => return None,
            Err(error) => {
                tracing::debug!(%error, "dropped an address announcement");
                return None;
            }
        }

        due.rounds_left -= 1;
        due.deferrable = false;
        due.at = Instant::now() + due.announcement.interval;
        (due.rounds_left > 0).then_some(due)
    }
}

/// Sends one frame per address, from `parent` if it is set, and returns the open packet socket. Returns `None` if the
/// link does not exist.
fn send_all(announcement: &Announcement, parent: Option<u32>, boot: &str) -> Result<Option<PacketSocket>, Error> {
    let failed = |error| Error::io("open socket", &error);
    let inside = Namespace::sandbox(&announcement.sandbox, boot)?.enter()?;

    // Skip a link that was deleted or renamed. Look it up by index, because an unknown name makes the kernel try to
    // load a module of that name (dev_ioctl.c, `dev_load`).
    let lookup = Socket::new(Domain::IPV4, Type::DGRAM, None).map_err(failed)?;
    if index_to_name(&lookup, announcement.index).ok().as_deref() != Some(announcement.link.as_str()) {
        return Ok(None);
    }

    // The container or a chained CNI plugin can change the MAC address at any time.
    let link = Interface::read(lookup.as_fd(), &announcement.link);
    let mac = link.map_err(|error| Error::io("read MAC address", &error))?.mac;

    if parent.is_some() {
        drop(inside);
    }
    let socket = PacketSocket::open().map_err(failed)?;
    for address in &announcement.addresses {
        send(&socket, parent.unwrap_or(announcement.index), &packet::announcement(mac, *address));
    }
    Ok(Some(socket))
}

/// Sends a frame, or drops it if the link is down or its queue is full.
pub(super) fn send(socket: &PacketSocket, link: u32, frame: &[u8]) {
    if let Err(error) = socket.send(link, frame) {
        tracing::debug!(%error, link, "failed to send a frame");
    }
}
