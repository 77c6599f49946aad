//! ICMP and ICMPv6 errors, and echo messages as raw sockets send and receive them (raw(7)).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use etherparse::icmpv4::DestUnreachableHeader as Unreachable;
use etherparse::icmpv6::DestUnreachableCode as Unreachable6;
use etherparse::{
    IcmpEchoHeader, Icmpv4Header, Icmpv4Slice, Icmpv4Type, Icmpv6Header, Icmpv6Slice, Icmpv6Type, IpNumber, Ipv4Header,
    Ipv6Header, PacketBuilder,
};
use serde::{Deserialize, Serialize};

use crate::build::encode;
use crate::{IpPacket, protocol};

/// The meaning of an ICMP or ICMPv6 error (RFC 792, RFC 4443).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorKind {
    /// A router has no route.
    Network,
    /// The last router cannot find the host.
    Host,
    /// Nothing listens on the port.
    Port,
    /// A filter rejects the packet.
    Prohibited,
    /// The packet exceeds a link's MTU.
    TooBig,
    /// The hop limit ran out.
    TimeExceeded,
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Network => "network unreachable",
            Self::Host => "host unreachable",
            Self::Port => "port unreachable",
            Self::Prohibited => "administratively prohibited",
            Self::TooBig => "packet too big",
            Self::TimeExceeded => "time exceeded",
        })
    }
}

/// An ICMP or ICMPv6 error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErrorMessage<'a> {
    /// What went wrong.
    pub kind: ErrorKind,
    /// The MTU of the next link in bytes, for [`ErrorKind::TooBig`].
    pub mtu: Option<u32>,
    /// The start of the packet that caused the error.
    pub quoted: IpPacket<'a>,
}

impl<'a> ErrorMessage<'a> {
    /// Returns `None` unless `packet` is an error that quotes at least an IP header.
    pub fn parse(packet: &IpPacket<'a>) -> Option<Self> {
        if let Some(bytes) = packet.payload_of(protocol::ICMP) {
            let message = Icmpv4Slice::from_slice(bytes).ok()?;
            let (kind, mtu) = classify(message.icmp_type())?;
            return Some(Self { kind, mtu, quoted: IpPacket::parse(message.payload())? });
        }

        let message = Icmpv6Slice::from_slice(packet.payload_of(protocol::ICMPV6)?).ok()?;
        let (kind, mtu) = classify_ipv6(message.icmp_type())?;
        Some(Self { kind, mtu, quoted: IpPacket::parse(message.payload())? })
    }
}

/// Returns an error's kind and MTU (RFC 1812 section 5.2.7.1, RFC 1191).
fn classify(kind: Icmpv4Type) -> Option<(ErrorKind, Option<u32>)> {
    let reason = match kind {
        Icmpv4Type::DestinationUnreachable(reason) => reason,
        Icmpv4Type::TimeExceeded(_) => return Some((ErrorKind::TimeExceeded, None)),
        _ => return None,
    };
    Some(match reason {
        Unreachable::Network | Unreachable::NetworkUnknown => (ErrorKind::Network, None),
        Unreachable::Protocol | Unreachable::Port => (ErrorKind::Port, None),
        Unreachable::FragmentationNeeded { next_hop_mtu } => (ErrorKind::TooBig, Some(next_hop_mtu.into())),
        Unreachable::NetworkProhibited | Unreachable::HostProhibited | Unreachable::FilterProhibited => {
            (ErrorKind::Prohibited, None)
        }
        _ => (ErrorKind::Host, None),
    })
}

fn classify_ipv6(kind: Icmpv6Type) -> Option<(ErrorKind, Option<u32>)> {
    let reason = match kind {
        Icmpv6Type::DestinationUnreachable(reason) => reason,
        Icmpv6Type::PacketTooBig { mtu } => return Some((ErrorKind::TooBig, Some(mtu))),
        Icmpv6Type::TimeExceeded(_) => return Some((ErrorKind::TimeExceeded, None)),
        _ => return None,
    };
    let kind = match reason {
        Unreachable6::NoRoute => ErrorKind::Network,
        Unreachable6::Port => ErrorKind::Port,
        Unreachable6::Prohibited | Unreachable6::SourceAddressFailedPolicy | Unreachable6::RejectRoute => {
            ErrorKind::Prohibited
        }
        Unreachable6::BeyondScope | Unreachable6::Address => ErrorKind::Host,
    };
    Some((kind, None))
}

/// The contents of an echo request or reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Echo<'a> {
    /// The identifier.
    pub id: u16,
    /// The sequence number.
    pub sequence: u16,
    /// The data.
    pub data: &'a [u8],
}

impl<'a> Echo<'a> {
    /// Builds a request to `peer` without an IP header. The data is padded so that the IP packet has `size` bytes.
    /// The kernel adds the checksum of ICMPv6.
    pub fn request(&self, peer: IpAddr, size: u32) -> Vec<u8> {
        let ip_header = if peer.is_ipv4() { Ipv4Header::MIN_LEN } else { Ipv6Header::LEN };
        let padded = (size.min(u16::MAX.into()) as usize).saturating_sub(ip_header + Icmpv4Header::MIN_LEN);
        let mut data = self.data.to_vec();
        data.resize(padded.max(data.len()), 0);

        let echo = IcmpEchoHeader { id: self.id, seq: self.sequence };
        if peer.is_ipv4() {
            [&Icmpv4Header::with_checksum(Icmpv4Type::EchoRequest(echo), &data).to_bytes()[..], &data].concat()
        } else {
            [&Icmpv6Header::new(Icmpv6Type::EchoRequest(echo)).to_bytes()[..], &data].concat()
        }
    }

    /// Parses a reply from `peer`, which may be truncated. Only IPv4 raw sockets receive the IP header.
    pub fn parse_reply(peer: IpAddr, bytes: &'a [u8]) -> Option<Self> {
        if peer.is_ipv4() {
            let message = Icmpv4Slice::from_slice(IpPacket::parse(bytes)?.payload_of(protocol::ICMP)?).ok()?;
            let Icmpv4Type::EchoReply(echo) = message.icmp_type() else { return None };
            return Some(Self { id: echo.id, sequence: echo.seq, data: message.payload() });
        }

        let message = Icmpv6Slice::from_slice(bytes).ok()?;
        let Icmpv6Type::EchoReply(echo) = message.icmp_type() else { return None };
        Some(Self { id: echo.id, sequence: echo.seq, data: message.payload() })
    }
}

/// Puts an ICMP message in an IPv4 packet that must not be fragmented, for a socket with `IP_HDRINCL`. The kernel fills
/// in the source address.
pub fn unfragmentable(destination: Ipv4Addr, ttl: u8, message: &[u8]) -> Vec<u8> {
    // etherparse sets the flag by default.
    let builder = PacketBuilder::ipv4([0; 4], destination.octets(), ttl);
    encode(|packet| builder.write_to_vec(packet, IpNumber::ICMP, message))
}
