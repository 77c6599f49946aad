//! UDP and TCP listeners for DNS queries.
//!
//! Clients share one thread, and are served in turn. Each UDP socket, and each client's TCP connections together,
//! handle one query and then let all others run.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dns_core::{MAX_QUERY_BYTES, Query, Rejected};
use model::NamespaceId;
use model::dns::{DnsListener, LAN_IPV4, LAN_IPV6};
use parking_lot::Mutex;
use tokio::net::{TcpStream, UdpSocket};
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, yield_now};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::backlog::{Backlog, Blocklist};
use crate::fd_store::{self, Descriptors};
use crate::health::Health;
use crate::quota::Permit;
use crate::relay::Relay;
use crate::sandbox::Sandbox;
use crate::service::{Response, Service};
use crate::{docker, exchange, mdns, podman};

/// Maximum number of datagrams that are read from a shared socket in one turn.
const READS_PER_TURN: usize = 64;

/// The number of TCP connections that can wait to be accepted, so that one client's burst leaves room for others.
const TCP_BACKLOG: i32 = 4096;

/// Timeout for receiving a query or sending a response over TCP (RFC 7766 section 6.2.3).
const TCP_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before retrying after a socket error, which may be caused by a temporary resource shortage.
const ERROR_BACKOFF: Duration = Duration::from_millis(100);

/// The active listeners.
#[derive(Default)]
pub(crate) struct Listeners {
    active: Mutex<BTreeMap<DnsListener, Active>>,
    /// The containers that have a listener, by their namespace. Their queries can also arrive on other listeners.
    containers: Mutex<BTreeMap<NamespaceId, Inside>>,
}

/// What the server has in a container.
#[derive(Clone)]
pub(crate) struct Inside {
    pub(crate) relay: Arc<Relay>,
    /// The state of the servers as seen from this container.
    pub(crate) health: Arc<Health>,
    podman: Option<Arc<podman::Container>>,
}

#[derive(Debug)]
struct Active {
    /// The tasks that own the sockets. Aborting them closes the sockets.
    tasks: Vec<AbortHandle>,
    relay: Arc<Relay>,
}

/// The state that a listener's tasks share.
#[derive(Clone)]
struct Server {
    service: Arc<Service>,
    listener: Arc<DnsListener>,
    docker: Option<Arc<docker::Container>>,
}

impl Server {
    fn parse(&self, message: &[u8], tcp: bool) -> Result<Arc<Query>, Rejected> {
        let query = Query::parse(message, tcp);
        if let Err(Rejected(response)) = &query {
            self.service.stats.count_local(response.as_deref());
        }
        query.map(Arc::new)
    }

    fn respond(&self, query: &Arc<Query>, from: SocketAddr) -> Response {
        let Some(container) = &self.docker else {
            return podman::respond(&self.service, query, &self.listener, from.ip());
        };
        let response = container.respond(&self.service, query, from);
        mdns::lookup::extend(&self.service, query, &self.listener, from.ip(), response)
    }
}

impl Listeners {
    pub(crate) fn contains(&self, listener: &DnsListener) -> bool {
        self.active.lock().contains_key(listener)
    }

    pub(crate) fn list(&self) -> Vec<DnsListener> {
        self.active.lock().keys().cloned().collect()
    }

    /// Returns whether the listener of any network has `address`.
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.active.lock().keys().any(|listener| listener.network.is_some() && listener.address.ip() == address)
    }

    /// Returns what the server has in the container with `namespace`, if that has a listener.
    pub(crate) fn inside(&self, namespace: &NamespaceId) -> Option<Inside> {
        self.containers.lock().get(namespace).cloned()
    }

    /// Returns a relay that can reach `server`, an endpoint on `network`.
    pub(crate) fn relay(&self, network: &str, server: IpAddr) -> Option<Arc<Relay>> {
        // Every endpoint on a LAN has a route to this address.
        let from: IpAddr = if server.is_ipv4() { LAN_IPV4.into() } else { LAN_IPV6.into() };
        self.active
            .lock()
            .iter()
            .find(|(listener, _)| listener.network.as_deref() == Some(network) && listener.address.ip() == from)
            .map(|(_, active)| Arc::clone(&active.relay))
    }

    /// Returns the Podman container in `namespace`, if it has a listener.
    pub(crate) fn podman_container(&self, namespace: &NamespaceId) -> Option<Arc<podman::Container>> {
        self.inside(namespace)?.podman
    }

    /// Stops a listener and removes its sockets from systemd's file descriptor store.
    pub(crate) fn close(&self, listener: &DnsListener) {
        if let Some(Active { tasks, relay }) = self.active.lock().remove(listener) {
            for task in &tasks {
                task.abort();
            }
            self.containers.lock().retain(|_, inside| !Arc::ptr_eq(&inside.relay, &relay));
            fd_store::remove(listener);
        }
    }
}

/// Spawns tasks on `runtime` that serve the queries of `listener`.
pub(crate) fn open(
    service: &Arc<Service>,
    runtime: &Handle,
    listener: &DnsListener,
    Descriptors { udp, tcp, sandbox }: Descriptors,
) -> io::Result<()> {
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    rustix::net::listen(&tcp, TCP_BACKLOG)?;
    let _guard = runtime.enter();
    let udp = Arc::new(UdpSocket::from_std(udp)?);
    let tcp = tokio::net::TcpListener::from_std(tcp)?;

    let (outgoing, directory) = sandbox.unzip();
    let relay = Arc::new(Relay::new(Arc::clone(&udp), outgoing.unwrap_or_default()));
    let listener = Arc::new(listener.clone());
    let sandbox = directory.map(|directory| Sandbox::new(&listener, directory, &udp));
    let mut server = Server { service: Arc::clone(service), listener: Arc::clone(&listener), docker: None };
    if let (Some(sandbox), Some(namespace)) = (&sandbox, &listener.namespace) {
        let mut inside = Inside { relay: Arc::clone(&relay), health: Arc::default(), podman: None };
        if listener.is_in_podman() {
            inside.podman = Some(Arc::new(podman::Container::new(sandbox, &relay)));
        } else {
            server.docker = Some(Arc::new(docker::Container::new(&listener, &relay)));
        }
        service.listeners.containers.lock().insert(namespace.clone(), inside);
    }

    // A task that closes the listener must find it.
    let mut active = service.listeners.active.lock();
    let mut tasks = Vec::new();
    if let Some(sandbox) = sandbox {
        tasks.push(runtime.spawn(sandbox.watch(Arc::clone(service))).abort_handle());
        tasks.push(runtime.spawn(serve_own_udp(server.clone(), udp, Arc::clone(&relay))).abort_handle());
    } else {
        tasks.push(runtime.spawn(serve_shared_udp(server.clone(), udp, Arc::clone(&relay))).abort_handle());
    }
    tasks.push(runtime.spawn(serve_tcp(server, tcp)).abort_handle());
    active.insert(DnsListener::clone(&listener), Active { tasks, relay });
    Ok(())
}

/// Serves a socket in a container. A flood fills only that container's own buffer.
async fn serve_own_udp(server: Server, socket: Arc<UdpSocket>, relay: Arc<Relay>) {
    let mut buffer = [0; MAX_QUERY_BYTES];
    loop {
        match socket.recv_from(&mut buffer).await {
            Ok((length, from)) => {
                // The socket in a Podman container has both address families.
                let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                let was_relayed = relay.deliver(from, &buffer[..length]);
                if !was_relayed && Sandbox::accepts_datagram(from) {
                    serve_datagram(&server, &socket, &buffer[..length], from).await;
                }
                yield_now().await;
            }
            Err(error) => back_off(&server, &error).await,
        }
    }
}

/// Serves a socket that all containers of a network share, or the devices on a LAN.
async fn serve_shared_udp(server: Server, socket: Arc<UdpSocket>, relay: Arc<Relay>) {
    let mut backlog = Backlog::default();
    let mut blocked = Blocklist::new(&socket);
    loop {
        if backlog.is_empty() {
            // The read reports any error.
            match blocked.expiry {
                Some(expiry) => drop(timeout_at(expiry, socket.readable()).await),
                None => drop(socket.readable().await),
            }
        }
        if blocked.expiry.is_some_and(|expiry| expiry <= Instant::now()) {
            blocked.clear();
        }

        if let Err(error) = read_queries(&server, &socket, &relay, &mut backlog, &mut blocked) {
            back_off(&server, &error).await;
        }
        if let Some((message, from)) = backlog.pop() {
            serve_datagram(&server, &socket, &message, from).await;
        }
        yield_now().await;
    }
}

/// Moves the datagrams that have arrived to `backlog`, and blocks the senders that have too many there.
fn read_queries(
    Server { service, listener, .. }: &Server,
    socket: &UdpSocket,
    relay: &Relay,
    backlog: &mut Backlog,
    blocked: &mut Blocklist<'_>,
) -> io::Result<()> {
    let mut buffer = [0; MAX_QUERY_BYTES];
    for _ in 0..READS_PER_TURN {
        let (length, from) = match socket.try_recv_from(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            received => received?,
        };
        let was_relayed = relay.deliver(from, &buffer[..length]);
        if was_relayed || !service.accepts(listener, from.ip()) {
            continue;
        }

        let is_queued = backlog.push(service.account(listener, from.ip()), &buffer[..length], from);
        if !is_queued {
            service.stats.count_throttled();
            blocked.add(from.ip())?;
        }
    }
    Ok(())
}

/// Responds to a UDP message, or spawns a task that forwards it.
async fn serve_datagram(server: &Server, socket: &Arc<UdpSocket>, message: &[u8], from: SocketAddr) {
    let Server { service, listener, .. } = server;
    let tcp = false;
    let query = match server.parse(message, tcp) {
        Ok(query) => query,
        Err(Rejected(response)) => return send_response(socket, response, from).await,
    };
    let forwarded = match server.respond(&query, from) {
        Response::Ready(response) => return send_response(socket, response, from).await,
        Response::Pending(forwarded) => forwarded,
    };

    let Some(permit) = service.forwarded_queries.take(service.account(listener, from.ip())) else {
        // Forged queries can use up an endpoint's quota, but not its TCP connections.
        service.stats.count_throttled();
        return send_response(socket, query.retry_over_tcp(), from).await;
    };
    let socket = Arc::clone(socket);
    tokio::spawn(async move {
        send_response(&socket, forwarded.await, from).await;
        drop(permit);
    });
}

async fn back_off(server: &Server, error: &io::Error) {
    tracing::debug!(address = %server.listener.address, %error, "failed to receive a DNS query");
    sleep(ERROR_BACKOFF).await;
}

/// Sends `response`, if there is one. Failures are only logged, because the client can retry.
async fn send_response(socket: &UdpSocket, response: Option<Vec<u8>>, to: SocketAddr) {
    if let Some(response) = response
        && let Err(error) = socket.send_to(&response, to).await
    {
        tracing::debug!(%to, %error, "failed to send a DNS response");
    }
}

async fn serve_tcp(server: Server, socket: tokio::net::TcpListener) {
    let Server { service, listener, .. } = &server;
    loop {
        match socket.accept().await {
            Ok((_, from)) if !service.accepts(listener, from.ip()) => {}
            Ok((stream, from)) => {
                // Close the connection immediately if it exceeds the quota.
                let Some(permit) = service.connections.take(service.account(listener, from.ip())) else {
                    service.stats.count_throttled();
                    continue;
                };

                let server = server.clone();
                tokio::spawn(async move {
                    // A timeout or disconnect affects only this client.
                    let _ = serve_connection(&server, stream, from, &permit).await;
                });
            }
            Err(error) => back_off(&server, &error).await,
        }
    }
}

/// Serves the queries on one TCP connection in order.
async fn serve_connection(server: &Server, mut stream: TcpStream, from: SocketAddr, permit: &Permit) -> io::Result<()> {
    loop {
        let message = timeout(TCP_TIMEOUT, exchange::receive(&mut stream)).await??;

        // A client gets no more turns by opening more connections.
        let turn = permit.turn.lock().await;
        yield_now().await;
        let tcp = true;
        let response = match server.parse(&message, tcp) {
            Ok(query) => server.respond(&query, from),
            Err(Rejected(response)) => Response::Ready(response),
        };
        drop((turn, message));

        let Some(response) = response.wait().await else { return Ok(()) };
        timeout(TCP_TIMEOUT, exchange::send(&mut stream, &response)).await??;
    }
}
