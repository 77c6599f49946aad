//! Makes a container receive a probe from a source that Trunkline cannot send from.
//!
//! The frame comes from the DNS server's interface on the same parent, so it passes the container's guard and policies
//! like one from the LAN. Without that interface, the container sends it to its own MAC address (`macvlan_queue_xmit`,
//! `ipvlan_xmit_mode_l2`). Either way, the request never leaves the host, and only the container's genuine reply does.

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use explain::Protocol;
use explain::observation::{Class, Flow, Link};
use explain::query::Outcome;
use kernel::sys::PacketSocket;
use model::MacAddr;
use packet::Envelope;

use crate::path::decode::Decoder;
use crate::path::filter::Select;
use crate::path::links;
use crate::path::sending::REPEAT;
use crate::path::tap::Tap;

const HOP_LIMIT: u8 = 64;
const SEQUENCE: u16 = 1;

/// Another interface on the container's parent.
pub(crate) struct Sibling {
    socket: PacketSocket,
    index: u32,
    mac: MacAddr,
}

impl Sibling {
    /// Opens the DNS server's interface in the calling thread's namespace.
    pub(crate) fn open() -> io::Result<Self> {
        let socket = PacketSocket::open()?;
        let interface = socket.interface(plan::dns::LINK)?;
        Ok(Self { socket, index: interface.index, mac: interface.mac })
    }
}

/// Delivers the request, and waits until the container sends its response. `is_unused` is whether no device has the
/// source address.
pub(crate) fn receive(flow: &Flow, sibling: Option<&Sibling>, is_unused: bool, limit: Duration) -> io::Result<Outcome> {
    let unsupported = || io::Error::new(io::ErrorKind::Unsupported, "the interface cannot receive its own frames");
    let links = links::list()?;
    let destination = flow.destination.ip();
    let link = links.into_iter().find(|link| link.addresses.iter().any(|own| own.addr() == destination));
    let link = link.filter(|link| sibling.is_some() || can_loop(link)).ok_or_else(unsupported)?;
    let source = flow
        .source
        .filter(|source| source.is_ipv4() == flow.destination.is_ipv4() && !source.is_multicast())
        .ok_or_else(unsupported)?;
    let mac = link.mac.ok_or_else(unsupported)?;

    let source_mac = sibling.map_or(mac, |sibling| sibling.mac);
    let envelope = Envelope { source_mac, destination_mac: mac, source, destination, hop_limit: HOP_LIMIT };
    let ports = [flow.mark, flow.destination.port()];
    let request = match flow.protocol {
        Protocol::Tcp => envelope.tcp_syn(ports, SEQUENCE.into()),
        Protocol::Udp => envelope.udp(ports, &[]),
        Protocol::Icmp => envelope.echo_request(flow.mark, SEQUENCE),
    };

    let tap = Tap::open(link.index, Decoder { select: Select::Probe(flow.mark), protocol: flow.protocol })?;
    let (socket, index) = sibling.map_or((&tap.socket, link.index), |sibling| (&sibling.socket, sibling.index));

    // One reply can vanish without a trace: if the kernel has already sent its last ARP request for a silent next hop,
    // it queues the reply, and soon discards it with the neighbor entry. Repeat the request like that of a real probe,
    // so that the kernel starts over while the watch can see it.
    let deadline = Instant::now() + limit;
    let response = loop {
        if is_unused && let Some(frame) = introduction(&link, &envelope) {
            // The request reports any error.
            let _ = socket.send(index, &frame);
        }
        if let Err(error) = socket.send(index, &request) {
            return Ok(Outcome::Error(error.to_string()));
        }

        let response = await_response(&tap, deadline.min(Instant::now() + REPEAT));
        if response.is_some() || Instant::now() >= deadline {
            break response;
        }
    };

    // Without a connection, a stateful firewall would drop the reset, and its trace would blame that rule.
    if flow.protocol == Protocol::Tcp && response == Some(Class::Reply) {
        // Remove the half-open connection. The SYN has consumed one sequence number.
        let _ = socket.send(index, &envelope.tcp_reset(ports, u32::from(SEQUENCE) + 1));
    }
    Ok(match response {
        Some(Class::Reply) => Outcome::Completed,
        Some(_) => Outcome::Refused,
        None => Outcome::Silent,
    })
}

/// Returns the kind of the container's first response. Reads `tap` at least once, even after `deadline`.
fn await_response(tap: &Tap, deadline: Instant) -> Option<Class> {
    loop {
        let response = tap.read_until(deadline).into_iter().find(|seen| seen.outgoing && seen.class != Class::Request);
        if response.is_some() || Instant::now() >= deadline {
            return response.map(|seen| seen.class);
        }
    }
}

/// Returns a solicitation from which the container learns where to send its reply (RFC 4861 section 7.2.3).
fn introduction(link: &Link, request: &Envelope) -> Option<Vec<u8>> {
    let (IpAddr::V6(source), IpAddr::V6(target)) = (request.source, request.destination) else { return None };
    let mut frame = packet::neighbor_solicitation(request.source_mac, source, target);
    // This keeps the frame on the host, but ipvlan would look up its multicast IP address among its interfaces.
    if link.kind != "ipvlan" {
        *frame.first_chunk_mut()? = request.destination_mac.0;
    }
    Some(frame)
}

/// Returns whether `link` receives the frames that it sends to itself.
fn can_loop(link: &Link) -> bool {
    matches!(link.kind.as_str(), "macvlan" | "ipvlan") && link.isolation.is_none()
}
