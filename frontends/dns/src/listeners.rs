//! UDP and TCP listeners for DNS queries.

use crate::fd_store;
use crate::service::Service;
use crate::upstream::{receive, send};
use dns_core::Reply;
use model::dns::DnsListener;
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

/// Size of the UDP receive buffer. A query holds only one name and a few options.
const MAX_UDP_QUERY_BYTES: usize = 4096;

/// Timeout for receiving a query or sending a response over TCP (RFC 7766 section 6.2.3).
const TCP_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before retrying after a socket error, which may be caused by a temporary resource shortage.
const ERROR_BACKOFF: Duration = Duration::from_millis(100);

/// The active listeners and their UDP and TCP tasks. Aborting a task closes its socket.
#[derive(Debug, Default)]
pub(crate) struct Listeners(Mutex<BTreeMap<DnsListener, [AbortHandle; 2]>>);

impl Listeners {
    pub(crate) fn contains(&self, listener: &DnsListener) -> bool {
        self.0.lock().contains_key(listener)
    }

    pub(crate) fn list(&self) -> Vec<DnsListener> {
        self.0.lock().keys().cloned().collect()
    }

    /// Stops a listener and removes its sockets from systemd's file descriptor store.
    pub(crate) fn close(&self, listener: &DnsListener) {
        if let Some(tasks) = self.0.lock().remove(listener) {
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
    let tasks = [
        runtime.spawn(serve_udp(Arc::clone(service), listener.clone(), Arc::new(udp))).abort_handle(),
        runtime.spawn(serve_tcp(Arc::clone(service), listener.clone(), tcp)).abort_handle(),
    ];
    service.listeners.0.lock().insert(listener.clone(), tasks);
    Ok(())
}

async fn serve_udp(service: Arc<Service>, listener: DnsListener, socket: Arc<tokio::net::UdpSocket>) {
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
        let response = match service.reply(query, &listener, from.ip(), false) {
            Reply::Answer(response) => Some(response),
            Reply::Drop => None,
            Reply::Forward => match service.forwarded_queries.take(from.ip()) {
                Some(permit) => {
                    let (service, socket, query) = (Arc::clone(&service), Arc::clone(&socket), query.to_vec());
                    tokio::spawn(async move {
                        let response = service.upstream.forward(&query, false).await;
                        send_response(&socket, response.or_else(|| dns_core::servfail(&query)), from).await;
                        drop(permit);
                    });
                    None
                }
                None => dns_core::servfail(query),
            },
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
            Ok((stream, from)) => {
                // Close the connection immediately if it exceeds the quota.
                let Some(permit) = service.connections.take(from.ip()) else { continue };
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
            Reply::Answer(response) => response,
            Reply::Drop => return Ok(()),
            Reply::Forward => {
                let permit = service.forwarded_queries.take(from);
                let response = if permit.is_some() { service.upstream.forward(&query, true).await } else { None };
                match response.or_else(|| dns_core::servfail(&query)) {
                    Some(response) => response,
                    None => return Ok(()),
                }
            }
        };
        timeout(TCP_TIMEOUT, send(&mut stream, &response)).await??;
    }
}
