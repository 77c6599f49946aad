//! UDP and TCP listeners for DNS queries.

use crate::exchange::{receive, send};
use crate::fd_store;
use crate::relay::Relay;
use crate::service::Service;
use dns_core::Reply;
use model::dns::{DnsListener, LAN_IPV4, LAN_IPV6};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

/// Size of the UDP receive buffer. It fits a query, and any response that a [`Relay`] expects.
const MAX_UDP_QUERY_BYTES: usize = 4096;

/// Timeout for receiving a query or sending a response over TCP (RFC 7766 section 6.2.3).
const TCP_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before retrying after a socket error, which may be caused by a temporary resource shortage.
const ERROR_BACKOFF: Duration = Duration::from_millis(100);

/// The active listeners.
#[derive(Debug, Default)]
pub(crate) struct Listeners(Mutex<BTreeMap<DnsListener, Active>>);

#[derive(Debug)]
struct Active {
    /// The UDP and TCP tasks. Aborting a task closes its socket.
    tasks: [AbortHandle; 2],
    relay: Arc<Relay>,
}

impl Listeners {
    pub(crate) fn contains(&self, listener: &DnsListener) -> bool {
        self.0.lock().contains_key(listener)
    }

    pub(crate) fn list(&self) -> Vec<DnsListener> {
        self.0.lock().keys().cloned().collect()
    }

    /// Returns a relay that can reach `server`, an endpoint on `network`.
    pub(crate) fn relay(&self, network: &str, server: IpAddr) -> Option<Arc<Relay>> {
        // Every endpoint on a LAN has a route to this address.
        let from: IpAddr = if server.is_ipv4() { LAN_IPV4.into() } else { LAN_IPV6.into() };
        let matches =
            |listener: &DnsListener| listener.network.as_deref() == Some(network) && listener.address.ip() == from;
        self.0.lock().iter().find(|(listener, _)| matches(listener)).map(|(_, active)| Arc::clone(&active.relay))
    }

    /// Stops a listener and removes its sockets from systemd's file descriptor store.
    pub(crate) fn close(&self, listener: &DnsListener) {
        if let Some(Active { tasks, .. }) = self.0.lock().remove(listener) {
            tasks.iter().for_each(AbortHandle::abort);
            fd_store::remove(listener);
        }
    }
}

/// Spawns tasks on `runtime` that serve queries on `udp` and `tcp`.
pub(crate) fn open(
    service: &Arc<Service>,
    runtime: &Handle,
    listener: &DnsListener,
    udp: UdpSocket,
    tcp: TcpListener,
) -> io::Result<()> {
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    let _guard = runtime.enter();
    let (udp, tcp) = (tokio::net::UdpSocket::from_std(udp)?, tokio::net::TcpListener::from_std(tcp)?);
    let udp = Arc::new(udp);
    let relay = Arc::new(Relay::new(Arc::clone(&udp)));
    let tasks = [
        runtime.spawn(serve_udp(Arc::clone(service), listener.clone(), udp, Arc::clone(&relay))).abort_handle(),
        runtime.spawn(serve_tcp(Arc::clone(service), listener.clone(), tcp)).abort_handle(),
    ];
    service.listeners.0.lock().insert(listener.clone(), Active { tasks, relay });
    Ok(())
}

async fn serve_udp(
    service: Arc<Service>,
    listener: DnsListener,
    socket: Arc<tokio::net::UdpSocket>,
    relay: Arc<Relay>,
) {
    let mut buffer = [0; MAX_UDP_QUERY_BYTES];
    loop {
        let (query, from) = match socket.recv_from(&mut buffer).await {
            Ok((length, from)) => (&buffer[..length], from),
            Err(error) => {
                tracing::debug!(address = %listener.address, %error, "failed to receive a DNS query");
                sleep(ERROR_BACKOFF).await;
                continue;
            }
        };
        if relay.deliver(from, query) || !service.accepts(&listener, from.ip()) {
            continue;
        }
        let response = match service.reply(query, &listener, from.ip(), false) {
            Reply::Answer(response) => Some(response),
            Reply::Drop => None,
            Reply::Forward(overrides) => {
                match service.forwarded_queries.take(service.account(&listener, from.ip())) {
                    Some(permit) => {
                        let forwarded = service.forward(query, &listener, from.ip(), false, overrides);
                        let socket = Arc::clone(&socket);
                        tokio::spawn(async move {
                            send_response(&socket, forwarded.await, from).await;
                            drop(permit);
                        });
                        None
                    }
                    // Forged queries can use up an endpoint's quota, but not its TCP connections.
                    None => {
                        service.stats.count_throttled();
                        dns_core::retry_over_tcp(query)
                    }
                }
            }
        };
        send_response(&socket, response, from).await;
    }
}

/// Sends `response`, if there is one. Failures are only logged, because the client can retry.
async fn send_response(socket: &tokio::net::UdpSocket, response: Option<Vec<u8>>, to: SocketAddr) {
    if let Some(response) = response
        && let Err(error) = socket.send_to(&response, to).await
    {
        tracing::debug!(%to, %error, "failed to send a DNS response");
    }
}

async fn serve_tcp(service: Arc<Service>, listener: DnsListener, socket: tokio::net::TcpListener) {
    loop {
        match socket.accept().await {
            Ok((_, from)) if !service.accepts(&listener, from.ip()) => {}
            Ok((stream, from)) => {
                // Close the connection immediately if it exceeds the quota.
                let Some(permit) = service.connections.take(service.account(&listener, from.ip())) else {
                    service.stats.count_throttled();
                    continue;
                };
                let (service, listener) = (Arc::clone(&service), listener.clone());
                tokio::spawn(async move {
                    // A timeout or disconnect affects only this client.
                    let _ = serve_connection(&service, &listener, stream, from.ip()).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::debug!(address = %listener.address, %error, "failed to accept a connection");
                sleep(ERROR_BACKOFF).await;
            }
        }
    }
}

/// Serves the queries on one TCP connection in order.
async fn serve_connection(
    service: &Service,
    listener: &DnsListener,
    mut stream: TcpStream,
    from: IpAddr,
) -> io::Result<()> {
    loop {
        let query = timeout(TCP_TIMEOUT, receive(&mut stream)).await??;
        let response = match service.reply(&query, listener, from, true) {
            Reply::Answer(response) => Some(response),
            Reply::Drop => None,
            Reply::Forward(overrides) => service.forward(&query, listener, from, true, overrides).await,
        };
        let Some(response) = response else { return Ok(()) };
        timeout(TCP_TIMEOUT, send(&mut stream, &response)).await??;
    }
}
