//! Looks up a `.local` name with a one-shot multicast query (RFC 6762 section 5.1).
//!
//! Responses come from other addresses than the group's, so a stateful firewall drops them. A packet socket sees them
//! anyway.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use explain::observation::Link;
use kernel::sys::PacketSocket;
use model::mdns::{GROUP_IPV4, GROUP_IPV6, PORT};
use packet::UdpFrame;
use rustix::event::PollFlags;

use crate::path::filter::{self, Select};
use crate::path::{MAX_ITEMS, links, tap};

/// The time to wait after each query, which is also the time that a second responder has.
const INTERVAL: Duration = Duration::from_millis(400);
/// Together, the attempts outlast the probing of a container that has just started.
const ATTEMPTS: usize = 4;
const HOP_LIMIT: u8 = 255;
const MAX_FRAME_BYTES: usize = 1514;

/// Returns the addresses that the responders on `interface` have for `label`, IPv4 first.
pub(crate) fn addresses(interface: &str, label: &str) -> io::Result<Vec<IpAddr>> {
    let link = links::list()?.into_iter().find(|link| link.name == interface).ok_or(io::ErrorKind::NotFound)?;
    let own = link.addresses.iter().find(|own| own.addr().is_ipv4()).ok_or(io::ErrorKind::AddrNotAvailable)?;
    // The source address selects the interface.
    let socket = UdpSocket::bind((own.addr(), 0))?;
    let source = socket.local_addr()?;
    let frames = PacketSocket::open()?;
    frames.listen(0, filter::untruncated(Select::Probe(source.port())))?;

    let mut found = BTreeSet::new();
    for _ in 0..ATTEMPTS {
        for is_ipv6 in [false, true] {
            let query = dns_core::mdns::one_shot_query(label, is_ipv6).ok_or(io::ErrorKind::InvalidInput)?;
            if matches!(link.kind.as_str(), "macvlan" | "ipvlan") {
                // The container's firewall does not apply to the queries of other devices either.
                frames.send(link.index, &frame(&link, source, &query)?)?;
            } else {
                socket.send_to(&query, (GROUP_IPV4, PORT))?;
            }
        }

        collect(&frames, source, &mut found);
        if !found.is_empty() {
            break;
        }
    }
    Ok(found.into_iter().take(MAX_ITEMS).collect())
}

/// Builds the Ethernet frame of a query from `source`.
pub(super) fn frame(link: &Link, source: SocketAddr, payload: &[u8]) -> io::Result<Vec<u8>> {
    let group: IpAddr = if source.is_ipv4() { GROUP_IPV4.into() } else { GROUP_IPV6.into() };
    let frame = UdpFrame {
        source_mac: link.mac.ok_or(io::ErrorKind::Unsupported)?,
        destination_mac: packet::multicast_mac(group),
        source,
        destination: (group, PORT).into(),
        hop_limit: HOP_LIMIT,
        payload,
    };
    Ok(frame.build())
}

/// Adds the addresses in the responses that `client` gets within one interval.
fn collect(frames: &PacketSocket, client: SocketAddr, found: &mut BTreeSet<IpAddr>) {
    let deadline = Instant::now() + INTERVAL;
    let mut buffer = [0; MAX_FRAME_BYTES];
    while Instant::now() < deadline && found.len() < MAX_ITEMS && tap::wait(frames, PollFlags::IN, deadline) {
        if let Ok(received) = frames.receive(&mut buffer)
            && let Some(frame) = UdpFrame::parse(received.bytes)
            && frame.destination == client
            && frame.source.port() == PORT
        {
            found.extend(dns_core::answered_addresses(frame.payload));
        }
    }
}
