//! Builds the Ethernet frames that no socket would send.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use model::MacAddr;
use testkit::{Host, Sandbox, until};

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

/// Builds a TCP segment from port 80 to port 40000, with its EtherType.
fn tcp(source: Ipv4Addr, destination: Ipv4Addr, flags: u8) -> Vec<u8> {
    let addresses = [source.octets(), destination.octets()].concat();
    let header = |sum: [u8; 2]| [&[0x45, 0, 0, 40, 0, 0, 0, 0, 64, 6][..], &sum, &addresses].concat();
    let segment = |sum: [u8; 2]| [&[0, 80, 0x9c, 0x40][..], &[1; 8], &[0x50, flags, 1, 0], &sum, &[0; 2]].concat();
    let sum = checksum(&[&addresses[..], &[0, 6, 0, 20], &segment([0; 2])].concat());
    [vec![8, 0], header(checksum(&header([0; 2]))), segment(sum)].concat()
}

/// Asserts that a container that was just isolated cannot reach `outside` by posing as the server of an older
/// connection. It must be allowed to send UDP to [`PORT`] there. `send` sends a packet through its egress interface.
pub(crate) fn assert_false_replies_are_dropped(outside: &Host, path: [IpAddr; 2], send: impl Fn(&[u8])) {
    let [IpAddr::V4(source), IpAddr::V4(destination)] = path else { panic!("{path:?} is not IPv4") };
    let count = "table ip test { chain c { type filter hook prerouting priority -401; tcp dport 40000 counter; }; }";
    outside.run("nft", [count]).unwrap();
    let socket = outside.enter(|| UdpSocket::bind((destination, PORT))).unwrap().unwrap();
    socket.set_nonblocking(true).unwrap();

    // Connection tracking takes the ACK for a new connection, and the SYN with ACK for an invalid packet.
    until("the allowed datagram arrives", || {
        send(&tcp(source, destination, 0x10));
        send(&tcp(source, destination, 0x12));
        send(&udp(source.into(), destination.into(), b"last"));
        socket.recv(&mut [0; 4]).is_ok()
    });
    let seen = outside.run("nft", ["list table ip test"]).unwrap().stdout;
    assert!(seen.contains("counter packets 0 "), "{seen}");
}

/// Computes the Internet checksum (RFC 1071).
pub(crate) fn checksum(bytes: &[u8]) -> [u8; 2] {
    let word = |pair: &[u8]| u32::from(pair[0]) << 8 | u32::from(pair.get(1).copied().unwrap_or(0));
    let sum: u32 = bytes.chunks(2).map(word).sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    (!((folded + (folded >> 16)) as u16)).to_be_bytes()
}
