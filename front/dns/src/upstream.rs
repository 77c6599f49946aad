//! Other name servers, for what is none of our names.

use crate::config::{Server, resolv_conf};
use names::{Domain, answers, asked_name};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// How long one server may take, and how many are tried: a resolver gives up after 5 seconds (resolv.conf(5)).
const PATIENCE: Duration = Duration::from_millis(1500);
const TRIES: usize = 3;

/// How long what the host's file says is believed.
const FRESH: Duration = Duration::from_secs(2);

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// The longest message (RFC 1035 section 4.2.2).
const LONGEST: usize = 65_535;

/// The servers that others are asked by.
pub(crate) struct Upstream {
    given: Vec<Server>,
    /// The host's own, and when they were read.
    hosts: Mutex<Option<(Instant, Vec<SocketAddr>)>>,
    /// Which of several is asked first: one that did not answer is not, for a while.
    first: AtomicUsize,
}

impl Upstream {
    pub(crate) fn new(given: &[Server]) -> Self {
        Self { given: given.to_vec(), hosts: Mutex::default(), first: AtomicUsize::new(0) }
    }

    /// The servers for a name: those of the longest domain that has it, or those for everything.
    fn servers(&self, name: &str) -> Vec<SocketAddr> {
        let has_it = |domain: &&Domain| domain.contains(name);
        let domains = self.given.iter().filter_map(|server| server.domain.as_ref()).filter(has_it);
        let domain = domains.max_by_key(|domain| domain.as_str().len());
        let given = self.given.iter().filter(|server| server.domain.as_ref() == domain);
        let given: Vec<SocketAddr> = given.map(|server| server.address).collect();
        if given.is_empty() { self.hosts() } else { given }
    }

    fn hosts(&self) -> Vec<SocketAddr> {
        let mut known = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, servers)) = known.as_ref().filter(|(at, _)| at.elapsed() < FRESH) {
            return servers.clone();
        }
        let servers = std::fs::read_to_string(RESOLV_CONF).map(|text| resolv_conf(&text)).unwrap_or_default();
        *known = Some((Instant::now(), servers.clone()));
        servers
    }

    /// The answer of other servers, in the same way as the question came; none if none answers.
    pub(crate) async fn ask(&self, question: &[u8], stream: bool) -> Option<Vec<u8>> {
        let servers = self.servers(&asked_name(question).unwrap_or_default());
        let first = self.first.load(Ordering::Relaxed);
        for turn in first..first + TRIES {
            let server = *servers.get(turn % servers.len().max(1))?;
            let asked = async { if stream { by_tcp(server, question).await } else { by_udp(server, question).await } };
            match timeout(PATIENCE, asked).await {
                Ok(Ok(answer)) => return Some(answer),
                Ok(Err(error)) => tracing::debug!(%server, %error, "failed to query the upstream DNS server"),
                Err(_) => tracing::debug!(%server, "upstream DNS server timed out"),
            }
            self.first.store((turn + 1) % servers.len().max(1), Ordering::Relaxed);
        }
        None
    }
}

/// The question under another number: that and the port are what a forger would have to guess (RFC 5452).
fn renumbered(question: &[u8]) -> io::Result<Vec<u8>> {
    let number = getrandom::u32().map_err(io::Error::other)?;
    let mut question = question.to_vec();
    question.iter_mut().zip(number.to_be_bytes()).take(2).for_each(|(to, from)| *to = from);
    Ok(question)
}

/// An answer under the number that the asker gave.
fn numbered_as(mut answer: Vec<u8>, question: &[u8]) -> Vec<u8> {
    answer.iter_mut().zip(question).take(2).for_each(|(to, from)| *to = *from);
    answer
}

async fn by_udp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let own = if server.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind::<SocketAddr>(own).await?;
    socket.connect(server).await?;
    let asked = renumbered(question)?;
    socket.send(&asked).await?;
    let mut buffer = vec![0; LONGEST];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if answers(&buffer[..length], &asked) {
            buffer.truncate(length);
            return Ok(numbered_as(buffer, question));
        }
    }
}

async fn by_tcp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let asked = renumbered(question)?;
    send(&mut stream, &asked).await?;
    let answer = receive(&mut stream).await?;
    match answers(&answer, &asked) {
        true => Ok(numbered_as(answer, question)),
        false => Err(io::Error::new(io::ErrorKind::InvalidData, "DNS response does not match the query")),
    }
}

/// Sends a message with its length before it (RFC 1035 section 4.2.2), in one piece.
pub(crate) async fn send(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

/// Receives a message by its length.
pub(crate) async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_domain_says_whom_to_ask() {
        let given = ["10.0.0.1", "10.0.0.2", "corp=10.0.0.3", "lab.corp=10.0.0.4"].map(|text| text.parse().unwrap());
        let upstream = Upstream::new(&given);
        for (name, last) in [("a.com", &[1, 2][..]), ("a.corp", &[3]), ("corp", &[3]), ("a.lab.corp", &[4])] {
            let servers: Vec<SocketAddr> = last.iter().map(|n| SocketAddr::from(([10, 0, 0, *n], 53))).collect();
            assert_eq!(upstream.servers(name), servers, "{name}");
        }
    }
}
