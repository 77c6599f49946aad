//! UDP frames, as used by DHCP clients and multicast DNS.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use model::MacAddr;

use crate::layout::{self, ethernet, ipv4, ipv6};
use crate::{Frame, Payload, Transport, bytes, checksum, ethertype, internet_checksum, ip};

const UDP: u8 = 17;

// The layout of the UDP header.
const DESTINATION_PORT: usize = 2;
const LENGTH: usize = 4;
const CHECKSUM: usize = 6;
const HEADER_LEN: usize = 8;

const BROADCAST_MAC: [u8; 6] = [0xff; 6];
const BROADCAST_TTL: u8 = 64;
/// Keeps a packet on the LAN.
const MULTICAST_HOP_LIMIT: u8 = 1;

/// Builds a UDP datagram (RFC 768) with a zero checksum. Returns the datagram and its length in bytes.
fn datagram(ports: [u16; 2], payload: &[u8]) -> (Vec<u8>, u16) {
    let length = (HEADER_LEN + payload.len()) as u16;
    let mut udp = Vec::with_capacity(HEADER_LEN + payload.len());
    udp.extend(ports.iter().flat_map(|port| port.to_be_bytes()));
    udp.extend(length.to_be_bytes());
    udp.extend([0, 0]);
    udp.extend(payload);
    (udp, length)
}

/// Writes a datagram's checksum. Zero means "no checksum", so it is sent as 0xffff (RFC 768, RFC 8200 section 8.1).
fn set_checksum(udp: &mut [u8], checksum: u16) {
    let checksum = if checksum == 0 { 0xffff } else { checksum };
    layout::set_field(udp, CHECKSUM, &checksum.to_be_bytes());
}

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
        let frame = Frame::parse(bytes)?;
        let Payload::Ip(ip) = frame.payload else { return None };
        let Transport::Udp { source, destination } = ip.transport else { return None };
        Some(Self {
            source_mac: frame.source,
            destination_mac: frame.destination,
            source: SocketAddr::new(ip.source, source),
            destination: SocketAddr::new(ip.destination, destination),
            hop_limit: ip.hop_limit,
            payload: udp_payload(bytes, destination)?,
        })
    }

    /// Encodes the frame. If the addresses differ in family, the IPv4 one is mapped to IPv6.
    pub fn build(&self) -> Vec<u8> {
        let (mut udp, length) = datagram([self.source.port(), self.destination.port()], self.payload);
        let (ethertype, header) = match (self.source.ip(), self.destination.ip()) {
            (IpAddr::V4(source), IpAddr::V4(destination)) => {
                let pseudo = [&source.octets()[..], &destination.octets(), &[0, UDP], &length.to_be_bytes(), &udp];
                let checksum = internet_checksum(&pseudo.concat());
                set_checksum(&mut udp, checksum);
                (ethertype::IPV4, self.ipv4_header(source, destination, length))
            }
            (source, destination) => {
                let [source, destination] = [source, destination].map(to_ipv6);
                let checksum = checksum::ipv6_checksum(source, destination, UDP, &udp);
                set_checksum(&mut udp, checksum);
                let fields = [&ipv6::FIRST_WORD[..], &length.to_be_bytes(), &[UDP, self.hop_limit]];
                (ethertype::IPV6, [&fields.concat()[..], &source.octets(), &destination.octets()].concat())
            }
        };
        [&self.destination_mac.0[..], &self.source_mac.0, &ethertype.to_be_bytes(), &header, &udp].concat()
    }

    fn ipv4_header(&self, source: Ipv4Addr, destination: Ipv4Addr, udp_length: u16) -> Vec<u8> {
        let total_len = ipv4::MIN_HEADER_LEN as u16 + udp_length;
        let mut header = [0; ipv4::MIN_HEADER_LEN];
        header[ipv4::VERSION_AND_LENGTH] = ipv4::first_byte(ipv4::MIN_HEADER_LEN);
        header[ipv4::TTL] = self.hop_limit;
        header[ipv4::PROTOCOL] = UDP;
        layout::set_field(&mut header, ipv4::TOTAL_LENGTH, &total_len.to_be_bytes());
        layout::set_field(&mut header, ipv4::SOURCE, &source.octets());
        layout::set_field(&mut header, ipv4::DESTINATION, &destination.octets());
        let checksum = internet_checksum(&header);
        layout::set_field(&mut header, ipv4::CHECKSUM, &checksum.to_be_bytes());
        header.to_vec()
    }
}

fn to_ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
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
    let packet = frame.get(ethernet::HEADER_LEN..)?;
    let &first_byte = packet.first()?;
    let version = layout::ip_version(first_byte);

    let udp = match bytes::be16(frame, ethernet::ETHERTYPE)? {
        ethertype::IPV4 if version == 4 => ip::ipv4_payload(packet, UDP)?,
        ethertype::IPV6 if version == 6 => ip::ipv6_payload(packet, UDP)?,
        _ => return None,
    };

    let destination_port = bytes::be16(udp, DESTINATION_PORT)?;
    if destination_port != port {
        return None;
    }
    let length = bytes::be16(udp, LENGTH)?;
    udp.get(HEADER_LEN..usize::from(length))
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn ipv6_multicast_round_trips() {
        let own = "fe80::1".parse().unwrap();
        let group = "ff02::1:2".parse().unwrap();
        let frame = udp_multicast(MacAddr([2, 0, 0, 0, 0, 1]), own, group, [546, 547], b"odd");
        assert_eq!(frame[..6], [0x33, 0x33, 0, 1, 0, 2]);
        let Payload::Ip(ip) = Frame::parse(&frame).unwrap().payload else { panic!("no IP") };
        assert_eq!(ip.transport, Transport::Udp { source: 546, destination: 547 });
        assert_eq!(checksum::ipv6_checksum(own, group, UDP, &frame[54..]), 0);
        assert_eq!(udp_payload(&frame, 547), Some(&b"odd"[..]));
        for end in 0..frame.len() {
            assert_eq!(udp_payload(&frame[..end], 547), None, "{end}");
        }
    }
}
