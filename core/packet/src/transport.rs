//! Summarizes the upper-layer header of an IP packet.

use std::net::Ipv6Addr;

use etherparse::icmpv6::{NdpOptionSlice, NeighborAdvertisementPayloadSlice, NeighborSolicitationPayloadSlice};
use etherparse::{IcmpEchoHeader, Icmpv4Slice, Icmpv4Type, Icmpv6Slice, Icmpv6Type};
use model::MacAddr;

use crate::{IpPacket, protocol};

/// The upper-layer header of an IP datagram.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transport {
    /// An ICMP or ICMPv6 echo message.
    Echo {
        /// `true` for a reply, `false` for a request.
        reply: bool,
        /// The identifier.
        id: u16,
        /// The sequence number.
        sequence: u16,
    },
    /// A neighbor solicitation (RFC 4861 section 4.3).
    NeighborSolicitation {
        /// The address being resolved.
        target: Ipv6Addr,
    },
    /// A neighbor advertisement (RFC 4861 section 4.4).
    NeighborAdvertisement {
        /// The address being advertised.
        target: Ipv6Addr,
        /// The router flag.
        router: bool,
        /// The solicited flag.
        solicited: bool,
        /// The override flag.
        overrides: bool,
        /// The target link-layer address, if the message has that option.
        link_address: Option<MacAddr>,
    },
    /// Any other ICMP or ICMPv6 message.
    Icmp {
        /// The ICMP type.
        kind: u8,
        /// The ICMP code.
        code: u8,
    },
    /// UDP.
    Udp {
        /// Source port.
        source: u16,
        /// Destination port.
        destination: u16,
    },
    /// TCP.
    Tcp {
        /// Source port.
        source: u16,
        /// Destination port.
        destination: u16,
    },
    /// A non-initial fragment, which has no upper-layer header.
    Fragment {
        /// The IP protocol number.
        protocol: u8,
    },
    /// An unrecognized protocol or a truncated header.
    Other {
        /// The IPv4 protocol number or the last IPv6 Next Header value.
        protocol: u8,
    },
}

impl Transport {
    pub(crate) fn of(packet: &IpPacket<'_>) -> Self {
        let protocol = packet.protocol;
        if packet.is_later_fragment {
            return Self::Fragment { protocol };
        }

        let known = match protocol {
            protocol::ICMP => Self::icmp(packet.payload),
            protocol::ICMPV6 => Self::icmpv6(packet.payload),
            protocol::UDP => packet.ports().map(|(source, destination)| Self::Udp { source, destination }),
            protocol::TCP => packet.ports().map(|(source, destination)| Self::Tcp { source, destination }),
            _ => None,
        };
        known.unwrap_or(Self::Other { protocol })
    }

    fn icmp(bytes: &[u8]) -> Option<Self> {
        let message = Icmpv4Slice::from_slice(bytes).ok()?;
        Some(match message.icmp_type() {
            Icmpv4Type::EchoRequest(IcmpEchoHeader { id, seq }) => Self::Echo { reply: false, id, sequence: seq },
            Icmpv4Type::EchoReply(IcmpEchoHeader { id, seq }) => Self::Echo { reply: true, id, sequence: seq },
            _ => Self::Icmp { kind: message.type_u8(), code: message.code_u8() },
        })
    }

    fn icmpv6(bytes: &[u8]) -> Option<Self> {
        let message = Icmpv6Slice::from_slice(bytes).ok()?;
        Some(match message.icmp_type() {
            Icmpv6Type::EchoRequest(IcmpEchoHeader { id, seq }) => Self::Echo { reply: false, id, sequence: seq },
            Icmpv6Type::EchoReply(IcmpEchoHeader { id, seq }) => Self::Echo { reply: true, id, sequence: seq },
            Icmpv6Type::NeighborSolicitation => {
                let body = NeighborSolicitationPayloadSlice::from_slice(message.payload()).ok()?;
                Self::NeighborSolicitation { target: body.target_address() }
            }
            Icmpv6Type::NeighborAdvertisement(flags) => {
                let body = NeighborAdvertisementPayloadSlice::from_slice(message.payload()).ok()?;
                Self::NeighborAdvertisement {
                    target: body.target_address(),
                    router: flags.router,
                    solicited: flags.solicited,
                    overrides: flags.r#override,
                    link_address: body.options_iterator().map_while(Result::ok).find_map(target_link_address),
                }
            }
            _ => Self::Icmp { kind: message.type_u8(), code: message.code_u8() },
        })
    }
}

fn target_link_address(option: NdpOptionSlice<'_>) -> Option<MacAddr> {
    let NdpOptionSlice::TargetLinkLayerAddress(option) = option else { return None };
    option.link_layer_address().try_into().ok().map(MacAddr)
}
