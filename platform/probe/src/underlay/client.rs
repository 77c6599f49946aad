//! Client side of the connectivity test.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use socket2::Socket;

use crate::underlay::payload::{self, TRANSFER_BYTES};
use crate::underlay::probes::{self, Fragmentation, PROBE_WAIT, Receiver, SMALL_PROBE_BYTES};
use crate::underlay::protocol::{Nonce, Request};
use crate::underlay::tunnel::{self, OpenTunnel};

/// Time to wait for a connection through the test tunnel, which covers several lost ARP requests and SYNs.
const TUNNEL_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Read and write timeout for the TCP transfer. It is long, because a loaded host must not look like a broken one.
const IO_TIMEOUT: Duration = Duration::from_secs(15);

/// Common path MTUs, descending: Ethernet, PPPoE, GRE, VXLAN, WireGuard, IPsec, cloud networks and the IPv6 minimum.
pub const COMMON_MTUS: [u16; 16] =
    [8900, 8500, 4000, 2000, 1500, 1492, 1480, 1476, 1460, 1450, 1440, 1420, 1400, 1360, 1300, 1280];

/// Sends a request to the peer's responder, and returns its response or the reason why there is none.
pub type Query<'a> = &'a dyn Fn(Request) -> Result<Vec<u16>, String>;

/// The reason why a transfer did not succeed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// The test could not be run.
    Setup(String),
    /// The data did not come back intact. The text completes the sentence "The transfer ...".
    Transfer(String),
}

/// A test of one UDP port of a peer. Dropping it frees its slot on the peer.
pub struct Session<'a> {
    local: IpAddr,
    peer: SocketAddr,
    nonce: Nonce,
    query: Query<'a>,
}

impl<'a> Session<'a> {
    /// Starts a test from this host's address `local` to the address and port `peer`.
    ///
    /// # Errors
    ///
    /// Fails if the peer does not respond, or is running too many tests.
    pub fn start(local: IpAddr, peer: SocketAddr, query: Query<'a>) -> Result<Self, String> {
        let nonce = getrandom::u64().map_err(|error| format!("failed to generate a test ID: {error}"))?;
        query(Request::Start { nonce, port: peer.port() })?;
        Ok(Self { local, peer, nonce, query })
    }

    /// Returns the size in bytes of the largest probe that reaches the peer, up to `full`, or `None` if none does.
    ///
    /// # Errors
    ///
    /// Fails if the probes cannot be sent, or the peer does not report on them.
    pub fn largest_arrival(&self, full: u16, fragmentation: Fragmentation) -> Result<Option<u16>, String> {
        if self.probe(&[full], fragmentation)? == Some(full) {
            return Ok(Some(full));
        }

        // The full size gets a second chance, in case a burst of other traffic displaced it.
        let smaller = COMMON_MTUS.into_iter().chain([SMALL_PROBE_BYTES]).filter(|size| *size < full);
        let sizes: Vec<u16> = smaller.chain([full]).collect();
        self.probe(&sizes, fragmentation)
    }

    /// Sends probes of `sizes`, and returns the largest size that has reached the peer in this session.
    fn probe(&self, sizes: &[u16], fragmentation: Fragmentation) -> Result<Option<u16>, String> {
        let Self { local, peer, nonce, query } = *self;
        probes::send(local, peer, nonce, sizes, fragmentation)
            .map_err(|error| format!("failed to send from {local} to {}: {error}", peer.ip()))?;
        thread::sleep(PROBE_WAIT);
        Ok(query(Request::Results(nonce))?.into_iter().max())
    }

    /// Returns whether the peer's probes reach the same port on this host.
    ///
    /// # Errors
    ///
    /// Fails if this host cannot look for probes, or the peer does not confirm that it sent any.
    pub fn receives(&self) -> Result<bool, String> {
        let mut receiver = Receiver::open(self.peer.ip(), self.peer.port(), self.nonce)
            .map_err(|error| format!("failed to open a raw socket: {error}"))?;
        (self.query)(Request::Reflect(self.nonce))?;

        if receiver.sizes().is_empty() {
            thread::sleep(PROBE_WAIT);
        }
        Ok(!receiver.sizes().is_empty())
    }

    /// Sends data over TCP through a VXLAN tunnel, and verifies the echo. `path_mtu` is the measured MTU in bytes, and
    /// `open` creates the local end of the tunnel.
    ///
    /// # Errors
    ///
    /// Fails if either end of the tunnel cannot be created, or the data does not come back intact.
    pub fn transfer(&self, path_mtu: u16, open: OpenTunnel<'_>) -> Result<(), Error> {
        let Self { local, peer, nonce, query } = *self;
        query(Request::Transfer(nonce)).map_err(Error::Setup)?;

        let is_client = true;
        let end = tunnel::end(nonce, is_client, local, peer.ip(), peer.port(), path_mtu.into())
            .ok_or_else(|| Error::Setup("failed to choose a VNI for the test".into()))?;
        let tunnel = open(&end).map_err(Error::Setup)?;

        let sent = payload::pattern(nonce, TRANSFER_BYTES);
        let failure = match exchange(Socket::from(tunnel.socket), nonce, &sent) {
            Ok(echoed) if echoed == sent => return Ok(()),
            Ok(_) => "returned corrupted data".to_owned(),
            // A socket timeout is reported as EAGAIN (socket(7)).
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => "stalled".to_owned(),
            Err(error) => format!("failed: {error}"),
        };
        Err(Error::Transfer(failure))
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        // If the request is lost, the session expires.
        let _ = (self.query)(Request::End(self.nonce));
    }
}

/// Connects to the responder, sends the payload and returns its echo.
fn exchange(socket: Socket, nonce: Nonce, sent: &[u8]) -> io::Result<Vec<u8>> {
    socket.connect_timeout(&tunnel::responder_address().into(), TUNNEL_CONNECT_TIMEOUT)?;
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;

    stream.write_all(&nonce.to_be_bytes())?;
    stream.write_all(&u32::try_from(sent.len()).unwrap_or(0).to_be_bytes())?;
    // This write cannot deadlock, because the responder reads the whole payload before echoing it.
    stream.write_all(sent)?;

    let mut echoed = vec![0; sent.len()];
    stream.read_exact(&mut echoed)?;
    Ok(echoed)
}
