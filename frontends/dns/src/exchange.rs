//! Sends one query to one upstream server. The caller limits how long that may take.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dns_core::upstream::Path;
use dns_core::{Outcome, is_response_to, outcome};
use rustix::net::{RecvFlags, connect_unspec, recv};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::relay::Relay;

/// Maximum size of a DNS message (RFC 1035 section 4.2.2).
const MAX_MESSAGE_BYTES: usize = 65_535;

/// Size of the ID at the start of a DNS message.
const ID_BYTES: usize = 2;

/// Interval for resending an unanswered UDP query.
const RESEND_INTERVAL: Duration = Duration::from_secs(2);

/// Time after which a query over TCP is also sent over UDP, because some servers and firewalls do not allow TCP.
const TCP_HEAD_START: Duration = Duration::from_millis(300);

/// An upstream server and the ways to reach it.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(crate) address: SocketAddr,
    /// Whether to prefer TCP.
    pub(crate) tcp: bool,
    pub(crate) path: Path,
    /// The relay in the client's container. From the host, it is a second way to a server in a local container.
    pub(crate) relay: Option<Arc<Relay>>,
}

impl Target {
    /// Sends `query` and returns the response, with the query's ID.
    pub(crate) async fn query(&self, query: &[u8]) -> io::Result<Vec<u8>> {
        let response = if self.tcp { self.prefer_tcp(query).await? } else { self.over_udp(query).await? };
        Ok(with_id_of(query, response))
    }

    async fn prefer_tcp(&self, query: &[u8]) -> io::Result<Vec<u8>> {
        let mut over_tcp = pin!(self.over_tcp(query));
        let complete_over_udp = async {
            let response = self.over_udp(query).await?;
            if outcome(&response) == Outcome::Truncated { Err(ErrorKind::InvalidData.into()) } else { Ok(response) }
        };

        match timeout(TCP_HEAD_START, &mut over_tcp).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_)) => complete_over_udp.await,
            Err(_) => first_success(over_tcp, complete_over_udp).await,
        }
    }

    async fn over_tcp(&self, query: &[u8]) -> io::Result<Vec<u8>> {
        if self.path == Path::Host {
            let stream = TcpStream::connect(self.address).await?;
            return query_tcp(stream, query).await;
        }

        let shared = self.relay.as_ref().and_then(|relay| relay.tcp(self.address));
        let socket = shared.ok_or(ErrorKind::Unsupported)?.lock().await;
        // This ends the previous connection, and lets the socket make another (connect(2)).
        connect_unspec(&*socket)?;
        let duplicate = socket.try_clone()?;
        let stream = TcpSocket::from_std_stream(duplicate.into()).connect(self.address).await?;
        query_tcp(stream, query).await
    }

    async fn over_udp(&self, query: &[u8]) -> io::Result<Vec<u8>> {
        let direct = query_udp(self.address, query);
        match &self.relay {
            Some(relay) if self.path != Path::Host => match query_relay(relay, self.address, query).await {
                Err(error) if error.kind() == ErrorKind::PermissionDenied && self.path == Path::ContainerOrHost => {
                    direct.await
                }
                result => result,
            },
            // The host may have its own path, such as a manually created macvlan interface.
            Some(relay) => first_success(direct, query_relay(relay, self.address, query)).await,
            None => direct.await,
        }
    }
}

/// Runs two attempts concurrently. Returns the first success, or the last error.
async fn first_success<T>(
    a: impl Future<Output = io::Result<T>>,
    b: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let mut a = pin!(a);
    let mut b = pin!(b);
    tokio::select! {
        result = &mut a => if result.is_ok() { result } else { b.await },
        result = &mut b => if result.is_ok() { result } else { a.await },
    }
}

/// Gives `response` the ID of `query`.
pub(crate) fn with_id_of(query: &[u8], mut response: Vec<u8>) -> Vec<u8> {
    for (to, from) in response.iter_mut().zip(query).take(ID_BYTES) {
        *to = *from;
    }
    response
}

/// Copies `query` with a random ID, so that an attacker must guess both ID and port to spoof a response (RFC 5452).
fn with_random_id(query: &[u8]) -> io::Result<Vec<u8>> {
    let number = getrandom::u32().map_err(io::Error::other)?;
    let mut query = query.to_vec();
    for (to, from) in query.iter_mut().zip(number.to_be_bytes()).take(ID_BYTES) {
        *to = from;
    }
    Ok(query)
}

async fn query_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let local = if server.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind::<SocketAddr>(local).await?;
    socket.connect(server).await?;

    let request = with_random_id(query)?;
    loop {
        socket.send(&request).await?;
        if let Ok(result) = timeout(RESEND_INTERVAL, receive_response(&socket, &request)).await {
            return result;
        }
    }
}

/// Reads one datagram. The buffer exists only during the call, because thousands of queries may be waiting.
fn read_datagram(socket: &UdpSocket) -> io::Result<Vec<u8>> {
    let mut buffer = [0; MAX_MESSAGE_BYTES];
    let (length, _) = recv(socket, &mut buffer[..], RecvFlags::empty())?;
    Ok(buffer[..length].to_vec())
}

async fn receive_response(socket: &UdpSocket, request: &[u8]) -> io::Result<Vec<u8>> {
    loop {
        let response = socket.async_io(Interest::READABLE | Interest::ERROR, || read_datagram(socket)).await?;
        if is_response_to(&response, request) {
            return Ok(response);
        }
    }
}

/// Sends `query` only through `relay`, with a random ID.
pub(crate) async fn query_relay(relay: &Relay, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    loop {
        let request = with_random_id(query)?;
        match relay.query(server, &request).await {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            result => return result,
        }
    }
}

async fn query_tcp(mut stream: TcpStream, query: &[u8]) -> io::Result<Vec<u8>> {
    let request = with_random_id(query)?;
    send(&mut stream, &request).await?;
    let response = receive(&mut stream).await?;
    // Dropping a shared socket does not close it.
    let _ = stream.shutdown().await;

    if is_response_to(&response, &request) {
        Ok(response)
    } else {
        Err(io::Error::new(ErrorKind::InvalidData, "DNS response does not match the query"))
    }
}

/// Sends a length-prefixed DNS message in a single write (RFC 1035 section 4.2.2).
pub(crate) async fn send(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

/// Receives a length-prefixed DNS message.
pub(crate) async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut message = vec![0; usize::from(length)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}
