//! Ethernet, VLAN and ARP parsing.

use std::net::Ipv4Addr;

use etherparse::{ArpEthIpv4Packet, ArpOperation, ArpPacketSlice, Ethernet2Header, SingleVlanHeader};
use model::MacAddr;

use crate::{Datagram, IpPacket, ethertype};

/// A VLAN tag in a captured frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameTag {
    /// The tag's EtherType (TPID): 0x8100, 0x88a8 or 0x9100.
    pub protocol: u16,
    /// The VLAN id, 0 to 4095: 0 marks priority only.
    pub id: u16,
    /// The priority code point, 0 to 7.
    pub priority: u8,
    /// The drop eligible indicator.
    pub drop_eligible: bool,
}

impl FrameTag {
    /// Decodes a tag from its EtherType and tag control information (IEEE 802.1Q clause 9.6).
    pub fn new(protocol: u16, control: u16) -> Self {
        Self { protocol, id: control & 0x0fff, priority: (control >> 13) as u8, drop_eligible: control & 0x1000 != 0 }
    }
}

/// An ARP packet for IPv4 over Ethernet (RFC 826).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arp {
    /// `true` for a request, `false` for a reply.
    pub request: bool,
    /// Sender hardware address.
    pub sender_mac: MacAddr,
    /// Sender protocol address.
    pub sender: Ipv4Addr,
    /// Target hardware address; zero in a request.
    pub target_mac: MacAddr,
    /// Target protocol address.
    pub target: Ipv4Addr,
}

impl Arp {
    /// Parses a request or a reply for IPv4 over Ethernet.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let arp = ArpEthIpv4Packet::try_from(ArpPacketSlice::from_slice(bytes).ok()?.to_packet()).ok()?;
        if !matches!(arp.operation, ArpOperation::REQUEST | ArpOperation::REPLY) {
            return None;
        }

        Some(Self {
            request: arp.operation == ArpOperation::REQUEST,
            sender_mac: MacAddr(arp.sender_mac),
            sender: arp.sender_ipv4_addr(),
            target_mac: MacAddr(arp.target_mac),
            target: arp.target_ipv4_addr(),
        })
    }
}

/// The headers of an Ethernet frame, and its payload as bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ethernet<'a> {
    /// Destination address.
    pub destination: MacAddr,
    /// Source address.
    pub source: MacAddr,
    /// VLAN tags, outermost first.
    pub tags: Vec<FrameTag>,
    /// The EtherType that follows the VLAN tags.
    pub ethertype: u16,
    /// The rest of the frame, including any padding.
    pub payload: &'a [u8],
}

impl<'a> Ethernet<'a> {
    /// Returns `None` if the header or a VLAN tag is truncated.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (header, mut payload) = Ethernet2Header::from_slice(bytes).ok()?;
        let mut kind = header.ether_type.0;
        let mut tags = Vec::new();
        while matches!(kind, ethertype::VLAN | ethertype::SERVICE_VLAN | ethertype::OLD_SERVICE_VLAN) {
            let (tag, rest) = SingleVlanHeader::from_slice(payload).ok()?;
            tags.push(FrameTag {
                protocol: kind,
                id: tag.vlan_id.value(),
                priority: tag.pcp.value(),
                drop_eligible: tag.drop_eligible_indicator,
            });
            kind = tag.ether_type.0;
            payload = rest;
        }

        let destination = MacAddr(header.destination);
        Some(Self { destination, source: MacAddr(header.source), tags, ethertype: kind, payload })
    }

    /// Parses the payload, if it is an IP packet of the version that the EtherType names.
    pub fn ip(&self) -> Option<IpPacket<'a>> {
        let packet = IpPacket::parse(self.payload)?;
        let expected = if packet.source.is_ipv4() { ethertype::IPV4 } else { ethertype::IPV6 };
        (self.ethertype == expected).then_some(packet)
    }

    /// Like [`Self::ip`], but only for an untagged frame with a packet that is neither truncated nor a fragment.
    pub(crate) fn whole_ip(&self) -> Option<IpPacket<'a>> {
        self.ip().filter(|packet| packet.is_whole && self.tags.is_empty())
    }
}

/// The payload of an Ethernet frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// ARP.
    Arp(Arp),
    /// IPv4 or IPv6.
    Ip(Datagram),
    /// An unrecognized, truncated or malformed payload.
    Other,
}

/// A parsed Ethernet frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// Destination address.
    pub destination: MacAddr,
    /// Source address.
    pub source: MacAddr,
    /// VLAN tags, outermost first.
    pub tags: Vec<FrameTag>,
    /// The EtherType that follows the VLAN tags. Values below 0x0600 are 802.3 lengths.
    pub ethertype: u16,
    /// The parsed payload.
    pub payload: Payload,
    /// The captured length in bytes, excluding tags added by [`Frame::with_outer_tag`].
    pub length: usize,
}

impl Frame {
    /// Parses an Ethernet frame. Returns `None` if the header or a VLAN tag is truncated.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let ethernet = Ethernet::parse(bytes)?;
        let payload = match ethernet.ethertype {
            ethertype::ARP => Arp::parse(ethernet.payload).map(Payload::Arp),
            _ => ethernet.ip().map(|packet| Payload::Ip(packet.summary())),
        };

        let Ethernet { destination, source, tags, ethertype, .. } = ethernet;
        let payload = payload.unwrap_or(Payload::Other);
        Some(Self { destination, source, tags, ethertype, payload, length: bytes.len() })
    }

    /// Prepends a VLAN tag.
    ///
    /// Linux strips the outermost tag from captured frames and reports it in `PACKET_AUXDATA`. See packet(7).
    pub fn with_outer_tag(mut self, tag: FrameTag) -> Self {
        self.tags.insert(0, tag);
        self
    }

    /// Returns the VLAN IDs, outermost first.
    pub fn vlans(&self) -> Vec<u16> {
        self.tags.iter().map(|tag| tag.id).collect()
    }
}
