//! The end that answers.

use crate::packet::{self, TRANSFER};
use crate::tunnel::{self, Open, Tunnel};
use crate::words::{Begin, Nonce, READY, Request, Seen, random, read_request, write_seen};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, connect, ipproto, recv, socket_with, sockopt};
use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// How long a test may take: then its sockets are closed, whoever still wants something.
const LIFE: Duration = Duration::from_secs(20);

/// Tests at once, one for each host and port.
const SESSIONS: usize = 16;

/// Tests that begin with one challenge, as long as the next one is not asked for.
const TESTS: usize = 4096;

/// How long nothing may come by TCP.
const PATIENCE: Duration = Duration::from_secs(3);

/// Ethernet's largest packet, in bytes.
const FULL: u32 = 1500;

/// How often the sockets of a test are looked at.
const TURN: Duration = Duration::from_millis(5);

/// What arrived by now, of each test.
type Sessions = Arc<Mutex<Vec<Session>>>;

#[derive(Debug)]
struct Session {
    begin: Begin,
    /// Whether a transfer was asked for: it takes memory, and so there is one.
    transfers: bool,
    seen: BTreeSet<Seen>,
}

/// A random number of this responder, and the tests that have begun with it: none begins twice.
#[derive(Debug)]
struct Challenge {
    number: u64,
    begun: BTreeSet<Nonce>,
}

/// Answers tests of other hosts.
#[derive(Debug, Default)]
pub struct Responder {
    sessions: Sessions,
    /// The present one, and the one before: somebody may just have been told that.
    challenges: Mutex<VecDeque<Challenge>>,
}

fn lock(sessions: &Sessions) -> MutexGuard<'_, Vec<Session>> {
    sessions.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Responder {
    /// The answer to a query; `here` is this host's vtep, and `open` makes this end of a VXLAN link. None: it is no
    /// request, or there are too many tests.
    pub fn answer(&self, here: IpAddr, payload: &[u8], open: Open<'_>) -> Option<Vec<u8>> {
        match read_request(payload)? {
            Request::Challenge => Some(format!("{:016x}", self.challenge()?).into_bytes()),
            Request::Begin(begin) => ready(self.begin(&begin)),
            Request::Transfer(nonce) => ready(self.transfer(here, nonce, open)),
            Request::Seen(nonce) => {
                let sessions = lock(&self.sessions);
                let session = sessions.iter().find(|session| session.begin.nonce == nonce)?;
                Some(write_seen(session.seen.iter().copied()).into_bytes())
            }
        }
    }

    fn challenges(&self) -> MutexGuard<'_, VecDeque<Challenge>> {
        self.challenges.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The present challenge's number. None: the kernel has no random numbers.
    fn challenge(&self) -> Option<u64> {
        let mut challenges = self.challenges();
        if challenges.back().is_none_or(|present| present.begun.len() >= TESTS) {
            challenges.push_back(Challenge { number: random().ok()?, begun: BTreeSet::new() });
            if challenges.len() > 2 {
                challenges.pop_front();
            }
        }
        challenges.back().map(|present| present.number)
    }

    /// Whether a test names a challenge of this responder, and has not begun before.
    fn is_new(&self, begin: &Begin) -> bool {
        let mut challenges = self.challenges();
        let named = challenges.iter_mut().find(|challenge| challenge.number == begin.challenge);
        named.is_some_and(|challenge| challenge.begun.insert(begin.nonce))
    }

    fn begin(&self, begin: &Begin) -> io::Result<()> {
        // Asked again, when the answer got lost.
        if lock(&self.sessions).iter().any(|session| session.begin.nonce == begin.nonce) {
            return Ok(());
        }
        if lock(&self.sessions).len() >= SESSIONS {
            return Err(io::Error::other("too many concurrent tests"));
        }
        if !self.is_new(begin) {
            return Err(io::Error::other("test request has expired or is for another host"));
        }
        let raw = raw(begin.from)?;
        lock(&self.sessions).push(Session { begin: begin.clone(), transfers: false, seen: BTreeSet::new() });
        let (sessions, begin) = (Arc::clone(&self.sessions), begin.clone());
        let started = thread::Builder::new().name("underlay-check".into()).spawn(move || {
            attend(&sessions, &begin, &raw);
            lock(&sessions).retain(|session| session.begin.nonce != begin.nonce);
        });
        started.map(drop)
    }

    /// Makes this end of a test's VXLAN link, and answers one transfer there.
    fn transfer(&self, here: IpAddr, nonce: Nonce, open: Open<'_>) -> io::Result<()> {
        let begin = {
            let mut sessions = lock(&self.sessions);
            let session = sessions.iter_mut().find(|session| session.begin.nonce == nonce);
            let session = session.ok_or_else(|| io::Error::other("test not found"))?;
            if std::mem::replace(&mut session.transfers, true) {
                return Ok(());
            }
            session.begin.clone()
        };
        // The end that asks sends no packets larger than those that arrive, and takes no larger ones.
        let end = tunnel::end(nonce, false, here, begin.from, begin.port, FULL)
            .ok_or_else(|| io::Error::other("failed to choose a VNI for the test"))?;
        let tunnel = open(&end).map_err(io::Error::other)?;
        let listener = tunnel::inside(&tunnel.namespace, || {
            let listener = TcpListener::bind(tunnel::answering())?;
            listener.set_nonblocking(true).map(|()| listener)
        })?;
        let started =
            thread::Builder::new().name("underlay-echo".into()).spawn(move || answer_one(&tunnel, &listener, nonce));
        started.map(drop)
    }
}

fn ready(begun: io::Result<()>) -> Option<Vec<u8>> {
    begun.inspect_err(|error| tracing::warn!(%error, "failed to start a connectivity test")).ok()?;
    Some(READY.to_vec())
}

/// Answers the first connection; whoever does not come in time has given up.
fn answer_one(tunnel: &Tunnel, listener: &TcpListener, nonce: Nonce) {
    let until = Instant::now() + PATIENCE;
    while Instant::now() < until {
        if let Ok((stream, _)) = listener.accept() {
            echo(stream, nonce);
            break;
        }
        thread::sleep(TURN);
    }
    tracing::debug!(namespace = %tunnel.namespace.display(), "connectivity test finished");
}

/// A socket that is given a copy of every UDP packet from this address that the firewall lets in.
fn raw(from: IpAddr) -> io::Result<OwnedFd> {
    let family = if from.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = socket_with(family, SocketType::RAW, flags, Some(ipproto::UDP))?;
    connect(&socket, &SocketAddr::new(from, 0))?;
    // The other host's overlays may be busy; less will do, so an error is none.
    let _ = sockopt::set_socket_recv_buffer_size(&socket, 1 << 20);
    Ok(socket)
}

/// Collects what arrives until the test is over.
fn attend(sessions: &Sessions, begin: &Begin, raw: &OwnedFd) {
    let until = Instant::now() + LIFE;
    let mut buffer = vec![0; 65_536];
    while Instant::now() < until {
        while let Ok((_, length)) = recv(raw, &mut buffer[..], RecvFlags::empty()) {
            let ipv4 = begin.from.is_ipv4();
            let size = packet::read(&buffer[..length.min(buffer.len())], ipv4, begin.port, begin.nonce);
            if let Some(size) = size
                && let Some(session) = lock(sessions).iter_mut().find(|session| session.begin.nonce == begin.nonce)
            {
                session.seen.insert(Seen { size });
            }
        }
        thread::sleep(TURN);
    }
}

/// Sends back what comes, after the nonce and the length; all of it within [`LIFE`].
fn echo(mut stream: TcpStream, nonce: Nonce) {
    let mut work = || -> io::Result<()> {
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        let (mut mark, mut length) = ([0; 8], [0; 4]);
        stream.read_exact(&mut mark)?;
        stream.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if mark != nonce.to_be_bytes() || length > TRANSFER {
            return Ok(());
        }
        let mut bytes = vec![0; length];
        let (until, mut have) = (Instant::now() + LIFE, 0);
        while have < length && Instant::now() < until {
            match stream.read(&mut bytes[have..])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                more => have += more,
            }
        }
        stream.write_all(&bytes)
    };
    if let Err(error) = work() {
        tracing::debug!(%error, "test transfer was interrupted");
    }
}
