//! Builds and parses Ethernet frames without performing I/O.
//!
//! The parser accepts untrusted input and never panics. Unrecognized protocols are returned as `Other` variants.

#![forbid(unsafe_code)]

mod announce;
mod bytes;
mod checksum;
mod display;
mod frame;
mod ip;
mod layout;
pub mod membership;
mod udp;

pub use announce::{
    announcement, arp_probe, gratuitous_arp, neighbor_probe, neighbor_solicitation, probe, unsolicited_advertisement,
};
pub use checksum::{icmpv6_checksum, internet_checksum};
pub use frame::{Arp, Frame, FrameTag, Payload};
pub use ip::{Datagram, Transport};
pub use udp::{UdpFrame, multicast_mac, udp_broadcast, udp_multicast, udp_payload};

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
