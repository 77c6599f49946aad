//! Parser entry points for the fuzz targets. Not part of the crate's API.

use std::hint::black_box;

use super::socket::Messages;
use super::{addresses, links, neighbors, peers, reach, routes, socket, watch};
use crate::sys::netlink::{NLMSG_DONE, NLMSG_ERROR};

/// Parses every message in a netlink datagram.
pub fn datagram(bytes: &[u8]) {
    for message in Messages(bytes) {
        match message.message_type() {
            NLMSG_ERROR | NLMSG_DONE => {
                let _ = black_box(socket::acknowledgment(&message));
            }
            kind => self::message(kind, message.payload()),
        }
    }
}

/// Passes a message payload to every rtnetlink parser.
pub fn message(kind: u16, payload: &[u8]) {
    black_box(links::read(payload));
    black_box(addresses::read(kind, payload));
    black_box(routes::read(kind, payload));
    black_box(routes::read_lookup(kind, payload));
    black_box(watch::read_nsid(kind, payload));
    neighbor(payload);
}

/// Parses the payload of a neighbor message.
pub fn neighbor(payload: &[u8]) {
    if let Some(observed) = neighbors::read(payload)
        && let Ok(name) = "vxlan0".parse()
    {
        let _ = black_box(peers::entry(&observed, observed.link, &name));
    }
}

/// Parses `packet` as an ICMP or ICMPv6 echo reply.
pub fn reply(v4: bool, packet: &[u8]) {
    let address = if v4 { [127, 0, 0, 1].into() } else { std::net::Ipv6Addr::LOCALHOST.into() };
    black_box(reach::is_reply(address, 0, packet));
}

/// Parses `iptables -S` output for a bridge named `gw`.
pub fn listing(text: &str) {
    let _ = black_box("gw".parse().map(|bridge| crate::forwarding::iptables::read(text, &bridge)));
}

/// Parses `nft -j list ruleset` output for a bridge named `gw`.
pub fn ruleset(text: &str) {
    let _ = black_box("gw".parse().map(|bridge| crate::forwarding::foreign::read(text, &bridge)));
}
