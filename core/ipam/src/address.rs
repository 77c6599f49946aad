//! Conversions between IP addresses and `u128`, so that one allocator handles both address families.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
pub use model::Family;

/// Converts an integer to an address, truncating it to the family's width.
pub(crate) fn from_number(family: Family, number: u128) -> IpAddr {
    match family {
        #[allow(clippy::cast_possible_truncation)] // the upper bits of an IPv4 number are zero
        Family::Ipv4 => IpAddr::V4(Ipv4Addr::from_bits(number as u32)),
        Family::Ipv6 => IpAddr::V6(Ipv6Addr::from_bits(number)),
    }
}

/// Converts an address to an integer.
pub(crate) fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(a) => u128::from(a.to_bits()),
        IpAddr::V6(a) => a.to_bits(),
    }
}

/// Returns the first and last address of a prefix. Bounds are inclusive because the size of `::/0` overflows `u128`.
pub(crate) fn bounds(net: &IpNet) -> (u128, u128) {
    (number(net.network()), number(net.broadcast()))
}

/// Returns whether two prefixes overlap.
pub(crate) fn overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(b) || b.contains(a)
}
