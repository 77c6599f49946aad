//! Classifies the packets that a tap receives. The input is untrusted and may be truncated.

use std::net::{IpAddr, SocketAddr};

use model::MacAddr;
use explain::Protocol;
use explain::observation::{Class, IcmpError, Sighting, Tunnel};
use kernel::sys::Frame;
use packet::ethertype;

use crate::filter::Select;
use crate::wire::{arp, array, ethernet, half, icmp, icmpv6, ipv4, ipv6, tcp, udp, vxlan};

const ICMP: u8 = 1;
const TCP: u8 = 6;
const UDP: u8 = 17;
const ICMPV6: u8 = 58;

pub(crate) const SYN: u8 = 0x02;
pub(crate) const RST: u8 = 0x04;
const ACK: u8 = 0x10;

pub(crate) fn protocol_number(protocol: Protocol, ipv6: bool) -> u8 {
    match protocol {
        Protocol::Tcp => TCP,
        Protocol::Udp => UDP,
        Protocol::Icmp if ipv6 => ICMPV6,
        Protocol::Icmp => ICMP,
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Decoder {
    pub(crate) select: Select,
    /// The probe's protocol.
    pub(crate) protocol: Protocol,
}

struct Datagram<'a> {
    source: IpAddr,
    destination: IpAddr,
    protocol: u8,
    size: u32,
    body: &'a [u8],
}

fn ipv4_at(bytes: &[u8], offset: usize) -> Option<IpAddr> {
    array::<4>(bytes, offset).map(IpAddr::from)
}

fn ipv6_at(bytes: &[u8], offset: usize) -> Option<IpAddr> {
    array::<16>(bytes, offset).map(IpAddr::from)
}

fn is_vlan_tag(bytes: &[u8], offset: usize) -> bool {
    matches!(half(bytes, offset), Some(ethertype::VLAN | ethertype::SERVICE_VLAN))
}

struct LinkLayer<'a> {
    kind: u16,
    /// The source and destination, if the frame has an Ethernet header.
    macs: Option<(MacAddr, MacAddr)>,
    payload: &'a [u8],
}

impl<'a> LinkLayer<'a> {
    fn parse(frame: &Frame<'a>) -> Option<Self> {
        let bytes = frame.bytes;
        if let Some(kind) = frame.ethertype {
            return Some(Self { kind, macs: None, payload: bytes });
        }

        let source = array(bytes, ethernet::SOURCE).map(MacAddr)?;
        let destination = array(bytes, ethernet::DESTINATION).map(MacAddr)?;
        let offset = ethernet::ETHERTYPES.into_iter().find(|offset| !is_vlan_tag(bytes, *offset))?;
        let kind = half(bytes, offset)?;
        let payload = bytes.get(offset + size_of::<u16>()..)?;
        Some(Self { kind, macs: Some((source, destination)), payload })
    }
}

impl<'a> Datagram<'a> {
    /// Parses an IP packet, or its first fragment.
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let version = bytes.first()? >> 4;
        match version {
            4 => Self::parse_ipv4(bytes),
            6 => Self::parse_ipv6(bytes),
            _ => None,
        }
    }

    fn parse_ipv4(bytes: &'a [u8]) -> Option<Self> {
        let fragment = half(bytes, ipv4::FRAGMENT)?;
        if fragment & ipv4::FRAGMENT_OFFSET_MASK != 0 {
            return None;
        }

        Some(Self {
            source: ipv4_at(bytes, ipv4::SOURCE)?,
            destination: ipv4_at(bytes, ipv4::DESTINATION)?,
            protocol: *bytes.get(ipv4::PROTOCOL)?,
            size: half(bytes, ipv4::TOTAL_LENGTH)?.into(),
            body: ipv4::payload(bytes)?,
        })
    }

    fn parse_ipv6(bytes: &'a [u8]) -> Option<Self> {
        let payload_length = half(bytes, ipv6::PAYLOAD_LENGTH)?;
        Some(Self {
            source: ipv6_at(bytes, ipv6::SOURCE)?,
            destination: ipv6_at(bytes, ipv6::DESTINATION)?,
            protocol: *bytes.get(ipv6::NEXT_HEADER)?,
            size: u32::from(payload_length) + ipv6::HEADER_BYTES as u32,
            body: bytes.get(ipv6::HEADER_BYTES..)?,
        })
    }

    fn ports(&self) -> Option<(u16, u16)> {
        if !matches!(self.protocol, TCP | UDP) {
            return Some((0, 0));
        }

        // TCP has its ports at the same offsets.
        let source = half(self.body, udp::SOURCE_PORT)?;
        let destination = half(self.body, udp::DESTINATION_PORT)?;
        Some((source, destination))
    }

    fn is_vxlan(&self) -> bool {
        self.protocol == UDP && array(self.body, vxlan::FLAGS) == Some(vxlan::HAS_VNI)
    }

    /// Classifies an echo request or reply with the identifier `mark`.
    fn echo_class(&self, mark: u16) -> Option<Class> {
        if half(self.body, icmp::IDENTIFIER) != Some(mark) {
            return None;
        }

        let kind = *self.body.get(icmp::TYPE)?;
        match (self.protocol, kind) {
            (ICMP, icmp::ECHO_REQUEST) | (ICMPV6, icmpv6::ECHO_REQUEST) => Some(Class::Request),
            (ICMP, icmp::ECHO_REPLY) | (ICMPV6, icmpv6::ECHO_REPLY) => Some(Class::Reply),
            _ => None,
        }
    }

    /// Classifies a TCP segment from the probe's port.
    fn client_segment_class(&self) -> Option<Class> {
        // An ICMP error may quote too little of the segment to include the flags.
        let Some(flags) = self.body.get(tcp::FLAGS) else { return Some(Class::Request) };
        if flags & (SYN | ACK) == SYN { Some(Class::Request) } else { None }
    }

    /// Classifies a TCP segment to the probe's port.
    fn server_segment_class(&self) -> Option<Class> {
        let flags = self.body.get(tcp::FLAGS)?;
        if flags & RST != 0 {
            Some(Class::Reset)
        } else if flags & SYN != 0 {
            Some(Class::Reply)
        } else {
            None
        }
    }

    /// Classifies a neighbor solicitation or advertisement (RFC 4861).
    fn neighbor_class(&self) -> Option<Class> {
        let kind = *self.body.get(icmp::TYPE)?;
        let target = ipv6_at(self.body, icmpv6::NEIGHBOR_TARGET)?;
        match (self.protocol, kind) {
            (ICMPV6, icmpv6::NEIGHBOR_SOLICITATION) => Some(Class::Solicit(target)),
            (ICMPV6, icmpv6::NEIGHBOR_ADVERTISEMENT) => Some(Class::Advert(target)),
            _ => None,
        }
    }
}

impl Decoder {
    pub(crate) fn decode(&self, frame: &Frame<'_>) -> Option<Sighting> {
        self.decode_layer(frame, None)
    }

    fn decode_layer(&self, frame: &Frame<'_>, tunnel: Option<Tunnel>) -> Option<Sighting> {
        let LinkLayer { kind, macs, payload } = LinkLayer::parse(frame)?;
        let sighting = |class, source, destination, size| Sighting {
            link: frame.link,
            outgoing: frame.outgoing,
            class,
            source,
            destination,
            macs,
            size,
            mss: None,
            tunnel,
        };

        if matches!(kind, ethertype::ARP | plan::floating::TUNNELED_ARP) && self.select == Select::Neighbors {
            let operation = half(payload, arp::OPERATION)?;
            let sender = ipv4_at(payload, arp::SENDER_ADDRESS)?;
            let target = ipv4_at(payload, arp::TARGET_ADDRESS)?;
            let class = if operation == arp::REQUEST { Class::Solicit(target) } else { Class::Advert(sender) };
            return Some(sighting(class, SocketAddr::new(sender, 0), SocketAddr::new(target, 0), 0));
        }

        if !matches!(kind, ethertype::IPV4 | ethertype::IPV6) {
            return None;
        }
        let datagram = Datagram::parse(payload)?;
        let (from, to) = datagram.ports()?;
        let source = SocketAddr::new(datagram.source, from);
        let destination = SocketAddr::new(datagram.destination, to);

        if tunnel.is_none() && datagram.is_vxlan() {
            let [high, middle, low] = array(datagram.body, vxlan::VNI)?;
            let vni = u32::from_be_bytes([0, high, middle, low]);
            let tunnel = Tunnel { source: source.ip(), destination, mac: macs.map(|(_, to)| to), vni };
            let bytes = datagram.body.get(vxlan::INNER_FRAME..)?;
            let inner = Frame { ethertype: None, bytes, ..*frame };
            return self.decode_layer(&inner, Some(tunnel));
        }

        match self.select {
            Select::Probe(mark) => {
                let class = self.error(&datagram, mark).or_else(|| self.probe(&datagram, mark))?;
                Some(Sighting { mss: mss(&datagram), ..sighting(class, source, destination, datagram.size) })
            }
            Select::Neighbors => datagram.neighbor_class().map(|class| sighting(class, source, destination, 0)),
            Select::Encrypted => Some(sighting(Class::Encrypted, source, destination, 0)),
        }
    }

    fn probe(&self, datagram: &Datagram<'_>, mark: u16) -> Option<Class> {
        if datagram.protocol != protocol_number(self.protocol, datagram.source.is_ipv6()) {
            return None;
        }

        let (from, to) = datagram.ports()?;
        match self.protocol {
            Protocol::Icmp => datagram.echo_class(mark),
            Protocol::Udp if from == mark => Some(Class::Request),
            Protocol::Udp if to == mark => Some(Class::Reply),
            Protocol::Tcp if from == mark => datagram.client_segment_class(),
            Protocol::Tcp if to == mark => datagram.server_segment_class(),
            _ => None,
        }
    }

    /// Classifies an ICMP error that quotes the probe (RFC 792, RFC 1812 section 5.2.7.1, RFC 4443).
    fn error(&self, datagram: &Datagram<'_>, mark: u16) -> Option<Class> {
        let [kind, code] = array(datagram.body, icmp::TYPE)?;
        let error = match (datagram.protocol, kind) {
            (ICMP, icmp::UNREACHABLE) => icmp_unreachable(code),
            (ICMPV6, icmpv6::UNREACHABLE) => icmpv6_unreachable(code),
            (ICMPV6, icmpv6::PACKET_TOO_BIG) => IcmpError::TooBig,
            (ICMP, icmp::TIME_EXCEEDED) | (ICMPV6, icmpv6::TIME_EXCEEDED) => IcmpError::TimeExceeded,
            _ => return None,
        };

        let quoted = datagram.body.get(icmp::HEADER_BYTES..).and_then(Datagram::parse)?;
        match self.probe(&quoted, mark) {
            Some(Class::Request) => Some(Class::Error(error)),
            _ => None,
        }
    }
}

fn icmp_unreachable(code: u8) -> IcmpError {
    match code {
        icmp::NETWORK_UNREACHABLE | icmp::NETWORK_UNKNOWN => IcmpError::Network,
        icmp::PROTOCOL_UNREACHABLE | icmp::PORT_UNREACHABLE => IcmpError::Port,
        icmp::FRAGMENTATION_NEEDED => IcmpError::TooBig,
        icmp::NETWORK_PROHIBITED | icmp::HOST_PROHIBITED | icmp::FILTERED => IcmpError::Prohibited,
        _ => IcmpError::Host,
    }
}

fn icmpv6_unreachable(code: u8) -> IcmpError {
    match code {
        icmpv6::NO_ROUTE => IcmpError::Network,
        icmpv6::PORT_UNREACHABLE => IcmpError::Port,
        icmpv6::PROHIBITED | icmpv6::FAILED_POLICY | icmpv6::REJECT_ROUTE => IcmpError::Prohibited,
        _ => IcmpError::Host,
    }
}

/// Returns the maximum segment size, which common TCP stacks put first among the options (RFC 9293 section 3.7.1).
fn mss(datagram: &Datagram<'_>) -> Option<u16> {
    if datagram.protocol != TCP || array(datagram.body, tcp::HEADER_BYTES) != Some(tcp::MSS_OPTION) {
        return None;
    }
    half(datagram.body, tcp::HEADER_BYTES + tcp::MSS_OPTION.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARK: u16 = 61_001;

    fn ipv4(protocol: u8, body: &[u8]) -> Vec<u8> {
        [&[0x45, 0, 0, 20 + body.len() as u8, 0, 0, 0, 0, 64, protocol, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2], body].concat()
    }

    fn ethernet(packet: &[u8]) -> Vec<u8> {
        [&[2; 12][..], &[8, 0], packet].concat()
    }

    fn syn(port: u16) -> Vec<u8> {
        ipv4(TCP, &[&port.to_be_bytes()[..], &[0, 80], &[0; 8], &[0x60, SYN], &[0; 6], &[2, 4, 5, 0]].concat())
    }

    fn decode(bytes: &[u8]) -> Option<Sighting> {
        let decoder = Decoder { select: Select::Probe(MARK), protocol: Protocol::Tcp };
        decoder.decode(&Frame { link: 1, outgoing: false, ethertype: None, bytes, ..Frame::default() })
    }

    #[test]
    fn probe_is_found_inside_vxlan_and_truncation_does_not_panic() {
        let outer = [0, 1, 0x12, 0xb5, 0, 0, 0, 0, 8, 0, 0, 0, 0, 1, 2, 0];
        let frame = ethernet(&ipv4(UDP, &[&outer[..], &ethernet(&syn(MARK))].concat()));
        let seen = decode(&frame).unwrap();
        assert_eq!((seen.class, seen.mss, seen.destination.port()), (Class::Request, Some(1280), 80));
        assert_eq!(seen.tunnel.map(|tunnel| (tunnel.vni, tunnel.destination.port())), Some((258, 4789)));
        (0..frame.len()).for_each(|length| _ = decode(&frame[..length]));
    }

    #[test]
    fn icmp_errors_count_only_if_they_quote_the_probe() {
        let error = |port| ethernet(&ipv4(ICMP, &[&[3, 13, 0, 0, 0, 0, 0, 0], &syn(port)[..28]].concat()));
        assert_eq!(decode(&error(MARK)).unwrap().class, Class::Error(IcmpError::Prohibited));
        assert_eq!(decode(&error(MARK + 1)), None);
    }
}
