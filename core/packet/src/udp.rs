//! UDP frames, as used by DHCP clients and multicast DNS.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use etherparse::{Ipv4HeaderSlice, Ipv6Header, UdpSlice};
use model::MacAddr;

use crate::build::to_ipv6;
use crate::{Envelope, Ethernet, protocol};

const BROADCAST_MAC: [u8; 6] = [0xff; 6];
const BROADCAST_TTL: u8 = 64;
/// Keeps a packet on the LAN.
const MULTICAST_HOP_LIMIT: u8 = 1;

/// An untagged, unfragmented Ethernet frame with a UDP datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UdpFrame<'a> {
    /// Source MAC address.
    pub source_mac: MacAddr,
    /// Destination MAC address.
    pub destination_mac: MacAddr,
    /// Source address and port.
    pub source: SocketAddr,
    /// Destination address, of the same family, and port.
    pub destination: SocketAddr,
    /// TTL or hop limit.
    pub hop_limit: u8,
    /// The UDP payload.
    pub payload: &'a [u8],
}

impl<'a> UdpFrame<'a> {
    /// Returns `None` for any other frame. Like [`udp_payload`], this does not verify checksums.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let ethernet = Ethernet::parse(bytes)?;
        let packet = ethernet.whole_ip()?;
        let datagram = UdpSlice::from_slice(packet.payload_of(protocol::UDP)?).ok()?;
        // etherparse accepts this for jumbograms, which no LAN carries.
        if datagram.length() == 0 {
            return None;
        }

        Some(Self {
            source_mac: ethernet.source,
            destination_mac: ethernet.destination,
            source: SocketAddr::new(packet.source, datagram.source_port()),
            destination: SocketAddr::new(packet.destination, datagram.destination_port()),
            hop_limit: packet.hop_limit,
            payload: datagram.payload(),
        })
    }

    /// Encodes the frame. If the addresses differ in family, the IPv4 one is mapped to IPv6.
    pub fn build(&self) -> Vec<u8> {
        let Self { source_mac, destination_mac, source, destination, hop_limit, payload } = *self;
        let envelope =
            Envelope { source_mac, destination_mac, source: source.ip(), destination: destination.ip(), hop_limit };
        envelope.udp([source.port(), destination.port()], payload)
    }
}

/// A UDP datagram as a raw socket receives it (raw(7)).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RawUdp<'a> {
    /// The size of the IP packet in bytes.
    pub size: usize,
    /// Destination port.
    pub port: u16,
    /// The UDP payload.
    pub payload: &'a [u8],
}

impl<'a> RawUdp<'a> {
    /// Parses what a socket of either family has received. Only IPv4 sockets include the IP header.
    pub fn parse(bytes: &'a [u8], is_ipv4: bool) -> Option<Self> {
        let (size, udp) = if is_ipv4 {
            let header = Ipv4HeaderSlice::from_slice(bytes).ok()?;
            (bytes.len(), bytes.get(header.slice().len()..)?)
        } else {
            (Ipv6Header::LEN + bytes.len(), bytes)
        };
        let datagram = UdpSlice::from_slice_lax(udp).ok()?;
        Some(Self { size, port: datagram.destination_port(), payload: datagram.payload() })
    }
}

/// Returns the MAC address of a multicast group (RFC 1112 section 6.4, RFC 2464 section 7).
pub fn multicast_mac(group: IpAddr) -> MacAddr {
    let [.., a, b, c, d] = to_ipv6(group).octets();
    MacAddr(if group.is_ipv4() { [0x01, 0x00, 0x5e, b & 0x7f, c, d] } else { [0x33, 0x33, a, b, c, d] })
}

/// Builds an Ethernet frame containing an IPv4 UDP broadcast. `ports` is `[source, destination]`.
pub fn udp_broadcast(mac: MacAddr, source: Ipv4Addr, ports: [u16; 2], payload: &[u8]) -> Vec<u8> {
    let frame = UdpFrame {
        source_mac: mac,
        destination_mac: MacAddr(BROADCAST_MAC),
        source: (source, ports[0]).into(),
        destination: (Ipv4Addr::BROADCAST, ports[1]).into(),
        hop_limit: BROADCAST_TTL,
        payload,
    };
    frame.build()
}

/// Builds an Ethernet frame containing an IPv6 UDP multicast. `ports` is `[source, destination]`.
pub fn udp_multicast(mac: MacAddr, source: Ipv6Addr, group: Ipv6Addr, ports: [u16; 2], payload: &[u8]) -> Vec<u8> {
    let frame = UdpFrame {
        source_mac: mac,
        destination_mac: multicast_mac(group.into()),
        source: (source, ports[0]).into(),
        destination: (group, ports[1]).into(),
        hop_limit: MULTICAST_HOP_LIMIT,
        payload,
    };
    frame.build()
}

/// Returns the payload of an untagged, unfragmented UDP frame addressed to `port`, or `None` for any other frame.
///
/// Checksums are not verified because frames from local containers may not have one yet (`CHECKSUM_PARTIAL`).
pub fn udp_payload(frame: &[u8], port: u16) -> Option<&[u8]> {
    let frame = UdpFrame::parse(frame)?;
    (frame.destination.port() == port).then_some(frame.payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Frame, Payload, Transport, checksum, internet_checksum};

    #[test]
    fn ipv4_broadcast_round_trips() {
        let frame = udp_broadcast(MacAddr([2, 0, 0, 0, 0, 1]), Ipv4Addr::UNSPECIFIED, [68, 67], b"odd");
        let Payload::Ip(ip) = Frame::parse(&frame).unwrap().payload else { panic!("no IP") };
        assert_eq!(ip.transport, Transport::Udp { source: 68, destination: 67 });
        assert_eq!(internet_checksum(&frame[14..34]), 0);
        let mut padded = frame.clone();
        padded.resize(60, 0);
        assert_eq!(udp_payload(&padded, 67), Some(&b"odd"[..]));
        assert_eq!(udp_payload(&padded, 68), None);
        for end in 0..frame.len() {
            assert_eq!(udp_payload(&frame[..end], 67), None, "{end}");
        }
        // Set the More Fragments flag.
        padded[20] = 0x20;
        assert_eq!(udp_payload(&padded, 67), None);
    }

    #[test]
    fn length_of_zero_is_rejected() {
        let mac = MacAddr([2, 0, 0, 0, 0, 1]);
        let ipv4 = udp_broadcast(mac, Ipv4Addr::UNSPECIFIED, [68, 67], b"odd");
        let ipv6 = udp_multicast(mac, Ipv6Addr::LOCALHOST, "ff02::1:2".parse().unwrap(), [68, 67], b"odd");
        // The offsets of the length in the IP header and in the UDP header.
        for (frame, offset) in [(&ipv4, 16), (&ipv4, 38), (&ipv6, 18), (&ipv6, 58)] {
            let mut frame = frame.clone();
            assert!(udp_payload(&frame, 67).is_some());
            frame[offset..offset + 2].fill(0);
            assert_eq!(udp_payload(&frame, 67), None, "{offset}");
        }
    }

    #[test]
    fn ipv6_multicast_round_trips() {
        let own = "fe80::1".parse().unwrap();
        let group = "ff02::1:2".parse().unwrap();
        let frame = udp_multicast(MacAddr([2, 0, 0, 0, 0, 1]), own, group, [546, 547], b"odd");
        assert_eq!(frame[..6], [0x33, 0x33, 0, 1, 0, 2]);
        let Payload::Ip(ip) = Frame::parse(&frame).unwrap().payload else { panic!("no IP") };
        assert_eq!(ip.transport, Transport::Udp { source: 546, destination: 547 });
        assert_eq!(checksum::ipv6_checksum(own, group, protocol::UDP, &frame[54..]), 0);
        assert_eq!(udp_payload(&frame, 547), Some(&b"odd"[..]));
        for end in 0..frame.len() {
            assert_eq!(udp_payload(&frame[..end], 547), None, "{end}");
        }
    }
}
