//! IPv4 (RFC 791) and IPv6 (RFC 8200) packets, and the TCP, UDP and VXLAN headers in them.

use std::net::{IpAddr, SocketAddr};

use etherparse::{
    Ipv6ExtensionSlice, Ipv6Header, LaxIpSlice, LaxIpv6Slice, LenSource, TcpOptionElement, TcpSlice, UdpSlice,
};

use crate::{Ethernet, Transport, protocol, vxlan};

/// The summary of an IP packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    /// Source address.
    pub source: IpAddr,
    /// Destination address, of the same family.
    pub destination: IpAddr,
    /// TTL or hop limit.
    pub hop_limit: u8,
    /// Upper-layer header.
    pub transport: Transport,
}

/// The headers of an IP packet, and its payload as bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IpPacket<'a> {
    /// Source address.
    pub source: IpAddr,
    /// Destination address, of the same family.
    pub destination: IpAddr,
    /// TTL or hop limit.
    pub hop_limit: u8,
    /// The packet's size in bytes according to its header, even if less was captured.
    pub size: u32,
    /// The IPv4 protocol number or the last IPv6 Next Header value.
    pub protocol: u8,
    /// Whether the packet has a valid length, and is neither truncated nor a fragment.
    pub is_whole: bool,
    /// Whether this is a fragment other than the first, which has no upper-layer header.
    pub is_later_fragment: bool,
    /// What follows the header and its extensions, without the frame's padding.
    pub payload: &'a [u8],
}

/// The parts of a TCP header that describe a handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TcpSegment {
    /// The SYN flag.
    pub syn: bool,
    /// The ACK flag.
    pub ack: bool,
    /// The RST flag.
    pub rst: bool,
    /// The maximum segment size option, in bytes.
    pub mss: Option<u16>,
}

impl<'a> IpPacket<'a> {
    /// Parses a packet of either version, whose payload may be truncated. Returns `None` if the header is invalid.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (packet, extension_error) = LaxIpSlice::from_slice(bytes).ok()?;
        let (hop_limit, size, is_later_fragment) = match &packet {
            LaxIpSlice::Ipv4(packet) => {
                let header = packet.header();
                (header.ttl(), header.total_len().into(), header.fragments_offset().value() != 0)
            }
            LaxIpSlice::Ipv6(packet) => {
                let header = packet.header();
                let size = u32::from(header.payload_length()) + Ipv6Header::LEN as u32;
                // The extension headers can be walked only if all of them are complete.
                (header.hop_limit(), size, extension_error.is_none() && has_fragment_offset(packet))
            }
        };

        let payload = packet.payload();
        Some(Self {
            source: packet.source_addr(),
            destination: packet.destination_addr(),
            hop_limit,
            size,
            protocol: payload.ip_number.0,
            // The payload extends to the end of the slice if the header's length is too large or too small.
            is_whole: payload.len_source != LenSource::Slice && !payload.fragmented,
            is_later_fragment,
            payload: payload.payload,
        })
    }

    /// Summarizes the upper-layer header.
    pub fn transport(&self) -> Transport {
        Transport::of(self)
    }

    pub(crate) fn summary(&self) -> Datagram {
        let Self { source, destination, hop_limit, .. } = *self;
        Datagram { source, destination, hop_limit, transport: self.transport() }
    }

    /// Returns the payload if it starts with a header of `protocol`.
    pub(crate) fn payload_of(&self, protocol: u8) -> Option<&'a [u8]> {
        (self.protocol == protocol && !self.is_later_fragment).then_some(self.payload)
    }

    /// Returns the source and destination port of TCP or UDP, even from the partial header that an ICMP error quotes.
    pub fn ports(&self) -> Option<(u16, u16)> {
        let header = self.payload_of(protocol::TCP).or(self.payload_of(protocol::UDP))?;
        let &[a, b, c, d] = header.first_chunk()?;
        Some((u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])))
    }

    /// Parses a complete TCP header.
    pub fn tcp(&self) -> Option<TcpSegment> {
        let segment = TcpSlice::from_slice(self.payload_of(protocol::TCP)?).ok()?;
        let mss = segment.options_iterator().map_while(Result::ok).find_map(|option| match option {
            TcpOptionElement::MaximumSegmentSize(size) => Some(size),
            _ => None,
        });
        Some(TcpSegment { syn: segment.syn(), ack: segment.ack(), rst: segment.rst(), mss })
    }

    /// Returns the VNI and the inner frame of a VXLAN packet. Its flags identify it, because the port is configurable.
    pub fn vxlan(&self) -> Option<(u32, &'a [u8])> {
        let datagram = UdpSlice::from_slice_lax(self.payload_of(protocol::UDP)?).ok()?;
        vxlan::parse(datagram.payload())
    }
}

fn has_fragment_offset(packet: &LaxIpv6Slice<'_>) -> bool {
    packet.extensions().clone().into_iter().any(|extension| match extension {
        Ipv6ExtensionSlice::Fragment(header) => header.fragment_offset().value() != 0,
        _ => false,
    })
}

/// Returns the source and destination of the TCP segment in an Ethernet frame, which may be truncated.
pub fn tcp_endpoints(frame: &[u8]) -> Option<[SocketAddr; 2]> {
    let packet = Ethernet::parse(frame)?.ip()?;
    let Transport::Tcp { source, destination } = packet.transport() else { return None };
    Some([SocketAddr::new(packet.source, source), SocketAddr::new(packet.destination, destination)])
}

#[cfg(test)]
mod tests {
    use model::MacAddr;

    use super::*;
    use crate::Envelope;

    #[test]
    fn tcp_endpoints_need_only_the_ports() {
        for (ends, headers) in [(["10.0.0.1:7947", "10.0.0.2:80"], 34), (["[::1]:7947", "[::2]:80"], 54)] {
            let [from, to] = ends.map(|end| end.parse::<SocketAddr>().unwrap());
            let mac = MacAddr([2; 6]);
            let envelope = Envelope {
                source_mac: mac,
                destination_mac: mac,
                source: from.ip(),
                destination: to.ip(),
                hop_limit: 1,
            };
            let frame = envelope.tcp_syn([from.port(), to.port()], 1);
            for length in 0..=frame.len() {
                assert_eq!(tcp_endpoints(&frame[..length]), (length >= headers + 4).then_some([from, to]), "{length}");
            }
            assert_eq!(tcp_endpoints(&envelope.udp([from.port(), to.port()], &[])), None);
        }
    }
}
