//! The layouts of packet headers. A `usize` constant that is named after a field is its offset in bytes.

/// Reads `N` bytes, or returns `None` if the packet is too short.
pub(crate) fn array<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// Reads a 16-bit field in network byte order.
pub(crate) fn half(bytes: &[u8], offset: usize) -> Option<u16> {
    array(bytes, offset).map(u16::from_be_bytes)
}

/// Writes a 16-bit field in network byte order. The field must be within `bytes`.
pub(crate) fn put_half(bytes: &mut [u8], offset: usize, value: u16) {
    bytes[offset..offset + size_of::<u16>()].copy_from_slice(&value.to_be_bytes());
}

/// IEEE 802.3 and 802.1Q.
pub(crate) mod ethernet {
    pub(crate) const DESTINATION: usize = 0;
    pub(crate) const SOURCE: usize = 6;
    /// The offsets of the EtherType after zero, one and two VLAN tags.
    pub(crate) const ETHERTYPES: [usize; 3] = [12, 16, 20];
}

/// RFC 826, for IPv4 over Ethernet.
pub(crate) mod arp {
    pub(crate) const OPERATION: usize = 6;
    pub(crate) const SENDER_ADDRESS: usize = 14;
    pub(crate) const TARGET_ADDRESS: usize = 24;

    pub(crate) const REQUEST: u16 = 1;
}

/// RFC 791.
pub(crate) mod ipv4 {
    pub(crate) const TOTAL_LENGTH: usize = 2;
    pub(crate) const FRAGMENT: usize = 6;
    pub(crate) const TTL: usize = 8;
    pub(crate) const PROTOCOL: usize = 9;
    pub(crate) const CHECKSUM: usize = 10;
    pub(crate) const SOURCE: usize = 12;
    pub(crate) const DESTINATION: usize = 16;
    pub(crate) const HEADER_BYTES: usize = 20;

    /// The first byte of a header without options.
    pub(crate) const VERSION_AND_LENGTH: u8 = 0x45;
    const HEADER_WORDS_MASK: u8 = 0x0f;
    pub(crate) const DONT_FRAGMENT: u16 = 0x4000;
    pub(crate) const FRAGMENT_OFFSET_MASK: u16 = 0x1fff;

    /// Returns what follows the header and its options.
    pub(crate) fn payload(packet: &[u8]) -> Option<&[u8]> {
        let first = packet.first()?;
        let header_words = usize::from(first & HEADER_WORDS_MASK);
        packet.get(header_words * size_of::<u32>()..)
    }
}

/// RFC 8200.
pub(crate) mod ipv6 {
    pub(crate) const PAYLOAD_LENGTH: usize = 4;
    pub(crate) const NEXT_HEADER: usize = 6;
    pub(crate) const HOP_LIMIT: usize = 7;
    pub(crate) const SOURCE: usize = 8;
    pub(crate) const DESTINATION: usize = 24;
    pub(crate) const HEADER_BYTES: usize = 40;

    /// The first byte of a header with the default traffic class.
    pub(crate) const VERSION: u8 = 0x60;
}

/// RFC 9293.
pub(crate) mod tcp {
    pub(crate) const SOURCE_PORT: usize = 0;
    pub(crate) const DESTINATION_PORT: usize = 2;
    pub(crate) const SEQUENCE: usize = 4;
    pub(crate) const ACKNOWLEDGMENT: usize = 8;
    pub(crate) const DATA_OFFSET: usize = 12;
    pub(crate) const FLAGS: usize = 13;
    pub(crate) const WINDOW: usize = 14;
    pub(crate) const CHECKSUM: usize = 16;
    pub(crate) const HEADER_BYTES: usize = 20;

    /// The byte at [`DATA_OFFSET`] in a header of five words.
    pub(crate) const WITHOUT_OPTIONS: u8 = 0x50;
    /// The kind and length of the maximum segment size option.
    pub(crate) const MSS_OPTION: [u8; 2] = [2, 4];
}

/// RFC 768.
pub(crate) mod udp {
    pub(crate) const SOURCE_PORT: usize = 0;
    pub(crate) const DESTINATION_PORT: usize = 2;
    pub(crate) const LENGTH: usize = 4;
    pub(crate) const CHECKSUM: usize = 6;
    pub(crate) const HEADER_BYTES: usize = 8;

    pub(crate) const DNS_PORT: u16 = 53;
}

/// RFC 7348. The offsets count from the start of the UDP header.
pub(crate) mod vxlan {
    pub(crate) const FLAGS: usize = 8;
    pub(crate) const VNI: usize = 12;
    pub(crate) const INNER_FRAME: usize = 16;

    pub(crate) const HAS_VNI: [u8; 4] = [8, 0, 0, 0];
}

/// RFC 792 and RFC 1812. ICMPv6 has the same header.
pub(crate) mod icmp {
    pub(crate) const TYPE: usize = 0;
    pub(crate) const CHECKSUM: usize = 2;
    pub(crate) const IDENTIFIER: usize = 4;
    pub(crate) const SEQUENCE: usize = 6;
    pub(crate) const NEXT_HOP_MTU: usize = 6;
    pub(crate) const HEADER_BYTES: usize = 8;

    // Message types.
    pub(crate) const ECHO_REPLY: u8 = 0;
    pub(crate) const UNREACHABLE: u8 = 3;
    pub(crate) const ECHO_REQUEST: u8 = 8;
    pub(crate) const TIME_EXCEEDED: u8 = 11;

    // Codes of `UNREACHABLE`.
    pub(crate) const NETWORK_UNREACHABLE: u8 = 0;
    pub(crate) const PROTOCOL_UNREACHABLE: u8 = 2;
    pub(crate) const PORT_UNREACHABLE: u8 = 3;
    pub(crate) const FRAGMENTATION_NEEDED: u8 = 4;
    pub(crate) const NETWORK_UNKNOWN: u8 = 6;
    pub(crate) const NETWORK_PROHIBITED: u8 = 9;
    pub(crate) const HOST_PROHIBITED: u8 = 10;
    pub(crate) const FILTERED: u8 = 13;

    /// Builds the header of an echo message, without its checksum.
    pub(crate) fn echo_header(kind: u8, identifier: u16, sequence: u16) -> Vec<u8> {
        let mut header = vec![0; HEADER_BYTES];
        header[TYPE] = kind;
        super::put_half(&mut header, IDENTIFIER, identifier);
        super::put_half(&mut header, SEQUENCE, sequence);
        header
    }
}

/// RFC 4443 and RFC 4861.
pub(crate) mod icmpv6 {
    pub(crate) const NEIGHBOR_TARGET: usize = 8;

    // Message types.
    pub(crate) const UNREACHABLE: u8 = 1;
    pub(crate) const PACKET_TOO_BIG: u8 = 2;
    pub(crate) const TIME_EXCEEDED: u8 = 3;
    pub(crate) const ECHO_REQUEST: u8 = 128;
    pub(crate) const ECHO_REPLY: u8 = 129;
    pub(crate) const NEIGHBOR_SOLICITATION: u8 = 135;
    pub(crate) const NEIGHBOR_ADVERTISEMENT: u8 = 136;

    // Codes of `UNREACHABLE`.
    pub(crate) const NO_ROUTE: u8 = 0;
    pub(crate) const PROHIBITED: u8 = 1;
    pub(crate) const PORT_UNREACHABLE: u8 = 4;
    pub(crate) const FAILED_POLICY: u8 = 5;
    pub(crate) const REJECT_ROUTE: u8 = 6;
}

pub(crate) fn octets(address: std::net::IpAddr) -> Vec<u8> {
    match address {
        std::net::IpAddr::V4(address) => address.octets().into(),
        std::net::IpAddr::V6(address) => address.octets().into(),
    }
}
