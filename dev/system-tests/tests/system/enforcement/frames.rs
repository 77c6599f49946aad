//! Builds the Ethernet frames that no socket would send.

use std::net::IpAddr;

use model::MacAddr;
use testkit::{Host, Sandbox};

use super::lab::PORT;

/// A VLAN tag with the ID 0, which the receiver ignores.
pub(crate) const PRIORITY_TAG: &[u8] = &[0x81, 0, 0, 0];

/// Sends `packet`, which starts with its EtherType, from the overlay interface of `from`.
pub(super) fn send_frame(from: &Host, to: MacAddr, tags: &[u8], packet: &[u8]) {
    let frame = [&to.0[..], &from.mac("eth0").unwrap().0, tags, packet].concat();
    Sandbox::open(&from.path()).unwrap().send("eth0", &frame).unwrap();
}

/// Builds a UDP packet with its EtherType. An IPv6 packet has a destination options header.
pub(crate) fn udp(source: IpAddr, destination: IpAddr, payload: &[u8]) -> Vec<u8> {
    let length = |header: usize| u16::try_from(header + 8 + payload.len()).unwrap().to_be_bytes();
    let datagram = |checksum: [u8; 2]| [&[0x30, 0][..], &PORT.to_be_bytes(), &length(0), &checksum, payload].concat();
    match (source, destination) {
        (IpAddr::V4(source), IpAddr::V4(destination)) => {
            let header = |checksum: [u8; 2]| {
                [&[0x45, 0][..], &length(20), &[0, 0, 0, 0, 64, 17], &checksum, &source.octets(), &destination.octets()]
                    .concat()
            };
            [vec![8, 0], header(checksum(&header([0; 2]))), datagram([0; 2])].concat()
        }
        (IpAddr::V6(source), IpAddr::V6(destination)) => {
            let addresses = [source.octets(), destination.octets()].concat();
            let checksum = checksum(&[&addresses[..], &length(0), &[0, 17], &datagram([0; 2])].concat());
            let options = [17, 0, 1, 4, 0, 0, 0, 0];
            [&[0x86, 0xdd, 0x60, 0, 0, 0][..], &length(8), &[60, 64], &addresses, &options, &datagram(checksum)]
                .concat()
        }
        _ => panic!("{source} and {destination} are in different families"),
    }
}

/// Computes the Internet checksum (RFC 1071).
pub(crate) fn checksum(bytes: &[u8]) -> [u8; 2] {
    let word = |pair: &[u8]| u32::from(pair[0]) << 8 | u32::from(pair.get(1).copied().unwrap_or(0));
    let sum: u32 = bytes.chunks(2).map(word).sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    (!((folded + (folded >> 16)) as u16)).to_be_bytes()
}
