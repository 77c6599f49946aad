//! Classifies the packets that a tap receives. The input is untrusted and may be truncated.

use std::net::SocketAddr;

use explain::Protocol;
use explain::observation::{Class, Sighting, Tunnel};
use kernel::sys::Frame;
use packet::icmp::ErrorMessage;
use packet::protocol::{ICMP, ICMPV6, TCP, UDP};
use packet::{Arp, Ethernet, IpPacket, Transport, ethertype};

use crate::path::filter::Select;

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

impl Decoder {
    pub(crate) fn decode(&self, frame: &Frame<'_>) -> Option<Sighting> {
        self.decode_layer(frame, None)
    }

    fn decode_layer(&self, frame: &Frame<'_>, tunnel: Option<Tunnel>) -> Option<Sighting> {
        let (kind, macs, payload) = match frame.ethertype {
            Some(kind) => (kind, None, frame.bytes),
            None => {
                let ethernet = Ethernet::parse(frame.bytes)?;
                (ethernet.ethertype, Some((ethernet.source, ethernet.destination)), ethernet.payload)
            }
        };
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
            let Arp { request, sender, target, .. } = Arp::parse(payload)?;
            let class = if request { Class::Solicit(target.into()) } else { Class::Advert(sender.into()) };
            return Some(sighting(class, SocketAddr::new(sender.into(), 0), SocketAddr::new(target.into(), 0), 0));
        }

        let packet = IpPacket::parse(payload)?;
        if !matches!(kind, ethertype::IPV4 | ethertype::IPV6) || packet.is_later_fragment {
            return None;
        }
        let (from, to) = packet.ports().unwrap_or_default();
        let source = SocketAddr::new(packet.source, from);
        let destination = SocketAddr::new(packet.destination, to);

        if tunnel.is_none()
            && let Some((vni, bytes)) = packet.vxlan()
        {
            let tunnel = Tunnel { source: source.ip(), destination, mac: macs.map(|(_, to)| to), vni };
            return self.decode_layer(&Frame { ethertype: None, bytes, ..*frame }, Some(tunnel));
        }

        match self.select {
            Select::Probe(mark) => {
                let class = self.error(&packet, mark).or_else(|| self.probe(&packet, mark))?;
                let mss = packet.tcp().and_then(|segment| segment.mss);
                Some(Sighting { mss, ..sighting(class, source, destination, packet.size) })
            }
            Select::Neighbors => neighbor_class(&packet).map(|class| sighting(class, source, destination, 0)),
            Select::Encrypted => Some(sighting(Class::Encrypted, source, destination, 0)),
        }
    }

    fn probe(&self, packet: &IpPacket<'_>, mark: u16) -> Option<Class> {
        if packet.protocol != protocol_number(self.protocol, packet.source.is_ipv6()) {
            return None;
        }

        match packet.transport() {
            Transport::Echo { reply, id, .. } if id == mark => Some(if reply { Class::Reply } else { Class::Request }),
            Transport::Udp { source, .. } if source == mark => Some(Class::Request),
            Transport::Udp { destination, .. } if destination == mark => Some(Class::Reply),
            Transport::Tcp { source, .. } if source == mark => {
                // An ICMP error may quote too little of the segment to include the flags.
                packet.tcp().is_none_or(|segment| segment.syn && !segment.ack).then_some(Class::Request)
            }
            Transport::Tcp { destination, .. } if destination == mark => {
                let segment = packet.tcp()?;
                if segment.rst { Some(Class::Reset) } else { segment.syn.then_some(Class::Reply) }
            }
            _ => None,
        }
    }

    /// Classifies an ICMP error that quotes the probe.
    fn error(&self, packet: &IpPacket<'_>, mark: u16) -> Option<Class> {
        let error = ErrorMessage::parse(packet)?;
        (self.probe(&error.quoted, mark)? == Class::Request).then_some(Class::Error(error.kind))
    }
}

fn neighbor_class(packet: &IpPacket<'_>) -> Option<Class> {
    match packet.transport() {
        Transport::NeighborSolicitation { target } => Some(Class::Solicit(target.into())),
        Transport::NeighborAdvertisement { target, .. } => Some(Class::Advert(target.into())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use explain::observation::IcmpError;

    use super::*;

    const MARK: u16 = 61_001;
    const SYN: u8 = 0x02;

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
