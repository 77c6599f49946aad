//! The Internet checksum (RFC 1071) and ICMPv6's use of it (RFC 4443 section 2.3).

use std::net::Ipv6Addr;

/// ICMPv6's protocol number, part of the pseudo-header.
const ICMPV6: u8 = 58;

fn sum(bytes: &[u8]) -> u64 {
    let pairs = bytes.chunks_exact(2);
    let odd = pairs.remainder().first().map_or(0, |byte| u64::from(*byte) << 8);
    pairs.fold(odd, |total, pair| total + u64::from(u16::from_be_bytes([pair[0], pair[1]])))
}

fn fold(mut total: u64) -> u16 {
    while total > 0xffff {
        total = (total & 0xffff) + (total >> 16);
    }
    !(total as u16)
}

/// Computes the Internet checksum (RFC 1071). Returns 0 if `bytes` already includes a valid checksum.
pub fn internet_checksum(bytes: &[u8]) -> u16 {
    fold(sum(bytes))
}

/// Computes an ICMPv6 checksum. Returns 0 if `message` already includes a valid checksum.
pub fn icmpv6_checksum(source: Ipv6Addr, destination: Ipv6Addr, message: &[u8]) -> u16 {
    ipv6_checksum(source, destination, ICMPV6, message)
}

/// Computes an upper-layer checksum that includes the IPv6 pseudo-header (RFC 8200 section 8.1).
pub(crate) fn ipv6_checksum(source: Ipv6Addr, destination: Ipv6Addr, protocol: u8, message: &[u8]) -> u16 {
    let length = message.len() as u64;
    let total = sum(&source.octets())
        + sum(&destination.octets())
        + (length >> 16)
        + (length & 0xffff)
        + u64::from(protocol)
        + sum(message);
    fold(total)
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
