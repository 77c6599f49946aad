//! The Internet checksum (RFC 1071) and ICMPv6's use of it (RFC 4443 section 2.3).

use std::net::Ipv6Addr;

use etherparse::checksum::Sum16BitWords;

use crate::protocol;

/// Computes the Internet checksum (RFC 1071). Returns 0 if `bytes` already includes a valid checksum.
pub fn internet_checksum(bytes: &[u8]) -> u16 {
    u16::from_be(Sum16BitWords::new().add_slice(bytes).ones_complement())
}

/// Computes an ICMPv6 checksum. Returns 0 if `message` already includes a valid checksum.
pub fn icmpv6_checksum(source: Ipv6Addr, destination: Ipv6Addr, message: &[u8]) -> u16 {
    ipv6_checksum(source, destination, protocol::ICMPV6, message)
}

/// Computes an upper-layer checksum that includes the IPv6 pseudo-header (RFC 8200 section 8.1).
pub(crate) fn ipv6_checksum(source: Ipv6Addr, destination: Ipv6Addr, protocol: u8, message: &[u8]) -> u16 {
    let length = (message.len() as u32).to_be_bytes();
    internet_checksum(&[&source.octets()[..], &destination.octets(), &length, &[0, protocol], message].concat())
}

#[cfg(test)]
mod tests {
    use super::internet_checksum;

    #[test]
    fn checksum_matches_rfc_1071_example() {
        let bytes = [0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7];
        assert_eq!(internet_checksum(&bytes), !0xddf2);
        assert_eq!(internet_checksum(&[]), 0xffff);
        assert_eq!(internet_checksum(&[0x12]), !0x1200);
    }
}
