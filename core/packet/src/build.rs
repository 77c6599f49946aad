//! Builds Ethernet frames that carry IP packets. etherparse fills in the lengths and checksums.

use std::net::{IpAddr, Ipv6Addr};

use etherparse::{IpHeaders, Ipv4Header, PacketBuilder, PacketBuilderStep};
use model::MacAddr;

const TCP_WINDOW: u16 = 4096;

/// The Ethernet and IP headers of an untagged frame.
///
/// If the addresses differ in family, the IPv4 one is mapped to IPv6. A frame is empty if its payload exceeds what an
/// IP packet can carry.
#[derive(Debug, Clone, Copy)]
pub struct Envelope {
    /// Source MAC address.
    pub source_mac: MacAddr,
    /// Destination MAC address.
    pub destination_mac: MacAddr,
    /// Source address.
    pub source: IpAddr,
    /// Destination address.
    pub destination: IpAddr,
    /// TTL or hop limit.
    pub hop_limit: u8,
}

impl Envelope {
    pub(crate) fn builder(&self) -> PacketBuilderStep<IpHeaders> {
        let ethernet = PacketBuilder::ethernet2(self.source_mac.0, self.destination_mac.0);
        let (IpAddr::V4(source), IpAddr::V4(destination)) = (self.source, self.destination) else {
            return ethernet.ipv6(to_ipv6(self.source).octets(), to_ipv6(self.destination).octets(), self.hop_limit);
        };

        let header = Ipv4Header {
            source: source.octets(),
            destination: destination.octets(),
            time_to_live: self.hop_limit,
            dont_fragment: false,
            ..Ipv4Header::default()
        };
        ethernet.ip(IpHeaders::Ipv4(header, Default::default()))
    }

    /// Builds a UDP datagram. `ports` is `[source, destination]`.
    pub fn udp(&self, ports: [u16; 2], payload: &[u8]) -> Vec<u8> {
        encode(|frame| self.builder().udp(ports[0], ports[1]).write_to_vec(frame, payload))
    }

    /// Builds the segment that opens a TCP connection. `ports` is `[source, destination]`.
    pub fn tcp_syn(&self, ports: [u16; 2], sequence: u32) -> Vec<u8> {
        encode(|frame| self.builder().tcp(ports[0], ports[1], sequence, TCP_WINDOW).syn().write_to_vec(frame, &[]))
    }

    /// Builds a segment that resets a TCP connection. `ports` is `[source, destination]`.
    pub fn tcp_reset(&self, ports: [u16; 2], sequence: u32) -> Vec<u8> {
        encode(|frame| self.builder().tcp(ports[0], ports[1], sequence, TCP_WINDOW).rst().write_to_vec(frame, &[]))
    }

    /// Builds an ICMP or ICMPv6 echo request without data.
    pub fn echo_request(&self, id: u16, sequence: u16) -> Vec<u8> {
        if self.source.is_ipv4() && self.destination.is_ipv4() {
            encode(|frame| self.builder().icmpv4_echo_request(id, sequence).write_to_vec(frame, &[]))
        } else {
            encode(|frame| self.builder().icmpv6_echo_request(id, sequence).write_to_vec(frame, &[]))
        }
    }
}

/// Returns what `write` appends to a buffer, or nothing if it fails, which only an oversized payload causes.
pub(crate) fn encode<E>(write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if write(&mut bytes).is_err() {
        bytes.clear();
    }
    bytes
}

pub(crate) fn to_ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}
