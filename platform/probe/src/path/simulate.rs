//! Makes a container receive a probe from a source that Trunkline cannot send from.
//!
//! A macvlan or ipvlan interface in bridge mode receives the frames that it sends to its own MAC address
//! (`macvlan_queue_xmit`, `ipvlan_xmit_mode_l2`). The request therefore never leaves the host, and only the
//! container's genuine reply does.

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use explain::Protocol;
use explain::observation::{Class, Flow, Link};
use explain::query::Outcome;
use packet::Envelope;

use crate::path::decode::Decoder;
use crate::path::filter::Select;
use crate::path::links;
use crate::path::tap::Tap;

const HOP_LIMIT: u8 = 64;
const SEQUENCE: u16 = 1;

/// Delivers the request, and waits until the container sends its response.
pub(crate) fn receive(flow: &Flow, limit: Duration) -> io::Result<Outcome> {
    let unsupported = || io::Error::new(io::ErrorKind::Unsupported, "the interface cannot receive its own frames");
    let links = links::list()?;
    let link = links.into_iter().find(|link| can_loop(link, flow.destination.ip())).ok_or_else(unsupported)?;
    let source = flow
        .source
        .filter(|source| source.is_ipv4() == flow.destination.is_ipv4() && !source.is_multicast())
        .ok_or_else(unsupported)?;
    let mac = link.mac.ok_or_else(unsupported)?;

    let destination = flow.destination.ip();
    let envelope = Envelope { source_mac: mac, destination_mac: mac, source, destination, hop_limit: HOP_LIMIT };
    let ports = [flow.mark, flow.destination.port()];
    let request = match flow.protocol {
        Protocol::Tcp => envelope.tcp_syn(ports, SEQUENCE.into()),
        Protocol::Udp => envelope.udp(ports, &[]),
        Protocol::Icmp => envelope.echo_request(flow.mark, SEQUENCE),
    };

    let tap = Tap::open(link.index, Decoder { select: Select::Probe(flow.mark), protocol: flow.protocol })?;
    if let Err(error) = tap.socket.send(link.index, &request) {
        return Ok(Outcome::Error(error.to_string()));
    }

    let deadline = Instant::now() + limit;
    let mut response = None;
    while response.is_none() && Instant::now() < deadline {
        response = tap.read_until(deadline).into_iter().find(|seen| seen.outgoing && seen.class != Class::Request);
    }

    if flow.protocol == Protocol::Tcp {
        // Remove the half-open connection. The SYN has consumed one sequence number.
        let _ = tap.socket.send(link.index, &envelope.tcp_reset(ports, u32::from(SEQUENCE) + 1));
    }
    Ok(match response.map(|seen| seen.class) {
        Some(Class::Reply) => Outcome::Completed,
        Some(_) => Outcome::Refused,
        None => Outcome::Silent,
    })
}

/// Returns whether `link` has `address` and receives the frames that it sends to itself.
fn can_loop(link: &Link, address: IpAddr) -> bool {
    let has_address = link.addresses.iter().any(|own| own.addr() == address);
    has_address && matches!(link.kind.as_str(), "macvlan" | "ipvlan") && link.isolation.is_none()
}
