//! Background threads for socket I/O, persistence and join retries.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{read, write};
use serf::Status;
use tracing::warn;

use crate::core::Core;
use crate::{Error, files, resolve};

/// Interval at which the persistence and join threads check for changes. Also the retry delay after a poll error.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

// Initial and maximum delay between join attempts while no peer is alive.
const MIN_JOIN_DELAY: Duration = Duration::from_millis(500);
const MAX_JOIN_DELAY: Duration = Duration::from_secs(5);

/// Interval between attempts to join missing seeds while at least one peer is alive.
const REJOIN_INTERVAL: Duration = Duration::from_secs(30);

/// State shared by the background threads and the [`crate::Transport`] handle.
pub(crate) struct Shared {
    core: Mutex<Core>,
    /// An eventfd that wakes the I/O thread.
    wake: OwnedFd,
    /// Signaled when the member has stopped.
    pub(crate) finished: Condvar,
}

impl Shared {
    pub(crate) fn new(core: Core, wake: OwnedFd) -> Self {
        Self { core: Mutex::new(core), wake, finished: Condvar::new() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Core> {
        self.core.lock()
    }

    /// Runs `change` under the lock, then flushes the resulting datagrams and events.
    pub(crate) fn with<T>(
        &self,
        change: impl FnOnce(&mut Core, Duration) -> Result<T, serf::Error>,
    ) -> Result<T, Error> {
        let mut core = self.lock();
        if core.stopped {
            return Err(Error::Stopped);
        }

        let now = core.now();
        let result = change(&mut core, now)?;
        core.flush();
        drop(core);

        // The I/O thread must perform any new stream actions and recompute its timeout.
        self.wake();
        Ok(result)
    }

    pub(crate) fn wake(&self) {
        // The write fails only if the eventfd counter is full, in which case a wakeup is already pending.
        let _ = write(&self.wake, &1u64.to_ne_bytes());
    }

    /// Blocks until the transport stops or `timeout` elapses. Returns whether it has stopped.
    fn wait_for_stop(&self, timeout: Duration) -> bool {
        let mut core = self.lock();
        self.finished.wait_while_for(&mut core, |core| !core.stopped, timeout);
        core.stopped
    }

    /// Runs the I/O loop until the transport stops.
    pub(crate) fn run(&self) {
        loop {
            let ready = match self.wait() {
                Ok(ready) => ready,
                Err(error) => {
                    warn!(%error, "gossip: failed to poll sockets");
                    std::thread::sleep(CHECK_INTERVAL);
                    continue;
                }
            };

            let mut core = self.lock();
            if core.stopped {
                return;
            }
            if ready.udp {
                core.receive();
            }
            if ready.tcp {
                core.accept();
            }
            for id in ready.streams {
                core.stream_ready(id);
            }
            core.run();
        }
    }

    fn wait(&self) -> rustix::io::Result<Ready> {
        let core = self.lock();
        if core.stopped {
            return Ok(Ready::default());
        }
        let sockets = core.sockets.clone();
        let streams: Vec<_> = core.streams().interests().collect();
        let timeout = core.deadline().map(|at| at.saturating_sub(core.now()));
        let accept = if core.is_accepting() { PollFlags::IN } else { PollFlags::empty() };
        drop(core);

        let mut polled = vec![
            PollFd::new(&self.wake, PollFlags::IN),
            PollFd::new(&sockets.udp, PollFlags::IN),
            PollFd::new(&sockets.tcp, accept),
        ];
        polled.extend(streams.iter().map(|(_, socket, interest)| PollFd::new(&**socket, *interest)));
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        match poll(&mut polled, timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(errno) => return Err(errno),
        }

        let [wake, udp, tcp, stream_fds @ ..] = polled.as_slice() else { return Ok(Ready::default()) };
        if is_ready(wake) {
            let _ = read(&self.wake, &mut [0; 8]);
        }

        let mut ready = Ready { udp: is_ready(udp), tcp: is_ready(tcp), streams: Vec::new() };
        for ((id, ..), fd) in streams.iter().zip(stream_fds) {
            if is_ready(fd) {
                ready.streams.push(*id);
            }
        }
        Ok(ready)
    }

    /// Saves the snapshot whenever it changes, with a final check at shutdown.
    pub(crate) fn persist(&self, path: &Path) {
        let mut saved_revision = None;
        let mut is_failing = false;
        let mut stopped = false;
        while !stopped {
            stopped = self.wait_for_stop(CHECK_INTERVAL);

            let core = self.lock();
            let revision = core.serf.snapshot_revision();
            if saved_revision == Some(revision) {
                continue;
            }
            let bytes = core.serf.snapshot().encode();
            drop(core);

            let written = files::write(path, &bytes);
            match &written {
                Ok(()) => saved_revision = Some(revision),
                Err(_) if is_failing => {}
                Err(error) => warn!(%error, "gossip: failed to save the snapshot; will retry"),
            }
            is_failing = written.is_err();
        }
    }

    /// Repeatedly joins the seeds that are not alive members, until this member stops.
    pub(crate) fn join(&self, seeds: &[String]) {
        let mut delay = MIN_JOIN_DELAY;
        loop {
            let start = Instant::now();
            delay = match self.join_absent(seeds) {
                // The count includes the local member, so there are no peers.
                Ok(0 | 1) => (delay * 2).min(MAX_JOIN_DELAY),
                Ok(_) => REJOIN_INTERVAL,
                Err(_) => return,
            };

            // Sleep in short steps so that losing the last peer switches back to fast retries.
            while start.elapsed() < delay {
                if self.wait_for_stop(CHECK_INTERVAL.min(delay)) {
                    return;
                }
                if delay == REJOIN_INTERVAL && self.lock().serf.count(Status::Alive) <= 1 {
                    delay = MIN_JOIN_DELAY;
                }
            }
        }
    }

    /// Starts joining the seeds that are not alive members, and returns the number of alive members.
    fn join_absent(&self, seeds: &[String]) -> Result<usize, Error> {
        let mut addresses = Vec::new();
        for seed in seeds {
            match resolve(seed) {
                Ok(address) => addresses.push(address),
                Err(error) => warn!(%error),
            }
        }

        self.with(|core, now| {
            let members = core.serf.members();
            let present: Vec<SocketAddr> =
                members.iter().filter(|member| member.status == Status::Alive).map(|member| member.address).collect();
            addresses.retain(|address| !present.contains(address));
            core.serf.join(now, &addresses);
            Ok(present.len())
        })
    }
}

fn is_ready(fd: &PollFd<'_>) -> bool {
    !fd.revents().is_empty()
}

/// The sockets that poll(2) reported as ready.
#[derive(Debug, Default)]
struct Ready {
    udp: bool,
    tcp: bool,
    streams: Vec<serf::StreamId>,
}
