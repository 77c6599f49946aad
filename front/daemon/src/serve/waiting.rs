//! Threads that wait for a connection to any of the listeners, one at a time: whoever has the listeners waits for them
//! all, and leaves them to the next when it has a connection to serve.

use super::{Limits, PAUSE};
use axum::Router;
use engine::Caller;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use tokio::sync::watch;

/// So many threads are kept when there is nothing to do: a burst begins with those of the last one.
const SPARE: usize = 16;

/// What the threads share.
#[derive(Debug)]
pub(super) struct Waiting {
    /// In the order of `listeners`; none at the end. Who waits for them has them.
    sockets: Mutex<Vec<UnixListener>>,
    listeners: Vec<Listener>,
    /// Readable when the one that waits is to look anew: a listener is not full any more, or it is the end.
    wake: OwnedFd,
    /// How many threads wait, for a connection or for their turn.
    threads: AtomicUsize,
    stopping: watch::Receiver<bool>,
    /// Turns true when clients have had time enough to take their last answers.
    abandoned: watch::Sender<bool>,
}

#[derive(Debug)]
struct Listener {
    router: Router,
    limits: Limits,
    connections: Mutex<Connections>,
}

/// Those that are served now.
#[derive(Debug, Default)]
struct Connections {
    all: usize,
    /// Those of others than root, by user.
    users: BTreeMap<u32, usize>,
}

impl Connections {
    /// Whether there is a place for one more of this user's.
    fn admits(&self, caller: Caller, limits: &Limits) -> bool {
        let own = self.users.get(&caller.uid).copied().unwrap_or_default();
        caller.is_root() || (self.users.values().sum::<usize>() < limits.others && own < limits.each)
    }

    fn add(&mut self, caller: Caller) {
        self.all += 1;
        if !caller.is_root() {
            *self.users.entry(caller.uid).or_default() += 1;
        }
    }

    fn remove(&mut self, caller: Caller) {
        self.all -= 1;
        if let Some(own) = self.users.get_mut(&caller.uid) {
            *own -= 1;
            if *own == 0 {
                self.users.remove(&caller.uid);
            }
        }
    }
}

impl Listener {
    fn connections(&self) -> MutexGuard<'_, Connections> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_full(&self) -> bool {
        self.connections().all >= self.limits.all
    }
}

impl Waiting {
    pub(super) fn new(
        listeners: Vec<(UnixListener, Router, Limits)>,
        stopping: watch::Receiver<bool>,
    ) -> io::Result<Self> {
        // Somebody else may have the same socket, and be quicker.
        listeners.iter().try_for_each(|(socket, ..)| socket.set_nonblocking(true))?;
        let open = |(socket, router, limits)| (socket, Listener { router, limits, connections: Mutex::default() });
        let (sockets, listeners): (Vec<_>, _) = listeners.into_iter().map(open).unzip();
        Ok(Self {
            sockets: Mutex::new(sockets),
            listeners,
            wake: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
            threads: AtomicUsize::new(0),
            stopping,
            abandoned: watch::Sender::new(false),
        })
    }

    fn sockets(&self) -> MutexGuard<'_, Vec<UnixListener>> {
        self.sockets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the daemon stops.
    pub(super) fn is_over(&self) -> bool {
        // Without a sender nobody can stop it any more: that is as good as a stop.
        *self.stopping.borrow() || self.stopping.has_changed().is_err()
    }

    /// Has the thread that waits look anew.
    fn wake(&self) {
        // This fails only if the counter is at its maximum, and then the eventfd is readable anyway.
        let _ = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
    }

    /// Closes the listeners, once `stopping` has turned true, and ends all threads that wait. Who connects is refused,
    /// or stays in the queue for whoever has the same socket.
    pub(super) fn end(&self) {
        self.wake();
        self.sockets().clear();
    }

    /// Ends all connections, after [`Self::end`], but for the calls under way.
    pub(super) fn abandon(&self) {
        self.abandoned.send_replace(true);
    }

    /// Waits for a connection; `start` starts another thread where one must. None if this thread is to end.
    pub(super) fn next(&self, start: impl Fn() -> io::Result<()>) -> Option<Connection<'_>> {
        if self.threads.fetch_add(1, SeqCst) >= SPARE {
            self.threads.fetch_sub(1, SeqCst);
            return None;
        }
        let sockets = self.sockets();
        while !self.is_over() {
            match self.accept(&sockets, &start) {
                Ok(Some(connection)) => {
                    self.threads.fetch_sub(1, SeqCst);
                    return Some(connection);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    thread::sleep(PAUSE);
                }
            }
        }
        None
    }

    /// None if the thread was woken to look anew, or whoever it was has gone, or has connections enough.
    fn accept(
        &self,
        sockets: &[UnixListener],
        start: impl Fn() -> io::Result<()>,
    ) -> io::Result<Option<Connection<'_>>> {
        let Some(index) = self.wait(sockets)?.filter(|_| !self.is_over()) else { return Ok(None) };
        // A thread that serves may do so for long: somebody else has to wait, and with nobody there the connection is
        // better off in the queue.
        if self.threads.load(SeqCst) == 1 {
            start()?;
        }
        let stream = match sockets[index].accept() {
            Ok((stream, _)) => stream,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
            Err(error) => return Err(error),
        };
        let (listener, caller) = (&self.listeners[index], caller(&stream));
        let mut connections = listener.connections();
        if !connections.admits(caller, &listener.limits) {
            return Ok(None);
        }
        connections.add(caller);
        Ok(Some(Connection { stream, place: Place { waiting: self, index, caller } }))
    }

    /// The listener that somebody connects to; none if the thread was woken to look anew.
    fn wait(&self, sockets: &[UnixListener]) -> io::Result<Option<usize>> {
        let open: Vec<usize> = (0..sockets.len()).filter(|index| !self.listeners[*index].is_full()).collect();
        let mut polled: Vec<PollFd<'_>> = open.iter().map(|i| PollFd::new(&sockets[*i], PollFlags::IN)).collect();
        polled.push(PollFd::new(&self.wake, PollFlags::IN));
        match poll(&mut polled, None) {
            Err(rustix::io::Errno::INTR) => return Ok(None),
            done => done?,
        };
        // Emptied, if it was readable.
        let _ = rustix::io::read(&self.wake, &mut [0; 8]);
        Ok(polled.iter().position(|socket| !socket.revents().is_empty()).and_then(|n| open.get(n).copied()))
    }
}

/// Who connected, by SO_PEERCRED (unix(7)): as he was at connect(2), whatever he has become since.
fn caller(stream: &UnixStream) -> Caller {
    let nobody = Caller { uid: u32::MAX };
    let peer = rustix::net::sockopt::socket_peercred(stream);
    let caller = peer.map_or(nobody, |peer| Caller { uid: peer.uid.as_raw() });
    // A daemon that is not root's, in a user namespace say, is its own user's.
    if caller.uid == rustix::process::geteuid().as_raw() { Caller::ROOT } else { caller }
}

/// A connection that was accepted.
#[derive(Debug)]
pub(super) struct Connection<'a> {
    pub(super) stream: UnixStream,
    pub(super) place: Place<'a>,
}

/// Its place among those of its listener, until dropped.
#[derive(Debug)]
pub(super) struct Place<'a> {
    waiting: &'a Waiting,
    index: usize,
    caller: Caller,
}

impl Place<'_> {
    fn listener(&self) -> &Listener {
        &self.waiting.listeners[self.index]
    }

    pub(super) fn caller(&self) -> Caller {
        self.caller
    }

    pub(super) fn limits(&self) -> &Limits {
        &self.listener().limits
    }

    pub(super) fn router(&self) -> Router {
        self.listener().router.clone()
    }

    pub(super) fn stopping(&self) -> watch::Receiver<bool> {
        self.waiting.stopping.clone()
    }

    pub(super) fn abandoned(&self) -> watch::Receiver<bool> {
        self.waiting.abandoned.subscribe()
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let listener = self.listener();
        let was_full = {
            let mut connections = listener.connections();
            connections.remove(self.caller);
            connections.all + 1 == listener.limits.all
        };
        if was_full {
            self.waiting.wake();
        }
    }
}
