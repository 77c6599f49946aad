//! Server side of the connectivity test.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use socket2::Socket;

use crate::underlay::payload::TRANSFER_BYTES;
use crate::underlay::probes::{self, Fragmentation, Receiver, SMALL_PROBE_BYTES};
use crate::underlay::protocol::{Nonce, Request};
use crate::underlay::tunnel::{self, OpenTunnel, Tunnel};

/// Lifetime of a test session. Its sockets are closed afterward, even if the client has not finished.
const SESSION_LIFETIME: Duration = Duration::from_secs(30);

/// Maximum number of concurrent sessions. Each tested host and port uses one.
const MAX_SESSIONS: usize = 16;

/// Accept, read and write timeout for the TCP transfer. It includes the time that the client needs to receive the
/// response to its query and to create its end of the tunnel.
const IO_TIMEOUT: Duration = Duration::from_secs(15);

/// Standard Ethernet MTU in bytes.
const ETHERNET_MTU: u32 = 1500;

/// Interval between polls of the transfer's listener.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Interval at which the thread that expires a session checks whether it has already ended.
const EXPIRY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Active sessions, shared with the threads that expire them.
type Sessions = Arc<Mutex<Vec<Session>>>;

#[derive(Debug)]
struct Session {
    nonce: Nonce,
    /// The client's address, and the port under test.
    client: SocketAddr,
    /// Whether the transfer has been requested. Each session allows only one, to bound memory use.
    transfer_started: bool,
    receiver: Receiver,
}

/// Serves connectivity tests started by other hosts.
#[derive(Debug, Default)]
pub struct Responder {
    sessions: Sessions,
}

impl Responder {
    /// Handles a request from the authenticated host at `caller`. `open` creates the local end of the test tunnel.
    ///
    /// # Errors
    ///
    /// Fails if the session is unknown, too many tests are running, or a socket or the tunnel cannot be created.
    pub fn handle(
        &self,
        local: IpAddr,
        caller: IpAddr,
        request: Request,
        open: OpenTunnel<'_>,
    ) -> io::Result<Vec<u16>> {
        match request {
            Request::Ping => {}
            Request::Start { nonce, port } => self.start_session(nonce, SocketAddr::new(caller, port))?,
            Request::Results(nonce) => {
                return self.with_session(nonce, |session| session.receiver.sizes().iter().copied().collect());
            }
            Request::Reflect(nonce) => {
                let client = self.with_session(nonce, |session| session.client)?;
                probes::send(local, client, nonce, &[SMALL_PROBE_BYTES], Fragmentation::Allowed)?;
            }
            Request::Transfer(nonce) => self.transfer(local, nonce, open)?,
            Request::End(nonce) => end_session(&self.sessions, nonce),
        }
        Ok(Vec::new())
    }

    fn with_session<T>(&self, nonce: Nonce, read: impl FnOnce(&mut Session) -> T) -> io::Result<T> {
        let mut sessions = self.sessions.lock();
        let session = sessions.iter_mut().find(|session| session.nonce == nonce);
        session.map(read).ok_or_else(|| io::Error::other("the test has expired"))
    }

    fn start_session(&self, nonce: Nonce, client: SocketAddr) -> io::Result<()> {
        // Hold the lock, so that the thread finds the session, and no session exists without a thread.
        let mut active = self.sessions.lock();
        // The client retries if a response is lost, so a duplicate request must succeed.
        if active.iter().any(|session| session.nonce == nonce) {
            return Ok(());
        }
        if active.len() >= MAX_SESSIONS {
            return Err(io::Error::other("too many concurrent tests"));
        }

        let receiver = Receiver::open(client.ip(), client.port(), nonce)?;
        let sessions = Arc::clone(&self.sessions);
        thread::Builder::new().name("underlay-check".into()).spawn(move || expire_session(&sessions, nonce))?;
        active.push(Session { nonce, client, transfer_started: false, receiver });
        Ok(())
    }

    /// Creates the local end of the test tunnel and spawns a thread to echo one transfer.
    fn transfer(&self, local: IpAddr, nonce: Nonce, open: OpenTunnel<'_>) -> io::Result<()> {
        let client = self.with_session(nonce, |session| session.client)?;
        let has_started = self.with_session(nonce, |session| std::mem::replace(&mut session.transfer_started, true))?;
        if has_started {
            return Ok(());
        }

        let is_client = false;
        // A fixed MTU is safe here, because the client's end limits packets in both directions to the measured path
        // MTU.
        let end = tunnel::end(nonce, is_client, local, client.ip(), client.port(), ETHERNET_MTU)
            .ok_or_else(|| io::Error::other("failed to choose a VNI for the test"))?;
        let Tunnel { socket, guard } = open(&end).map_err(io::Error::other)?;

        let listener = Socket::from(socket);
        listener.bind(&tunnel::responder_address().into())?;
        listener.listen(1)?;
        listener.set_nonblocking(true)?;

        let sessions = Arc::clone(&self.sessions);
        thread::Builder::new().name("underlay-echo".into()).spawn(move || {
            let _tunnel = guard;
            serve_transfer(&listener.into(), nonce);
            // The transfer is the last step, so the session's slot is free for another test.
            end_session(&sessions, nonce);
        })?;
        Ok(())
    }
}

/// Echoes data on the first connection that arrives within [`IO_TIMEOUT`].
fn serve_transfer(listener: &TcpListener, nonce: Nonce) {
    let deadline = Instant::now() + IO_TIMEOUT;
    while Instant::now() < deadline {
        if let Ok((stream, _)) = listener.accept() {
            if let Err(error) = echo(stream, nonce) {
                tracing::debug!(%error, "test transfer was interrupted");
            }
            break;
        }
        thread::sleep(POLL_INTERVAL);
    }
    tracing::debug!("connectivity test finished");
}

/// Ends a session whose client has not ended it in time.
fn expire_session(sessions: &Sessions, nonce: Nonce) {
    let deadline = Instant::now() + SESSION_LIFETIME;
    while Instant::now() < deadline && has_session(sessions, nonce) {
        thread::sleep(EXPIRY_POLL_INTERVAL);
    }
    end_session(sessions, nonce);
}

fn has_session(sessions: &Sessions, nonce: Nonce) -> bool {
    sessions.lock().iter().any(|session| session.nonce == nonce)
}

fn end_session(sessions: &Sessions, nonce: Nonce) {
    sessions.lock().retain(|session| session.nonce != nonce);
}

/// Reads a nonce, a length and a payload, then echoes the payload. Stops reading after [`SESSION_LIFETIME`].
fn echo(mut stream: TcpStream, nonce: Nonce) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;

    let mut received_nonce = [0; 8];
    let mut length = [0; 4];
    stream.read_exact(&mut received_nonce)?;
    stream.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if received_nonce != nonce.to_be_bytes() || length > TRANSFER_BYTES {
        return Ok(());
    }

    let mut bytes = vec![0; length];
    let deadline = Instant::now() + SESSION_LIFETIME;
    let mut filled = 0;
    while filled < length && Instant::now() < deadline {
        match stream.read(&mut bytes[filled..])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            more => filled += more,
        }
    }
    stream.write_all(&bytes)?;

    // The data is only queued so far, and returning removes the tunnel. Wait until the client has read it and
    // closed the connection.
    stream.read(&mut [0]).map(drop)
}
