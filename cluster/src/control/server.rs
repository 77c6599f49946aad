//! Accepts requests on the cluster port. Anyone can connect, so each client's size, time and concurrency are limited.

use crate::CLUSTER_PORT;
use crate::control::Request;
use crate::control::query::{self, Queries};
use crate::control::stream::{Timed, receive, send};
use crate::error::{Error, Result};
use crate::trust::Serial;
use crate::trust::authority::Details;
use model::ErrorCode;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const MAX_REQUEST_BYTES: u32 = 32 << 10;
/// The limit for a host with a certificate. JSON needs up to four bytes for each byte of a transaction.
const MAX_HOST_REQUEST_BYTES: u32 = 5 * store::MAX_BYTES as u32;
/// Time for the TLS handshake and the request together.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_CONNECTIONS: usize = 128;
const MAX_CONNECTIONS_PER_ADDRESS: usize = 8;

/// Responds to requests.
pub(crate) trait Handler: Send + Sync + 'static {
    /// Returns the TLS configuration for a new connection.
    fn tls(&self) -> Result<ServerConfig>;

    /// Returns whether `address` is that of a member, which unauthenticated clients must not be able to crowd out.
    fn is_member(&self, address: IpAddr) -> bool;

    /// Returns the server for clients that negotiate the query protocol.
    fn queries(&self) -> Option<&Queries> {
        None
    }

    /// Handles a request. `caller` is the serial number of the client's verified certificate, if it sent one.
    fn handle(&self, caller: Option<Serial>, request: Request) -> Result<serde_json::Value>;
}

/// The listening cluster port. Dropping it closes the port, but does not wait for requests in progress.
pub(crate) struct Server {
    listener: Arc<TcpListener>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    pub(crate) fn start(address: IpAddr, handler: Arc<dyn Handler>) -> Result<Self> {
        let listener = Arc::new(listen(address, CLUSTER_PORT)?);
        let accepting = Arc::clone(&listener);
        let thread = thread::Builder::new().name("cluster-port".into()).spawn(move || accept(&accepting, &handler));
        Ok(Self { listener, thread: Some(thread.map_err(Error::internal("start a thread"))?) })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // This makes a blocked `accept` fail with EINVAL.
        if rustix::net::shutdown(&*self.listener, rustix::net::Shutdown::Both).is_ok() {
            let _ = self.thread.take().map(JoinHandle::join);
        }
    }
}

/// Opens a listening socket. The error names the port that must be free.
pub(crate) fn listen(address: IpAddr, port: u16) -> Result<TcpListener> {
    let address = SocketAddr::new(address, port);
    TcpListener::bind(address).map_err(|error| match error.kind() {
        ErrorKind::AddrInUse => {
            let hint = format!("stop the process that `ss -tlnp sport = {port}` shows");
            Error::new(ErrorCode::PortInUse, format!("TCP port {address} is already in use; hint: {hint}"))
        }
        _ => Error::new(ErrorCode::IoError, format!("failed to listen on {address}: {error}")),
    })
}

/// One of the limited number of connections, with its client's address. It is released when dropped.
type Permit = Arc<IpAddr>;

/// The permits that have been issued.
#[derive(Default)]
struct Clients(Vec<Weak<IpAddr>>);

impl Clients {
    fn admit(&mut self, client: IpAddr, is_member: bool) -> Option<Permit> {
        // Any local user can choose among all loopback addresses.
        let client = if client.is_loopback() { Ipv4Addr::LOCALHOST.into() } else { client };
        self.0.retain(|permit| permit.strong_count() > 0);
        let from_client = self.0.iter().filter_map(Weak::upgrade).filter(|other| **other == client).count();
        let has_room = (is_member || self.0.len() < MAX_CONNECTIONS) && from_client < MAX_CONNECTIONS_PER_ADDRESS;
        has_room.then(|| Arc::new(client)).inspect(|permit| self.0.push(Arc::downgrade(permit)))
    }
}

fn accept(listener: &TcpListener, handler: &Arc<dyn Handler>) {
    let mut clients = Clients::default();
    loop {
        match listener.accept() {
            Ok((socket, client)) => {
                let Some(permit) = clients.admit(client.ip(), handler.is_member(client.ip())) else {
                    continue;
                };
                let handler = Arc::clone(handler);
                // If the thread cannot start, the connection is closed.
                let _ = thread::Builder::new().name("cluster-request".into()).spawn(move || {
                    if let Err(error) = serve(socket, &*handler, permit) {
                        tracing::debug!(%client, %error, "request on the cluster port failed");
                    }
                });
            }
            Err(error) if error.kind() == ErrorKind::InvalidInput => return,
            // The process is probably out of file descriptors.
            Err(_) => thread::sleep(Duration::from_millis(100)),
        }
    }
}

fn serve(socket: TcpStream, handler: &dyn Handler, permit: Permit) -> io::Result<()> {
    let mut config = handler.tls().map_err(io::Error::other)?;
    config.alpn_protocols.extend(handler.queries().map(|_| query::PROTOCOL.to_vec()));
    let connection = ServerConnection::new(config.into()).map_err(io::Error::other)?;
    let mut stream = StreamOwned::new(connection, Timed::new(socket, REQUEST_TIMEOUT));
    while stream.conn.is_handshaking() {
        stream.conn.complete_io(&mut stream.sock)?;
    }
    if let Some(queries) = handler.queries().filter(|_| stream.conn.alpn_protocol().is_some()) {
        // Queries have their own limits, so that they cannot crowd out renewals and removals.
        return queries.serve(stream, permit);
    }
    let certificate = stream.conn.peer_certificates().and_then(<[_]>::first);
    let caller = certificate.and_then(|certificate| Details::from_der(certificate).ok()?.serial);
    let request = receive(&mut stream, if caller.is_some() { MAX_HOST_REQUEST_BYTES } else { MAX_REQUEST_BYTES })?;
    let response =
        serde_json::from_slice(&request).map_err(Error::from).and_then(|request| handler.handle(caller, request));
    stream.sock.reset(RESPONSE_TIMEOUT);
    send(&mut stream, &response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_hosts_cannot_take_a_members_connection() {
        let mut clients = Clients::default();
        let take = |clients: &mut Clients, network: u8| -> Vec<Permit> {
            (0..=255).filter_map(|host| clients.admit([network, 0, 0, host].into(), false)).collect()
        };
        let (local, remote) = (take(&mut clients, 127), take(&mut clients, 10));
        assert_eq!((local.len(), local.len() + remote.len()), (MAX_CONNECTIONS_PER_ADDRESS, MAX_CONNECTIONS));
        assert!(clients.admit([192, 0, 2, 1].into(), true).is_some());
        drop(remote);
        assert!(!take(&mut clients, 10).is_empty());
    }
}
