//! Probes for `trunkline check`, which ask only whether something responds, and return as soon as it does.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use explain::Protocol;
use explain::observation::{Class, Flow, Link};
use explain::query::Outcome;
use hickory_proto::op::{Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RecordType};
use hickory_proto::serialize::binary::BinDecodable;
use kernel::Namespace;
use kernel::sys::PacketSocket;
use packet::UdpFrame;
use rustix::event::PollFlags;
use socket2::{Domain, SockFilter, Socket, Type};

use crate::path::decode::Decoder;
use crate::path::filter::{self, Select};
use crate::path::tap::{self, Tap};
use crate::path::{DNS_PORT, links, mdns, procfs, sending, solicit};

/// The time between repetitions of a request.
const REPEAT: Duration = Duration::from_millis(500);

/// How a DNS server responds, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DnsStatus {
    /// There is no route, or nothing listens.
    Unreachable,
    /// The sender's own firewall drops the query.
    Blocked,
    /// Nothing arrived.
    Silent,
    /// The response is SERVFAIL.
    Failed,
    /// The response has another error code.
    Refused,
    /// The server answered, or knows that the name does not exist.
    Answered,
    /// The server also knows the root zone, so it has reached the internet, although perhaps days ago.
    Public,
}

/// Lists the interfaces of a namespace.
///
/// # Errors
/// Fails if the namespace cannot be entered or read.
pub fn interfaces(namespace: &Namespace) -> io::Result<Vec<Link>> {
    namespace.run(links::list)
}

/// Lists the addresses of a namespace's listening TCP sockets.
///
/// # Errors
/// Fails if the namespace cannot be entered.
pub fn tcp_listeners(namespace: &Namespace) -> io::Result<Vec<SocketAddr>> {
    namespace.run(|| Ok(procfs::listeners(Protocol::Tcp)))
}

/// Returns whether one of the namespace's own sockets answers its connections to `server`, so that no NAT applies.
///
/// The handshake is never completed, because some servers log or even ban a client that sends no request.
///
/// # Errors
/// Fails if the namespace cannot be entered or a socket cannot be opened.
pub fn ends_in_namespace(namespace: &Namespace, server: SocketAddr) -> io::Result<bool> {
    /// `BPF_RET | BPF_K` in linux/bpf_common.h. A filter that returns 0 drops the packet.
    const RETURN: u16 = 0x06;
    /// The time that a busy kernel gets to pass a packet through the loopback interface.
    const LOOPBACK_DELAY: Duration = Duration::from_millis(50);

    namespace.run(|| {
        let socket = Socket::new(Domain::for_address(server), Type::STREAM, None)?;
        socket.attach_filter(&[SockFilter::new(RETURN, 0, 0, 0)])?;
        // This always fails, because the reply is dropped.
        let _ = socket.connect_timeout(&server.into(), LOOPBACK_DELAY);
        let client = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
        Ok(procfs::has_connection(server, client))
    })
}

/// Returns the time since the process `pid` started, unless it has exited. See `starttime` in proc_pid_stat(5).
pub fn process_age(pid: u32) -> Option<Duration> {
    /// The unit of that field on all supported architectures (`USER_HZ`).
    const TICK_MILLISECONDS: u64 = 10;

    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let ticks: u64 = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()?;
    let uptime = Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Boottime)).ok()?;
    Some(uptime.saturating_sub(Duration::from_millis(ticks * TICK_MILLISECONDS)))
}

/// Returns whether a process runs in the network namespace with this inode.
pub fn has_process(inode: u64) -> bool {
    procfs::processes().any(|pid| procfs::is_in(pid, inode))
}

/// Returns whether `target` answers ARP or neighbor discovery on the interface with this index.
///
/// # Errors
/// Fails if the interface does not exist or cannot send.
pub fn neighbor_responds(namespace: &Namespace, index: u32, target: IpAddr, limit: Duration) -> io::Result<bool> {
    let link = interfaces(namespace)?.into_iter().find(|link| link.index == index).ok_or(io::ErrorKind::NotFound)?;
    let mac = link.mac.ok_or(io::ErrorKind::Unsupported)?;
    let tap = namespace.run(|| Tap::open(index, Decoder { select: Select::Neighbors, protocol: Protocol::Icmp }))?;

    let deadline = Instant::now() + limit;
    let mut next_send = Instant::now();
    loop {
        if Instant::now() >= next_send {
            next_send = Instant::now() + REPEAT;
            for frame in solicit::requests(&link, mac, target) {
                tap.socket.send(index, &frame)?;
            }
        }

        let seen = tap.read_until(deadline.min(next_send));
        if seen.iter().any(|seen| !seen.outgoing && seen.class == Class::Advert(target)) {
            return Ok(true);
        }
        if Instant::now() >= deadline {
            return Ok(false);
        }
    }
}

/// Returns whether the destination accepts or resets a TCP connection.
///
/// # Errors
/// Fails if the namespace cannot be entered or a socket cannot be opened.
pub fn tcp_responds(namespace: &Namespace, flow: &Flow, limit: Duration) -> io::Result<bool> {
    namespace.run(|| {
        // The socket reports a firewall's ICMP error just like a reset.
        let tap = Tap::open(0, Decoder { select: Select::Probe(flow.mark), protocol: Protocol::Tcp })?;
        let outcome = sending::send(flow, limit)?;
        Ok(outcome == Outcome::Completed || tap.read().iter().any(|seen| !seen.outgoing && seen.class == Class::Reset))
    })
}

/// Sends queries that a forwarder passes on, and that a resolver can answer without the internet.
pub fn dns_status(namespace: &Namespace, server: IpAddr, limit: Duration) -> DnsStatus {
    // Resolvers serve the reverse zone of the loopback address themselves (RFC 6303), and cache the root's servers.
    let queries = vec![query(Name::from(Ipv4Addr::LOCALHOST), RecordType::PTR), query(Name::root(), RecordType::NS)];
    match namespace.run(|| query_status(server, queries, limit)) {
        Ok(status) => status,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => DnsStatus::Blocked,
        Err(_) => DnsStatus::Unreachable,
    }
}

/// Returns how `server` responds to a random public name, which it cannot have cached.
///
/// # Errors
/// Fails if the namespace cannot be entered or the query cannot be sent.
pub fn uncached_status(namespace: &Namespace, server: IpAddr, limit: Duration) -> io::Result<DnsStatus> {
    // Unlike other reserved domains, this one is resolved normally (RFC 6761 section 6.5).
    let text = format!("check-{:08x}.example.com.", getrandom::u32().unwrap_or_default());
    let name = Name::from_ascii(text).map_err(|error| io::Error::other(error.to_string()))?;
    namespace.run(|| query_status(server, vec![query(name, RecordType::A)], limit))
}

/// Returns whether `server` responds to a query that it does not forward, and so needs no internet access for.
pub fn dns_responds(namespace: &Namespace, server: IpAddr, limit: Duration) -> bool {
    // dnsmasq forwards even `localhost` unless its hosts file has it, but not this name (RFC 4892 section 2.2).
    let mut version = query(Name::from_ascii("version.bind.").unwrap_or_default(), RecordType::TXT);
    for question in &mut version.queries {
        question.set_query_class(DNSClass::CH);
    }
    let localhost = query(Name::from_ascii("localhost.").unwrap_or_default(), RecordType::A);
    // Servers reject this operation themselves.
    let mut status = query(Name::root(), RecordType::NS);
    status.metadata.op_code = OpCode::Status;

    let best = namespace.run(|| query_status(server, vec![version, localhost, status], limit));
    best.is_ok_and(|best| best >= DnsStatus::Failed)
}

/// Sends a one-shot multicast DNS query for `label` from the address `source`. Returns the addresses of that family in
/// the first response, or none after `limit`.
///
/// The query bypasses the namespace's routes and firewall, which do not affect those of other devices either.
///
/// # Errors
/// Fails if the namespace cannot be entered or the query cannot be sent.
pub fn mdns_addresses(namespace: &Namespace, source: IpAddr, label: &str, limit: Duration) -> io::Result<Vec<IpAddr>> {
    let query = dns_core::mdns::one_shot_query(label, source.is_ipv6()).ok_or(io::ErrorKind::InvalidInput)?;
    let has_source = |link: &Link| link.addresses.iter().any(|own| own.addr() == source);
    let link = interfaces(namespace)?.into_iter().find(has_source).ok_or(io::ErrorKind::AddrNotAvailable)?;
    // This keeps the response from reaching another program.
    let reserved = namespace.run(|| UdpSocket::bind((source, 0)))?;
    let client = reserved.local_addr()?;
    let request = mdns::frame(&link, client, &query)?;

    let socket = namespace.run(PacketSocket::open)?;
    socket.listen(link.index, filter::untruncated(Select::Probe(client.port())))?;
    let deadline = Instant::now() + limit;
    let mut buffer = [0; 2048];
    while Instant::now() < deadline {
        socket.send(link.index, &request)?;
        let next_send = deadline.min(Instant::now() + REPEAT);
        while Instant::now() < next_send && tap::wait(&socket, PollFlags::IN, next_send) {
            if let Some(response) = UdpFrame::parse(socket.receive(&mut buffer)?.bytes)
                && dns_core::is_response_to(response.payload, &query)
            {
                return Ok(dns_core::answered_addresses(response.payload));
            }
        }
    }
    Ok(Vec::new())
}

fn query_status(server: IpAddr, mut pending: Vec<Message>, limit: Duration) -> io::Result<DnsStatus> {
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((server, DNS_PORT))?;
    socket.set_nonblocking(true)?;

    let mut deadline = Instant::now() + limit;
    let mut next_send = Instant::now();
    let mut best = DnsStatus::Silent;
    loop {
        if Instant::now() >= next_send {
            next_send = Instant::now() + REPEAT;
            for message in &pending {
                socket.send(&message.to_vec().map_err(|error| io::Error::other(error.to_string()))?)?;
            }
        }

        if let Some(response) = receive(&socket, deadline.min(next_send))?
            && let Some(index) = pending.iter().position(|query| query.metadata.id == response.metadata.id)
        {
            let is_root = pending.remove(index).queries.iter().any(|asked| asked.name().is_root());
            best = best.max(match response.metadata.response_code {
                ResponseCode::NoError if is_root => DnsStatus::Public,
                ResponseCode::NoError | ResponseCode::NXDomain => DnsStatus::Answered,
                ResponseCode::ServFail => DnsStatus::Failed,
                _ => DnsStatus::Refused,
            });
            if best == DnsStatus::Answered {
                // Without the internet, the other answer may never come.
                next_send = Instant::now() + REPEAT;
                deadline = deadline.min(next_send);
            }
        }
        if best == DnsStatus::Public || pending.is_empty() || Instant::now() >= deadline {
            return Ok(best);
        }
    }
}

fn query(name: Name, kind: RecordType) -> Message {
    let mut message = Message::new(getrandom::u32().unwrap_or_default() as u16, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name, kind));
    message
}

/// Returns the header of the next response. The rest is not decoded, because a container can choose the server.
fn receive(socket: &UdpSocket, deadline: Instant) -> io::Result<Option<Header>> {
    tap::wait(socket, PollFlags::IN, deadline);
    let mut buffer = [0; 4096];
    match socket.recv(&mut buffer) {
        Ok(length) => Ok(Header::from_bytes(&buffer[..length]).ok()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(error),
    }
}
