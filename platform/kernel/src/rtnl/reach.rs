//! Route lookups and ICMP echo probes from the host.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use packet::icmp::Echo;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketAddrAny, SocketFlags, SocketType, connect, ipproto, recv,
    send, socket_with,
};

use super::socket::Socket;
use super::{links, observe, routes};
use crate::{Error, Limit, RouteTo};

/// The number of echo requests sent within a probe's timeout.
const ATTEMPTS: u32 = 3;

pub(super) fn route_to(socket: &mut Socket, address: IpAddr) -> Result<Option<RouteTo>, Error> {
    let op = || format!("route get {address}");
    let response = match socket.get(routes::get(address), routes::read_lookup) {
        // There is no route, or the route is `unreachable`, `prohibit` or `blackhole`.
        Err(error) if matches!(error.errno, libc::ENETUNREACH | libc::EHOSTUNREACH | libc::EACCES | libc::EINVAL) => {
            return Ok(None);
        }
        response => response.map_err(|error| error.with_op(op()))?,
    };
    let Some(response) = response else { return Ok(None) };

    let link = match socket.get(links::get_index(response.link), observe::read_link) {
        // The link was deleted after the route lookup.
        Err(error) if error.errno == libc::ENODEV => None,
        link => link.map_err(|error| error.with_op(op()))?,
    };

    Ok(link.map(|link| RouteTo {
        link: response.link,
        name: link.name,
        via: response.via,
        source: response.source,
        mtu: response.mtu.unwrap_or(link.mtu),
        is_local: response.is_local,
    }))
}

/// Opens a raw ICMP socket in the calling thread's namespace. Ping sockets are limited to net.ipv4.ping_group_range,
/// which is often empty.
pub(super) fn open(address: IpAddr) -> Result<OwnedFd, Error> {
    let (family, protocol): (_, Protocol) = match address {
        IpAddr::V4(_) => (AddressFamily::INET, ipproto::ICMP),
        IpAddr::V6(_) => (AddressFamily::INET6, ipproto::ICMPV6),
    };
    socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(protocol))
        .map_err(|errno| Error::refused("open ICMP socket", errno.raw_os_error()))
}

/// Returns whether `address` replies to an echo request within `timeout` (RFC 792, RFC 4443 section 4.1). The
/// request is padded to `size` bytes, including the IP header.
pub(super) fn probe(socket: &OwnedFd, address: IpAddr, size: u32, timeout: Duration) -> Result<bool, Error> {
    let with_op =
        |errno: Errno| Error::refused(format!("probe {address}"), errno.raw_os_error()).limited_by(Limit::Neighbors);
    // A connected socket receives packets only from this address.
    match connect(socket, &SocketAddrAny::from(SocketAddr::new(address, 0))) {
        Err(errno) if is_unreachable(errno) => return Ok(false),
        connected => connected.map_err(with_op)?,
    }

    let start = Instant::now();
    for number in 0..ATTEMPTS {
        let request = echo(address, number as u16, size);
        match send(socket, &request, SendFlags::empty()) {
            Ok(_) => {}
            // `send` may report an error caused by an earlier request.
            Err(errno) if is_unreachable(errno) => {}
            Err(errno) => return Err(with_op(errno)),
        }
        let until = start + timeout * (number + 1) / ATTEMPTS;
        if await_reply(socket, address, size, until).map_err(with_op)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_unreachable(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::NETUNREACH | Errno::HOSTUNREACH | Errno::NETDOWN | Errno::HOSTDOWN | Errno::ACCESS | Errno::PERM
    )
}

/// Returns the echo payload that identifies this process. The 16-bit ICMP identifier is too small for a PID.
fn echo_payload() -> [u8; 12] {
    let mut payload = [0; 12];
    payload[..8].copy_from_slice(b"trunklin");
    payload[8..].copy_from_slice(&std::process::id().to_be_bytes());
    payload
}

/// Returns the identifier of requests of `size` bytes. A raw socket also receives the replies to concurrent probes.
fn identifier(size: u32) -> u16 {
    size as u16
}

fn echo(address: IpAddr, number: u16, size: u32) -> Vec<u8> {
    Echo { id: identifier(size), sequence: number, data: &echo_payload() }.request(address, size)
}

/// Waits for an echo reply. Returns `false` if none arrives by `until`.
fn await_reply(socket: &OwnedFd, address: IpAddr, size: u32, until: Instant) -> Result<bool, Errno> {
    let mut buffer = [0; 1500];
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let timeout = Timespec { tv_sec: left.as_secs() as i64, tv_nsec: i64::from(left.subsec_nanos()) };
        let mut ready = [PollFd::new(socket, PollFlags::IN)];
        match poll(&mut ready, Some(&timeout)) {
            Ok(0) => return Ok(false),
            Ok(_) => {}
            Err(Errno::INTR) => continue,
            Err(errno) => return Err(errno),
        }

        match recv(socket, &mut buffer, RecvFlags::DONTWAIT) {
            Ok((length, _)) if is_reply(address, size, buffer.get(..length).unwrap_or_default()) => return Ok(true),
            Ok(_) | Err(Errno::AGAIN | Errno::INTR) => {}
            // Keep waiting after an ICMP error, because a reply may still arrive.
            Err(errno) if is_unreachable(errno) => {}
            Err(errno) => return Err(errno),
        }
    }
}

/// Returns whether `packet` is the reply to this process's request of `size`. IPv4 packets include the IP header.
pub(super) fn is_reply(address: IpAddr, size: u32, packet: &[u8]) -> bool {
    Echo::parse_reply(address, packet)
        .is_some_and(|reply| reply.id == identifier(size) && reply.data.starts_with(&echo_payload()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_reply_accepts_only_replies_to_this_process() {
        for (address, reply) in [("192.0.2.1", 0), ("2001:db8::1", 129)] {
            let address: IpAddr = address.parse().unwrap();
            let request = match address {
                IpAddr::V4(to) => packet::icmp::unfragmentable(to, 64, &echo(address, 1, 0)),
                IpAddr::V6(_) => echo(address, 1, 0),
            };
            assert!(!is_reply(address, 0, &request));
            let at = request.len() - 20;
            let mut response = request.clone();
            response[at] = reply;
            assert!(is_reply(address, 0, &response));
            assert!(!is_reply(address, 1400, &response));
            *response.last_mut().unwrap() ^= 1;
            assert!(!is_reply(address, 0, &response));
        }
        assert_eq!(packet::internet_checksum(&echo([192, 0, 2, 1].into(), 1, 1400)), 0);
    }
}
