//! The elements of sets, as text for a new table and as bytes for netlink.

use std::net::IpAddr;

use model::MacAddr;

use super::text::{InterfaceName, Literal};
use crate::Neighbor;

/// The size of an interface name (IFNAMSIZ).
const NAME_BYTES: usize = 16;

/// One component of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Field {
    Address(IpAddr),
    Mac(MacAddr),
    /// Any interface name.
    Name(String),
}

/// A desired element of a set.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Element {
    pub(super) set: &'static str,
    key: Vec<Field>,
}

/// An element as the kernel stores it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    /// The key. If it has several components, each is padded to 4 bytes.
    pub key: Vec<u8>,
}

impl Entry {
    /// Creates an entry.
    pub fn new(key: Vec<u8>) -> Self {
        Self { key }
    }
}

impl Element {
    pub(super) fn new(set: &'static str, key: impl Into<Vec<Field>>) -> Self {
        Self { set, key: key.into() }
    }

    /// Creates an element of the first of `sets` for an IPv4 address, or of the second for an IPv6 address.
    pub(super) fn address(sets: [&'static str; 2], address: IpAddr) -> Self {
        Self::new(for_family(sets, address), [Field::Address(address)])
    }

    /// Creates the element of `pairs4` or `pairs6` that lets a MAC address use an IP address.
    pub(super) fn pair(Neighbor { address, mac }: Neighbor) -> Self {
        match address {
            IpAddr::V4(_) => Self::new("pairs4", [Field::Mac(mac), Field::Address(address)]),
            IpAddr::V6(_) => Self::new("pairs6", [Field::Address(address), Field::Mac(mac)]),
        }
    }

    /// Encodes the element.
    pub fn entry(&self) -> Entry {
        let mut key = Vec::new();
        for field in &self.key {
            key.extend(field.bytes());
            if self.key.len() > 1 {
                key.resize(key.len().next_multiple_of(4), 0);
            }
        }
        Entry::new(key)
    }

    /// Returns the element in the syntax of nft(8), or `None` if it has a name that cannot be quoted.
    pub(super) fn literal(&self) -> Option<String> {
        Some(self.key.iter().map(Field::literal).collect::<Option<Vec<_>>>()?.join(" . "))
    }
}

impl Field {
    fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Address(address) => octets(*address),
            Self::Mac(mac) => mac.0.into(),
            Self::Name(name) => name.bytes().chain(std::iter::repeat(0)).take(NAME_BYTES).collect(),
        }
    }

    fn literal(&self) -> Option<String> {
        Some(match self {
            Self::Address(address) => address_literal(*address),
            Self::Mac(mac) => mac.to_string(),
            Self::Name(name) => (&InterfaceName::new(name)?).literal()?,
        })
    }
}

/// Writes all groups of an IPv6 address, because some versions of nft misread one that ends in an IPv4 address.
fn address_literal(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|group| format!("{group:x}")).join(":"),
    }
}

pub(super) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

/// Returns the first of `sets` for an IPv4 address, and the second for an IPv6 address.
pub(super) fn for_family(sets: [&'static str; 2], address: IpAddr) -> &'static str {
    let [ipv4, ipv6] = sets;
    if address.is_ipv4() { ipv4 } else { ipv6 }
}
