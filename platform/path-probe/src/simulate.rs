//! Makes a container receive a probe from a source that Trunkline cannot send from.
//!
//! A macvlan or ipvlan interface in bridge mode receives the frames that it sends to its own MAC address
//! (`macvlan_queue_xmit`, `ipvlan_xmit_mode_l2`). The request therefore never leaves the host, and only the
//! container's genuine reply does.

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use model::MacAddr;
use explain::Protocol;
use explain::observation::{Class, Flow, Link};
use explain::query::Outcome;
use packet::{ethertype, internet_checksum};

use crate::decode::{Decoder, RST, SYN};
use crate::filter::Select;
use crate::tap::Tap;
use crate::wire::{icmp, icmpv6, ipv4, ipv6, put_half, tcp, udp};
use crate::{decode, links, wire};

const HOP_LIMIT: u8 = 64;
const TCP_WINDOW: u16 = 4096;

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

    let tap = Tap::open(link.index, Decoder { select: Select::Probe(flow.mark), protocol: flow.protocol })?;
    if let Err(error) = tap.socket.send(link.index, &frame(flow, source, mac, SYN)) {
        return Ok(Outcome::Error(error.to_string()));
    }

    let deadline = Instant::now() + limit;
    let mut response = None;
    while response.is_none() && Instant::now() < deadline {
        response = tap.read_until(deadline).into_iter().find(|seen| seen.outgoing && seen.class != Class::Request);
    }

    if flow.protocol == Protocol::Tcp {
        // Remove the half-open connection.
        let _ = tap.socket.send(link.index, &frame(flow, source, mac, RST));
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

/// Builds the request. `flags` applies only to TCP.
fn frame(flow: &Flow, source: IpAddr, mac: MacAddr, flags: u8) -> Vec<u8> {
    let is_ipv6 = source.is_ipv6();
    let (mut body, checksum_at) = match flow.protocol {
        Protocol::Tcp => (tcp_header(flow, flags), tcp::CHECKSUM),
        Protocol::Udp => (udp_header(flow), udp::CHECKSUM),
        Protocol::Icmp => {
            let kind = if is_ipv6 { icmpv6::ECHO_REQUEST } else { icmp::ECHO_REQUEST };
            let sequence = 1;
            (icmp::echo_header(kind, flow.mark, sequence), icmp::CHECKSUM)
        }
    };

    let protocol = decode::protocol_number(flow.protocol, is_ipv6);
    let length = body.len() as u8;
    let addresses = [wire::octets(source), wire::octets(flow.destination.ip())].concat();
    let has_pseudo_header = is_ipv6 || flow.protocol != Protocol::Icmp;
    let pseudo_header =
        if has_pseudo_header { [&addresses[..], &[0, protocol, 0, length]].concat() } else { Vec::new() };
    let checksum = internet_checksum(&[&pseudo_header[..], &body].concat());
    put_half(&mut body, checksum_at, checksum);

    let (kind, header) = if is_ipv6 {
        (ethertype::IPV6, ipv6_header(&addresses, protocol, length.into()))
    } else {
        (ethertype::IPV4, ipv4_header(&addresses, protocol, length.into()))
    };
    [&mac.0[..], &mac.0, &kind.to_be_bytes(), &header, &body].concat()
}

fn tcp_header(flow: &Flow, flags: u8) -> Vec<u8> {
    // The SYN consumes one sequence number.
    let sequence: u32 = if flags == SYN { 1 } else { 2 };

    let mut header = vec![0; tcp::HEADER_BYTES];
    put_half(&mut header, tcp::SOURCE_PORT, flow.mark);
    put_half(&mut header, tcp::DESTINATION_PORT, flow.destination.port());
    header[tcp::SEQUENCE..tcp::ACKNOWLEDGMENT].copy_from_slice(&sequence.to_be_bytes());
    header[tcp::DATA_OFFSET] = tcp::WITHOUT_OPTIONS;
    header[tcp::FLAGS] = flags;
    put_half(&mut header, tcp::WINDOW, TCP_WINDOW);
    header
}

fn udp_header(flow: &Flow) -> Vec<u8> {
    let mut header = vec![0; udp::HEADER_BYTES];
    put_half(&mut header, udp::SOURCE_PORT, flow.mark);
    put_half(&mut header, udp::DESTINATION_PORT, flow.destination.port());
    put_half(&mut header, udp::LENGTH, udp::HEADER_BYTES as u16);
    header
}

/// Builds an IPv4 header. `addresses` holds the source and then the destination.
pub(crate) fn ipv4_header(addresses: &[u8], protocol: u8, payload_length: u16) -> Vec<u8> {
    let mut header = vec![0; ipv4::SOURCE];
    header[0] = ipv4::VERSION_AND_LENGTH;
    put_half(&mut header, ipv4::TOTAL_LENGTH, ipv4::HEADER_BYTES as u16 + payload_length);
    put_half(&mut header, ipv4::FRAGMENT, ipv4::DONT_FRAGMENT);
    header[ipv4::TTL] = HOP_LIMIT;
    header[ipv4::PROTOCOL] = protocol;
    header.extend_from_slice(addresses);

    let checksum = internet_checksum(&header);
    put_half(&mut header, ipv4::CHECKSUM, checksum);
    header
}

/// Builds an IPv6 header. `addresses` holds the source and then the destination.
fn ipv6_header(addresses: &[u8], protocol: u8, payload_length: u16) -> Vec<u8> {
    let mut header = vec![0; ipv6::SOURCE];
    header[0] = ipv6::VERSION;
    put_half(&mut header, ipv6::PAYLOAD_LENGTH, payload_length);
    header[ipv6::NEXT_HEADER] = protocol;
    header[ipv6::HOP_LIMIT] = HOP_LIMIT;
    header.extend_from_slice(addresses);
    header
}
