//! Accepts requests on the cluster port. Anyone can connect, so each client's size, time and concurrency are limited.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use model::{ErrorCode, HostId};
use parking_lot::Mutex;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use store::gateway::{self, Client, Gateway};

use crate::CLUSTER_PORT;
use crate::control::query::{self, Queries};
use crate::control::relay::{self, Relay};
use crate::control::stream::Timed;
use crate::control::{Request, stream};
use crate::error::{Error, Result};
use crate::trust::Serial;
use crate::trust::authority::Details;

const MAX_REQUEST_BYTES: u32 = 32 << 10;
/// The limit for a host with a certificate, which can send a directory with many former members.
const MAX_HOST_REQUEST_BYTES: u32 = 256 << 10;
/// Time for the TLS handshake and the request together.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of connections that can be in their handshake or sending their request.
const MAX_PENDING: usize = 128;
/// The number of requests in progress for each certificate, and for all clients without one.
const MAX_REQUESTS: usize = 128;

/// Responds to requests.
pub(crate) trait Handler: Send + Sync + 'static {
    /// Returns the TLS configuration for a new connection.
    fn tls(&self) -> Result<ServerConfig>;

    /// Returns the server for clients that negotiate the query protocol.
    fn queries(&self) -> Option<&Queries> {
        None
    }

    /// Returns the server for a host that negotiates the store's protocol, and the host as its client.
    fn gateway(&self, _id: HostId, _serial: Serial) -> Option<(&Gateway, Client)> {
        None
    }

    /// Returns the relay and the certificate of `caller`, if that may use it.
    fn relay(&self, _caller: Option<Serial>) -> Result<(&Relay, Serial)> {
        Err(Error::state("the host is not in a managed cluster"))
    }

    /// Handles a request. `caller` is the serial number of the client's verified certificate, if it sent one.
    /// `from` is its source address.
    fn handle(&self, caller: Option<Serial>, from: IpAddr, request: Request) -> Result<serde_json::Value>;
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
        let thread = thread::Builder::new()
            .name("cluster-port".into())
            .spawn(move || accept(&accepting, &handler))
            .map_err(Error::internal("start a thread"))?;
        Ok(Self { listener, thread: Some(thread) })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // This makes a blocked `accept` fail with EINVAL.
        let closed = rustix::net::shutdown(&*self.listener, rustix::net::Shutdown::Both);
        if closed.is_err() {
            return;
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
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

/// The clients that are being served. Each entry expires when its thread drops the value.
#[derive(Default)]
struct Clients {
    /// The pending connections and their addresses, oldest first.
    pending: Vec<(IpAddr, Weak<TcpStream>)>,
    /// The certificate of each request in progress.
    callers: Vec<Weak<Option<Serial>>>,
}

impl Clients {
    /// Adds a pending connection. If there is no room, closes the oldest one of the address that has the most.
    ///
    /// Refusing the new one would let any user of a host lock out its daemon, because they share an address.
    fn add_pending(&mut self, client: IpAddr, socket: TcpStream) -> Arc<TcpStream> {
        self.pending.retain(|(_, socket)| socket.strong_count() > 0);
        if self.pending.len() >= MAX_PENDING {
            self.evict_pending();
        }

        // Any local user can choose among all loopback addresses.
        let client = if client.is_loopback() { Ipv4Addr::LOCALHOST.into() } else { client };
        let socket = Arc::new(socket);
        self.pending.push((client, Arc::downgrade(&socket)));
        socket
    }

    fn evict_pending(&mut self) {
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        for (address, _) in &self.pending {
            *counts.entry(*address).or_default() += 1;
        }

        let highest = counts.values().max();
        let Some(oldest) = self.pending.iter().position(|(address, _)| counts.get(address) == highest) else { return };
        let (_, socket) = self.pending.remove(oldest);
        if let Some(socket) = socket.upgrade() {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }

    /// Adds a request, or returns `None` if `caller` has too many.
    fn add_request(&mut self, caller: Option<Serial>) -> Option<Arc<Option<Serial>>> {
        self.callers.retain(|caller| caller.strong_count() > 0);
        let count = self.callers.iter().filter_map(Weak::upgrade).filter(|other| **other == caller).count();
        if count >= MAX_REQUESTS {
            return None;
        }

        let added = Arc::new(caller);
        self.callers.push(Arc::downgrade(&added));
        Some(added)
    }
}

fn accept(listener: &TcpListener, handler: &Arc<dyn Handler>) {
    let clients = Arc::new(Mutex::new(Clients::default()));
    loop {
        match listener.accept() {
            Ok((socket, client)) => {
                let Ok(copy) = socket.try_clone() else { continue };
                let pending = clients.lock().add_pending(client.ip(), copy);
                let handler = Arc::clone(handler);
                let clients = Arc::clone(&clients);

                // If the thread cannot start, the connection is closed.
                let _ = thread::Builder::new().name("cluster-request".into()).spawn(move || {
                    if let Err(error) = serve(socket, &*handler, &clients, pending) {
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

fn serve(
    socket: TcpStream,
    handler: &dyn Handler,
    clients: &Mutex<Clients>,
    pending: Arc<TcpStream>,
) -> io::Result<()> {
    let from = socket.peer_addr()?.ip().to_canonical();
    let mut config = handler.tls().map_err(io::Error::other)?;
    if handler.queries().is_some() {
        config.alpn_protocols.push(query::PROTOCOL.to_vec());
    }

    config.alpn_protocols.push(gateway::PROTOCOL.to_vec());
    let config = Arc::new(config);
    let connection = ServerConnection::new(Arc::clone(&config)).map_err(io::Error::other)?;
    let mut stream = StreamOwned::new(connection, Timed::new(socket, REQUEST_TIMEOUT));
    while stream.conn.is_handshaking() {
        stream.conn.complete_io(&mut stream.sock)?;
    }

    if stream.conn.alpn_protocol() == Some(gateway::PROTOCOL) {
        drop(pending);
        return serve_store(handler, stream, config);
    }

    if let Some(queries) = handler.queries()
        && stream.conn.alpn_protocol().is_some()
    {
        // Queries have their own limits, so that they cannot crowd out renewals and removals.
        return queries.serve(stream, pending);
    }

    let certificate = stream.conn.peer_certificates().and_then(<[_]>::first);
    let details = certificate.and_then(|certificate| Details::from_der(certificate).ok());
    let caller = details.and_then(|details| details.serial);
    let limit = if caller.is_some() { MAX_HOST_REQUEST_BYTES } else { MAX_REQUEST_BYTES };
    let request = stream::receive(&mut stream, limit)?;
    if let Ok(request) = serde_json::from_slice(&request) {
        // The relay has its own limits, and rejects an anonymous client at once.
        drop(pending);
        return relay::serve(stream, &request, handler.relay(caller));
    }

    let _slot = clients.lock().add_request(caller).ok_or_else(|| io::Error::other("too many requests"))?;
    drop(pending);

    let response = match serde_json::from_slice(&request) {
        Ok(request) => handler.handle(caller, from, request),
        Err(error) => Err(Error::from(error)),
    };
    stream.sock.reset(RESPONSE_TIMEOUT);
    stream::send(&mut stream, &response)
}

/// Passes a connection to the gateway, which has its own limits.
fn serve_store(
    handler: &dyn Handler,
    stream: StreamOwned<ServerConnection, Timed>,
    config: Arc<ServerConfig>,
) -> io::Result<()> {
    let certificate = stream.conn.peer_certificates().and_then(<[_]>::first);
    let details = certificate.and_then(|certificate| Details::from_der(certificate).ok());
    let Some(Details { host: Some(id), serial: Some(serial), .. }) = details else {
        return Err(ErrorKind::PermissionDenied.into());
    };

    let (gateway, client) = handler.gateway(id, serial).ok_or(ErrorKind::Unsupported)?;
    gateway.serve(client, stream.sock.into_socket(), Some((config, stream.conn)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_connections_displace_only_older_ones_of_their_own_address() {
        let mut clients = Clients::default();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut connect = |address: [u8; 4]| {
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            (clients.add_pending(address.into(), listener.accept().unwrap().0), client)
        };
        let other = connect([192, 0, 2, 1]);
        let local = Vec::from_iter((0..=MAX_PENDING).map(|n| connect([127, 0, 0, n as u8])));
        let is_open = |(socket, _): &(Arc<TcpStream>, _)| io::Write::write(&mut &**socket, b"x").is_ok();
        assert!(is_open(&other));
        assert_eq!(local.iter().position(is_open), Some(2));
        assert!(local[2..].iter().all(is_open));
    }

    #[test]
    fn anonymous_requests_cannot_crowd_out_a_host() {
        let mut clients = Clients::default();
        let anonymous = Vec::from_iter((0..2 * MAX_REQUESTS).filter_map(|_| clients.add_request(None)));
        assert_eq!(anonymous.len(), MAX_REQUESTS);
        assert!(clients.add_request(Some(Serial::from_secret(&[1]))).is_some());
        drop(anonymous);
        assert!(clients.add_request(None).is_some());
    }
}
