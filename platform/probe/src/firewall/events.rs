//! Receives nftables trace events (net/netfilter/nf_tables_trace.c), and finds the rules that affected a packet.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;

use kernel::sys::netlink::find;
use libc::NETLINK_NETFILTER;
use netlink_packet_core::NetlinkBuffer;
use netlink_sys::Socket;
use rustix::io::Errno;
use rustix::net::sockopt::set_socket_recv_buffer_size_force;

use crate::firewall::Direction;
use crate::firewall::marker::Role;

/// `NFNLGRP_NFTRACE` of linux/netfilter/nfnetlink.h.
const GROUP: u32 = 9;

/// `NFT_MSG_TRACE` in `NFNL_SUBSYS_NFTABLES`.
const TRACE_MESSAGE: u16 = (10 << 8) | 17;

/// Events wait in the socket until the trace ends. The kernel allocates this memory only as they arrive.
const RECEIVE_BUFFER_BYTES: usize = 16 << 20;

/// Ends the read loop if the namespace's owner produces events faster than they can be read.
const MAX_EVENTS: usize = 100_000;

// `nft_trace_attributes` of linux/netfilter/nf_tables.h.
const TABLE: u16 = 1;
const CHAIN: u16 = 2;
const RULE_HANDLE: u16 = 3;
const VERDICT: u16 = 5;
const ID: u16 = 6;
const NETWORK_HEADER: u16 = 8;
const TRANSPORT_HEADER: u16 = 9;
const POLICY: u16 = 16;
const VERDICT_CODE: u16 = 1;

// Verdicts of linux/netfilter.h. The upper bits hold a queue number or an errno.
const VERDICT_MASK: u32 = 0xff;
const NF_DROP: u32 = 0;
const NF_ACCEPT: u32 = 1;
const NF_QUEUE: u32 = 3;
const NFT_CONTINUE: u32 = u32::MAX;

// Offsets in the IP headers (RFC 791, RFC 8200).
const IPV4_SOURCE: usize = 12;
const IPV4_DESTINATION: usize = 16;
const IPV6_SOURCE: usize = 8;
const IPV6_DESTINATION: usize = 24;

/// A subscription to the trace events of one namespace.
pub(crate) struct Events(Socket);

/// The verdict of a rule or policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Dropped,
    /// The packet was passed to a userspace queue.
    Queued,
    /// The packet continued, in a hook where the rule may have exempted it from connection tracking.
    Passed,
}

/// A packet of a traced flow that matched a rule or reached a chain's policy.
#[derive(Debug)]
pub(crate) struct Hit {
    pub(crate) flow: usize,
    pub(crate) direction: Direction,
    pub(crate) place: Place,
    pub(crate) outcome: Outcome,
    pub(crate) hook: Option<String>,
    pub(crate) headers: Option<Headers>,
}

/// The identity of a rule, or of a chain's policy if there is no handle.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) family: &'static str,
    pub(crate) table: String,
    pub(crate) chain: String,
    pub(crate) handle: Option<u64>,
}

/// A packet's addresses and ports as a rule saw them, after any translation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Headers {
    pub(crate) source: IpAddr,
    pub(crate) destination: IpAddr,
    /// The source and destination ports. They are meaningful only for TCP and UDP.
    pub(crate) ports: Option<(u16, u16)>,
}

/// The properties of a packet that earlier events reported.
#[derive(Default)]
struct Packet {
    flow: Option<(usize, Direction)>,
    hook: Option<String>,
    headers: Option<Headers>,
}

impl Events {
    /// Subscribes in the calling thread's namespace.
    pub(crate) fn subscribe() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_NETFILTER)?;
        socket.bind_auto()?;
        // This fails in a user namespace. The default size still holds a probe's events.
        let _ = set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER_BYTES);
        socket.set_nonblocking(true)?;
        socket.add_membership(GROUP)?;
        Ok(Self(socket))
    }

    /// Returns the distinct hits of the packets that `marker_table` marked, and whether all events were received.
    pub(crate) fn hits(self, marker_table: &str) -> io::Result<(Vec<Hit>, bool)> {
        let mut packets = HashMap::new();
        let mut hits = Vec::<Hit>::new();
        let mut complete = true;
        let mut datagram = [0; 8192];

        for _ in 0..MAX_EVENTS {
            let length = match self.0.recv(&mut datagram, 0) {
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok((hits, complete)),
                Err(error) if Errno::from_io_error(&error) == Some(Errno::NOBUFS) => {
                    complete = false;
                    continue;
                }
                Err(error) => return Err(error),
            };

            let Some(new) = follow(&datagram[..length], marker_table, &mut packets) else { continue };
            if !hits.iter().any(|old| (old.flow, old.direction, &old.place) == (new.flow, new.direction, &new.place)) {
                hits.push(new);
            }
        }
        Ok((hits, false))
    }
}

/// Records one event in `packets`, and returns the hit that it reports, if any.
fn follow(datagram: &[u8], marker_table: &str, packets: &mut HashMap<u32, Packet>) -> Option<Hit> {
    let message = NetlinkBuffer::new(datagram).ok()?;
    if message.message_type() != TRACE_MESSAGE {
        return None;
    }

    // The payload starts with `struct nfgenmsg`.
    let [family, _, _, _, attributes @ ..] = message.payload() else { return None };
    let table = text(attributes, TABLE)?;
    let chain = text(attributes, CHAIN)?;

    let packet_id = number(attributes, ID)?;
    let packet = packets.entry(packet_id).or_default();
    // Only the first event of each base chain includes the headers.
    packet.headers = headers(attributes).or(packet.headers);
    if table == marker_table {
        match Role::of(&chain)? {
            Role::Flow(index, direction) => packet.flow = Some((index, direction)),
            Role::Hook(hook) => packet.hook = Some(hook.to_owned()),
        }
        return None;
    }

    let (flow, direction) = packet.flow?;
    let (verdict, handle) = verdict_and_handle(attributes)?;
    let place = Place { family: family_name(*family)?, table, chain, handle };
    let is_before_conntrack = matches!(packet.hook.as_deref(), Some("prerouting" | "output"));
    let outcome = match (verdict, verdict & VERDICT_MASK) {
        (_, NF_DROP) => Outcome::Dropped,
        (_, NF_QUEUE) => Outcome::Queued,
        (NFT_CONTINUE | NF_ACCEPT, _) if is_before_conntrack && handle.is_some() => Outcome::Passed,
        _ => return None,
    };
    Some(Hit { flow, direction, place, outcome, hook: packet.hook.clone(), headers: packet.headers })
}

/// Returns an event's verdict, and the rule's handle unless the verdict is a chain's policy.
fn verdict_and_handle(attributes: &[u8]) -> Option<(u32, Option<u64>)> {
    if let Some(policy) = number(attributes, POLICY) {
        return Some((policy, None));
    }

    let handle = find(attributes, RULE_HANDLE)?;
    let handle = handle.try_into().ok().map(u64::from_be_bytes)?;
    let verdict = find(attributes, VERDICT)?;
    let code = number(verdict, VERDICT_CODE)?;
    Some((code, Some(handle)))
}

/// Returns the nftables name of an `NFPROTO_*` constant.
fn family_name(family: u8) -> Option<&'static str> {
    match family {
        1 => Some("inet"),
        2 => Some("ip"),
        3 => Some("arp"),
        5 => Some("netdev"),
        7 => Some("bridge"),
        10 => Some("ip6"),
        _ => None,
    }
}

fn headers(attributes: &[u8]) -> Option<Headers> {
    let header = find(attributes, NETWORK_HEADER)?;
    let version = header.first()? >> 4;
    let (source, destination) = match version {
        4 => (ipv4_at(header, IPV4_SOURCE)?, ipv4_at(header, IPV4_DESTINATION)?),
        6 => (ipv6_at(header, IPV6_SOURCE)?, ipv6_at(header, IPV6_DESTINATION)?),
        _ => return None,
    };

    let ports = find(attributes, TRANSPORT_HEADER).and_then(<[u8]>::first_chunk::<4>);
    let ports = ports.map(|&[a, b, c, d]| (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])));
    Some(Headers { source, destination, ports })
}

fn ipv4_at(header: &[u8], offset: usize) -> Option<IpAddr> {
    let rest = header.get(offset..)?;
    rest.first_chunk::<4>().copied().map(IpAddr::from)
}

fn ipv6_at(header: &[u8], offset: usize) -> Option<IpAddr> {
    let rest = header.get(offset..)?;
    rest.first_chunk::<16>().copied().map(IpAddr::from)
}

fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    let value = find(attributes, kind)?;
    value.try_into().ok().map(u32::from_be_bytes)
}

fn text(attributes: &[u8], kind: u16) -> Option<String> {
    let value = find(attributes, kind)?;
    let without_nul = value.strip_suffix(&[0])?;
    Some(String::from_utf8_lossy(without_nul).into_owned())
}
