//! Sends probes from the calling thread's namespace, through ordinary sockets as an application would.
//!
//! No probe carries data that a service could act on.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};
use std::{io, thread};

use explain::Protocol;
use explain::observation::Flow;
use explain::query::Outcome;
use packet::icmp::Echo;
use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, Shutdown, SocketFlags, SocketType, ipproto, sockopt};

use crate::path::path_mtu::{self, Discovery};
use crate::path::{DNS_PORT, tap};

/// The time between repetitions of a datagram.
pub(super) const REPEAT: Duration = Duration::from_millis(300);
/// The time that a TCP peer gets to acknowledge the FIN, which allows for a delayed ACK and a retransmission.
const ACK_WAIT: Duration = Duration::from_millis(1000);
/// The time between the packets of a sample, which keeps them from filling a queue.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);
/// How long each packet of a sample waits. TCP would hide a loss by retransmitting after a second (RFC 6298).
const SAMPLE_WAIT: Duration = Duration::from_millis(900);
/// The time that a request for a neighbor's address gets to pass the watched interfaces.
const SOLICITATION_WAIT: Duration = Duration::from_millis(50);
/// The size of an echo request's IP packet, in bytes.
const ECHO_BYTES: u32 = 68;
/// A query for the root zone's name servers. A DNS server would ignore an empty datagram.
const DNS_QUERY: [u8; 17] = {
    let [high, low] = model::dns::PATH_PROBE_ID.to_be_bytes();
    [high, low, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1]
};

/// How much a probe sends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Repeats lost packets, and completes a TCP handshake.
    Full,
    SinglePacket,
}

/// Sends one probe and waits for its response.
pub(crate) fn send(flow: &Flow, limit: Duration) -> io::Result<Outcome> {
    if flow.protocol != Protocol::Icmp {
        let has_port = has_free_port(flow)?;
        if !has_port {
            return Ok(Outcome::NoFreePort);
        }
    }
    attempt(flow, limit, Mode::Full)
}

/// Sends a single packet on each flow, and waits for the responses.
pub(crate) fn sample(flows: &[Flow]) -> io::Result<Vec<Outcome>> {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for flow in flows {
            // A new thread starts in its parent's namespace.
            let sender =
                thread::Builder::new().spawn_scoped(scope, move || attempt(flow, SAMPLE_WAIT, Mode::SinglePacket))?;
            threads.push(sender);
            thread::sleep(SAMPLE_INTERVAL);
        }

        let mut outcomes = Vec::new();
        for thread in threads {
            let outcome = thread.join().map_err(|_| io::Error::other("a probe failed"))?;
            outcomes.push(outcome?);
        }
        Ok(outcomes)
    })
}

fn attempt(flow: &Flow, limit: Duration, mode: Mode) -> io::Result<Outcome> {
    let socket = open(flow)?;
    if mode == Mode::SinglePacket && flow.protocol == Protocol::Tcp {
        // This delays the handshake's last ACK, so the reset comes first and the service has nothing to accept.
        sockopt::set_tcp_quickack(&socket, false)?;
    }

    let result = exchange(&socket, flow, limit, mode);
    // The probe may have failed with a neighbor lookup whose last request preceded the watch. Another packet starts a
    // new lookup, which shows what happens to its requests, even if a qdisc drops them before any tap.
    if mode == Mode::Full && result == Err(Errno::HOSTUNREACH) {
        drop(socket);
        attempt(flow, SOLICITATION_WAIT, Mode::SinglePacket)?;
    }

    Ok(match result {
        Ok(outcome) => outcome,
        Err(Errno::CONNREFUSED) => Outcome::Refused,
        Err(Errno::ADDRINUSE) => Outcome::PortInUse,
        Err(errno) => Outcome::Error(errno.to_string()),
    })
}

/// Connects `socket`, sends the probe and waits for its response.
fn exchange(socket: &OwnedFd, flow: &Flow, limit: Duration, mode: Mode) -> Result<Outcome, Errno> {
    let deadline = Instant::now() + limit;
    connect(socket, flow)?;

    match flow.protocol {
        Protocol::Tcp if mode == Mode::SinglePacket => {
            if !tap::wait(socket, PollFlags::OUT, deadline) {
                return Ok(Outcome::Silent);
            }
            sockopt::socket_error(socket)??;
            Ok(Outcome::Completed)
        }
        Protocol::Tcp => handshake(socket, deadline),
        Protocol::Udp if flow.destination.port() == DNS_PORT => datagram(socket, &DNS_QUERY, deadline),
        Protocol::Udp => datagram(socket, &[], deadline),
        Protocol::Icmp => {
            let repeat = if mode == Mode::SinglePacket { limit } else { REPEAT };
            let (_, answered) = exchange_echoes(socket, flow, &[ECHO_BYTES], repeat, deadline)?;
            Ok(if answered.is_empty() { Outcome::Silent } else { Outcome::Completed })
        }
    }
}

/// Sends echo requests of several sizes. Returns the path MTU, and the sizes that got a reply.
pub(crate) fn echo(flow: &Flow, sizes: &[u32], limit: Duration) -> io::Result<(u32, Vec<u32>)> {
    let flow = &Flow { protocol: Protocol::Icmp, ..*flow };
    let socket = open(flow)?;
    let deadline = Instant::now() + limit;

    let connected = connect(&socket, flow);
    if connected.is_ok()
        && let Ok(result) = exchange_echoes(&socket, flow, sizes, REPEAT, deadline)
    {
        return Ok(result);
    }
    Ok((path_mtu::known(&socket, flow).unwrap_or(0), Vec::new()))
}

fn open(flow: &Flow) -> io::Result<OwnedFd> {
    if flow.destination.ip().is_multicast() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the destination is a multicast address"));
    }

    let ipv6 = flow.destination.is_ipv6();
    let (kind, protocol) = match flow.protocol {
        Protocol::Tcp => (SocketType::STREAM, ipproto::TCP),
        Protocol::Udp => (SocketType::DGRAM, ipproto::UDP),
        Protocol::Icmp => (SocketType::RAW, if ipv6 { ipproto::ICMPV6 } else { ipproto::ICMP }),
    };
    let family = if ipv6 { AddressFamily::INET6 } else { AddressFamily::INET };
    Ok(net::socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, Some(protocol))?)
}

/// Returns whether the kernel would find a source port for an application. The probe chooses its own.
fn has_free_port(flow: &Flow) -> io::Result<bool> {
    let socket = open(flow)?;
    if net::bind(&socket, &SocketAddr::new(unspecified(flow), 0)) != Err(Errno::ADDRINUSE) {
        return Ok(true);
    }

    // Unlike `bind`, a TCP `connect` can share a port with connections to other destinations.
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    Ok(!matches!(net::connect(&socket, &flow.destination), Err(Errno::ADDRNOTAVAIL | Errno::AGAIN)))
}

fn unspecified(flow: &Flow) -> IpAddr {
    if flow.destination.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

fn connect(socket: &OwnedFd, flow: &Flow) -> Result<(), Errno> {
    let port = if flow.protocol == Protocol::Icmp { 0 } else { flow.mark };
    net::bind(socket, &SocketAddr::new(flow.source.unwrap_or(unspecified(flow)), port))?;
    // Closing then resets the connection, so that no socket stays behind in the namespace.
    sockopt::set_socket_linger(socket, Some(Duration::ZERO))?;
    match net::connect(socket, &flow.destination) {
        Err(Errno::INPROGRESS) => Ok(()),
        result => result,
    }
}

fn handshake(socket: &OwnedFd, deadline: Instant) -> Result<Outcome, Errno> {
    if !tap::wait(socket, PollFlags::OUT, deadline) {
        return Ok(Outcome::Silent);
    }

    // An ICMP error also wakes the socket, and shutting down an unfinished connection would look like a reset.
    if net::getpeername(socket).is_err() {
        let was_reset = is_reset(socket)?;
        return Ok(if was_reset { Outcome::Completed } else { Outcome::Silent });
    }

    // A firewall can pass the handshake and drop the rest. An acknowledged FIN rules that out without sending data.
    let _ = net::shutdown(socket, Shutdown::Write);
    let deadline = Instant::now() + ACK_WAIT;
    loop {
        let is_done = tap::is_acknowledged(socket);
        let was_reset = is_reset(socket)?;
        if was_reset || is_done {
            return Ok(Outcome::Completed);
        }
        if Instant::now() >= deadline {
            return Ok(Outcome::Stalled);
        }
        thread::sleep(Duration::from_millis(5));
    }
}

/// Returns whether the peer has reset the connection, which a service may do right after accepting it.
fn is_reset(socket: &OwnedFd) -> Result<bool, Errno> {
    match sockopt::socket_error(socket)? {
        Ok(()) => Ok(false),
        Err(Errno::CONNRESET | Errno::PIPE) => Ok(true),
        Err(errno) => Err(errno),
    }
}

fn datagram(socket: &OwnedFd, payload: &[u8], deadline: Instant) -> Result<Outcome, Errno> {
    while Instant::now() < deadline {
        net::send(socket, payload, SendFlags::empty())?;
        if tap::wait(socket, PollFlags::IN, deadline.min(Instant::now() + SAMPLE_WAIT)) {
            net::recv(socket, &mut [0u8; 1][..], RecvFlags::empty())?;
            return Ok(Outcome::Completed);
        }
    }
    Ok(Outcome::Silent)
}

/// Repeats the unanswered requests until `deadline`. Each request's sequence number is its size.
fn exchange_echoes(
    socket: &OwnedFd,
    flow: &Flow,
    sizes: &[u32],
    repeat: Duration,
    deadline: Instant,
) -> Result<(u32, Vec<u32>), Errno> {
    let mut discovery = Discovery::start(socket, flow)?;
    let mut mtu = discovery.mtu()?;
    let mut answered = Vec::new();
    let mut next_send = Instant::now();
    loop {
        let reported = discovery.mtu()?;
        if reported < mtu {
            mtu = reported;
            next_send = Instant::now();
        }

        let pending: Vec<u32> =
            sizes.iter().map(|size| mtu.min(*size)).filter(|size| !answered.contains(size)).collect();
        if pending.is_empty() || Instant::now() >= deadline {
            return Ok((mtu, answered));
        }

        if Instant::now() >= next_send {
            next_send = Instant::now() + repeat;
            for size in pending {
                // A firewall may stop only some sizes.
                let result = discovery.send(&echo_request(flow, size));
                if let Err(errno) = result
                    && sizes.len() == 1
                {
                    tolerate(errno)?;
                }
            }
        }

        if tap::wait(socket, PollFlags::IN, deadline.min(next_send)) {
            let mut buffer = [0u8; 128];
            match net::recv(socket, &mut buffer[..], RecvFlags::empty()) {
                Ok((length, _)) => {
                    if let Some(size) = echo_reply(flow, &buffer[..length]) {
                        answered.push(size);
                    }
                }
                Err(errno) => tolerate(errno)?,
            }
        }
    }
}

fn tolerate(errno: Errno) -> Result<(), Errno> {
    if matches!(errno, Errno::MSGSIZE | Errno::AGAIN | Errno::NOBUFS) { Ok(()) } else { Err(errno) }
}

/// Builds an echo request for an IP packet of `size` bytes.
fn echo_request(flow: &Flow, size: u32) -> Vec<u8> {
    Echo { id: flow.mark, sequence: size as u16, data: &[] }.request(flow.destination.ip(), size)
}

/// Returns the sequence number of a reply to the probe.
fn echo_reply(flow: &Flow, bytes: &[u8]) -> Option<u32> {
    let reply = Echo::parse_reply(flow.destination.ip(), bytes)?;
    (reply.id == flow.mark).then_some(reply.sequence.into())
}
