//! Forwards queries to upstream DNS servers.

use crate::config::{Server, resolv_conf};
use dns_core::{Domain, is_response_to, query_name};
use parking_lot::Mutex;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// Timeout for one upstream attempt. All attempts must fit within a resolver's 5-second timeout (resolv.conf(5)).
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);
const MAX_ATTEMPTS: usize = 3;

/// How long the servers from `/etc/resolv.conf` are cached.
const RESOLV_CONF_TTL: Duration = Duration::from_secs(2);

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Maximum size of a DNS message (RFC 1035 section 4.2.2).
const MAX_MESSAGE_BYTES: usize = 65_535;

/// Selects and queries upstream DNS servers.
pub(crate) struct Upstream {
    configured: Vec<Server>,
    /// The cached servers from `/etc/resolv.conf`, and the time at which they were read.
    system_servers: Mutex<Option<(Instant, Vec<SocketAddr>)>>,
    /// Index of the server to try first. It advances whenever a server fails to respond.
    first: AtomicUsize,
}

impl Upstream {
    pub(crate) fn new(configured: &[Server]) -> Self {
        Self { configured: configured.to_vec(), system_servers: Mutex::default(), first: AtomicUsize::new(0) }
    }

    /// Returns the servers for the most specific domain that contains `name`, falling back to the default servers.
    fn servers(&self, name: &str) -> Vec<SocketAddr> {
        let contains_name = |domain: &&Domain| domain.contains(name);
        let domains = self.configured.iter().filter_map(|server| server.domain.as_ref()).filter(contains_name);
        let domain = domains.max_by_key(|domain| domain.as_str().len());
        let configured = self.configured.iter().filter(|server| server.domain.as_ref() == domain);
        let configured: Vec<SocketAddr> = configured.map(|server| server.address).collect();
        if configured.is_empty() { self.system_servers() } else { configured }
    }

    fn system_servers(&self) -> Vec<SocketAddr> {
        let mut cached = self.system_servers.lock();
        if let Some((_, servers)) = cached.as_ref().filter(|(at, _)| at.elapsed() < RESOLV_CONF_TTL) {
            return servers.clone();
        }
        let servers = std::fs::read_to_string(RESOLV_CONF).map(|text| resolv_conf(&text)).unwrap_or_default();
        *cached = Some((Instant::now(), servers.clone()));
        servers
    }

    /// Forwards `query` over TCP if `stream` is set, and over UDP otherwise. Returns `None` if every attempt fails.
    pub(crate) async fn forward(&self, query: &[u8], stream: bool) -> Option<Vec<u8>> {
        let servers = self.servers(&query_name(query).unwrap_or_default());
        let first = self.first.load(Ordering::Relaxed);
        for attempt in first..first + MAX_ATTEMPTS {
            let server = *servers.get(attempt % servers.len().max(1))?;
            let request =
                async { if stream { query_tcp(server, query).await } else { query_udp(server, query).await } };
            match timeout(ATTEMPT_TIMEOUT, request).await {
                Ok(Ok(response)) => return Some(response),
                Ok(Err(error)) => tracing::debug!(%server, %error, "failed to query the upstream DNS server"),
                Err(_) => tracing::debug!(%server, "upstream DNS server timed out"),
            }
            self.first.store((attempt + 1) % servers.len().max(1), Ordering::Relaxed);
        }
        None
    }
}

/// Copies `query` with a random ID, so that an attacker must guess both ID and port to spoof a response (RFC 5452).
fn with_random_id(query: &[u8]) -> io::Result<Vec<u8>> {
    let number = getrandom::u32().map_err(io::Error::other)?;
    let mut query = query.to_vec();
    query.iter_mut().zip(number.to_be_bytes()).take(2).for_each(|(to, from)| *to = from);
    Ok(query)
}

/// Restores the client's original query ID in `response`.
fn restore_id(mut response: Vec<u8>, query: &[u8]) -> Vec<u8> {
    response.iter_mut().zip(query).take(2).for_each(|(to, from)| *to = *from);
    response
}

async fn query_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let local = if server.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind::<SocketAddr>(local).await?;
    socket.connect(server).await?;
    let request = with_random_id(query)?;
    socket.send(&request).await?;
    let mut buffer = vec![0; MAX_MESSAGE_BYTES];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if is_response_to(&buffer[..length], &request) {
            buffer.truncate(length);
            return Ok(restore_id(buffer, query));
        }
    }
}

async fn query_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let request = with_random_id(query)?;
    send(&mut stream, &request).await?;
    let response = receive(&mut stream).await?;
    match is_response_to(&response, &request) {
        true => Ok(restore_id(response, query)),
        false => Err(io::Error::new(io::ErrorKind::InvalidData, "DNS response does not match the query")),
    }
}

/// Sends a length-prefixed DNS message in a single write (RFC 1035 section 4.2.2).
pub(crate) async fn send(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

/// Receives a length-prefixed DNS message.
pub(crate) async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_specific_domain_selects_upstream_server() {
        let configured =
            ["10.0.0.1", "10.0.0.2", "corp=10.0.0.3", "lab.corp=10.0.0.4"].map(|text| text.parse().unwrap());
        let upstream = Upstream::new(&configured);
        for (name, last) in [("a.com", &[1, 2][..]), ("a.corp", &[3]), ("corp", &[3]), ("a.lab.corp", &[4])] {
            let servers: Vec<SocketAddr> = last.iter().map(|n| SocketAddr::from(([10, 0, 0, *n], 53))).collect();
            assert_eq!(upstream.servers(name), servers, "{name}");
        }
    }
}
