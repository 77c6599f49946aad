//! Parses and builds packets with etherparse, without performing I/O. No other crate knows the layout of a header.
//!
//! The parsers accept untrusted and truncated input, and never panic. [`Ethernet`] and [`IpPacket`] borrow the bytes
//! and decode a layer on request. [`Frame`] is an owned summary of all layers.
//!
//! # Example
//!
//! ```
//! use trunkline_packet::{Frame, Payload, arp_request};
//!
//! let router = "192.168.1.1".parse()?;
//! let bytes = arp_request(model::MacAddr([2, 0, 0, 0, 0, 7]), "192.168.1.50".parse()?, router);
//!
//! let frame = Frame::parse(&bytes).unwrap();
//! assert!(matches!(frame.payload, Payload::Arp(arp) if arp.request && arp.target == router));
//! assert!(Frame::parse(&bytes[..5]).is_none());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod announce;
mod build;
mod checksum;
mod display;
mod frame;
pub mod icmp;
mod ip;
pub mod membership;
mod transport;
mod udp;
pub mod vxlan;

pub use announce::{
    announcement, arp_probe, arp_request, gratuitous_arp, neighbor_probe, neighbor_solicitation, probe,
    unsolicited_advertisement,
};
pub use build::Envelope;
pub use checksum::{icmpv6_checksum, internet_checksum};
pub use frame::{Arp, Ethernet, Frame, FrameTag, Payload};
pub use ip::{Datagram, IpPacket, TcpSegment, tcp_endpoints};
pub use transport::Transport;
pub use udp::{RawUdp, UdpFrame, multicast_mac, udp_broadcast, udp_multicast, udp_payload};

/// IP protocol numbers (IANA's registry).
pub mod protocol {
    use etherparse::IpNumber;

    /// ICMP.
    pub const ICMP: u8 = IpNumber::ICMP.0;
    /// IGMP.
    pub const IGMP: u8 = IpNumber::IGMP.0;
    /// TCP.
    pub const TCP: u8 = IpNumber::TCP.0;
    /// UDP.
    pub const UDP: u8 = IpNumber::UDP.0;
    /// ICMPv6.
    pub const ICMPV6: u8 = IpNumber::IPV6_ICMP.0;
}

/// EtherTypes (IEEE 802 numbers registry).
pub mod ethertype {
    /// IPv4.
    pub const IPV4: u16 = 0x0800;
    /// ARP.
    pub const ARP: u16 = 0x0806;
    /// IPv6.
    pub const IPV6: u16 = 0x86dd;
    /// An 802.1Q tag.
    pub const VLAN: u16 = 0x8100;
    /// An 802.1ad service tag.
    pub const SERVICE_VLAN: u16 = 0x88a8;
    /// The legacy QinQ service tag that predates 802.1ad.
    pub const OLD_SERVICE_VLAN: u16 = 0x9100;
}
