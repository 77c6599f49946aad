//! Looks up names from inside a container, with the server in its resolv.conf.

use std::net::{IpAddr, Ipv4Addr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};
use std::{io, thread};

use super::lab::Container;
use crate::Error;

/// The number of lookups in a sample.
const LOOKUPS: u32 = 10;

const TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for a container that may not be reachable yet, before the next attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Times one lookup. Fails if any gets no address.
pub(super) fn time(client: &Container, name: &str) -> Result<Duration, Error> {
    let query = query(name);
    client.netns.enter(|| {
        let started = Instant::now();
        for _ in 0..LOOKUPS {
            resolve(client.resolver, &query).map_err(Error::io(format!("look up {name}")))?;
        }
        Ok(started.elapsed() / LOOKUPS)
    })?
}

/// Waits until `client` can connect to port 80 of `name`, and returns the address.
pub(super) fn reach(client: &Container, name: &str) -> Result<IpAddr, Error> {
    let query = query(name);
    let started = Instant::now();
    loop {
        let result = client.netns.enter(|| connect(client.resolver, &query))?;
        if result.is_ok() || started.elapsed() > TIMEOUT {
            return result.map_err(Error::io(format!("connect to {name}")));
        }
        thread::sleep(RETRY_INTERVAL);
    }
}

fn connect(resolver: IpAddr, query: &[u8]) -> io::Result<IpAddr> {
    let address = resolve(resolver, query)?;
    TcpStream::connect_timeout(&(address, 80).into(), CONNECT_TIMEOUT)?;
    Ok(address)
}

/// Builds a recursive query for an A record (RFC 1035 section 4.1).
pub(super) fn query(name: &str) -> Vec<u8> {
    let mut query = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        query.push(label.len() as u8);
        query.extend(label.as_bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    query
}

/// Sends a query from a new socket, as the C libraries do.
fn resolve(resolver: IpAddr, query: &[u8]) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect((resolver, 53))?;
    socket.send(query)?;

    let mut response = [0; 512];
    let length = socket.recv(&mut response)?;
    // A response with one answer and no other records ends with the address.
    match response[..length] {
        [_, _, _, _, 0, 1, 0, 1, 0, 0, 0, 0, .., a, b, c, d] => Ok([a, b, c, d].into()),
        _ => Err(io::Error::other("the response does not have exactly one record")),
    }
}
