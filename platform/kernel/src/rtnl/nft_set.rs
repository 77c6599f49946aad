//! Encodes the definitions of nftables sets for netlink.
//!
//! The kernel needs only the length of a key. Its type lets `nft list ruleset` print a set so that it can be loaded
//! again, which administrators rely on to save their firewall.

use super::{nfnetlink::Attributes, ports::find};
use std::time::Duration;

/// One component of a set's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Field {
    Mac,
    Ipv4,
    Ipv6,
    /// A UDP destination port.
    Port,
    /// An IP protocol number.
    Protocol,
    /// A packet's mark.
    Mark,
    /// A packet's traffic control class.
    Priority,
    /// An interface's group.
    Group,
    /// An interface's name, padded to 16 bytes.
    Name,
    /// The VXLAN network identifier, which is `@th,96,24` in the syntax of nft(8).
    Vni,
}

impl Field {
    /// Returns the field's data type (nftables, datatype.h) and its length in bytes.
    fn layout(self) -> (u32, u32) {
        match self {
            Self::Mac => (9, 6),
            Self::Ipv4 => (7, 4),
            Self::Ipv6 => (8, 16),
            Self::Port => (13, 2),
            Self::Protocol => (12, 1),
            Self::Mark => (19, 4),
            Self::Priority => (23, 4),
            Self::Group => (35, 4),
            Self::Name => (41, 16),
            Self::Vni => (4, 3),
        }
    }

    /// Encodes the field's byte order (nftables, datatype.h, `byteorder`).
    fn byte_order(self) -> [u8; 4] {
        let is_native = matches!(self, Self::Mark | Self::Priority | Self::Group | Self::Name);
        u32::to_ne_bytes(if is_native { 1 } else { 2 })
    }

    /// Encodes the expression that reads the field from a packet: a protocol and one of its header fields, or else a
    /// base, an offset and a length in bits (nftables, payload.c, `payload_expr_build_udata`).
    fn expression(self) -> Vec<u8> {
        const EXPR_PAYLOAD: u32 = 7;
        let numbers: &[u32] = match self {
            Self::Mac => &[16, 2],
            Self::Ipv4 => &[12, 11],
            Self::Ipv6 => &[13, 8],
            Self::Port => &[6, 2],
            Self::Vni => &[0, 0, 3, 96, 24],
            // No key combines these with a VNI.
            Self::Protocol | Self::Mark | Self::Priority | Self::Group | Self::Name => &[],
        };
        expression(EXPR_PAYLOAD, &numbered(numbers.iter().map(|number| number.to_ne_bytes().to_vec())))
    }
}

/// The kind of a set's elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum SetKind {
    /// Keys without values.
    Plain,
    /// Keys that the kernel deletes after some time.
    Expiring(Duration),
    /// Keys with a 4-byte value.
    Map(Field),
    /// Ranges of keys with a 4-byte value.
    RangeMap(Field),
}

/// An element of a set.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) key: Vec<u8>,
    /// The value, if the set is a map.
    pub(super) value: Option<u32>,
    /// Whether the key is the first one after a range.
    pub(super) ends_range: bool,
}

impl Entry {
    /// Creates an element without a value.
    pub(super) fn new(key: Vec<u8>) -> Self {
        Self { key, value: None, ends_range: false }
    }

    /// Encodes the element (`nft_set_elem_attributes`). A deletion needs no value.
    pub(super) fn encode(&self, with_value: bool) -> Attributes {
        let data = |bytes: &[u8]| Attributes::default().bytes(1, bytes);
        let attributes = Attributes::default().nest(1, data(&self.key));
        match self.value {
            Some(value) if with_value => attributes.nest(2, data(&value.to_ne_bytes())),
            // NFT_SET_ELEM_INTERVAL_END is 1.
            _ if self.ends_range => attributes.number(3, 1),
            _ => attributes,
        }
    }

    /// Decodes an element that the kernel has listed.
    pub(super) fn decode(element: &[u8]) -> Option<Self> {
        let data = |kind| find(find(element, kind)?, 1);
        let value = data(2).and_then(|value| value.try_into().ok()).map(u32::from_ne_bytes);
        let ends_range = find(element, 3).and_then(<[u8]>::last).is_some_and(|flags| flags & 1 != 0);
        Some(Self { key: data(1)?.to_vec(), value, ends_range })
    }
}

/// A named set.
#[derive(Hash)]
pub(super) struct Set {
    pub(super) name: &'static str,
    /// The components of a key. If there are several, each is padded to 4 bytes.
    pub(super) fields: &'static [Field],
    pub(super) kind: SetKind,
    /// The elements that are part of the table's definition. Others can be added without making it outdated.
    pub(super) keys: Vec<Vec<u8>>,
}

impl Set {
    /// Creates an empty set without values.
    pub(super) fn new(name: &'static str, fields: &'static [Field]) -> Self {
        Self { name, fields, kind: SetKind::Plain, keys: Vec::new() }
    }

    /// Appends the attributes that define the set (`nft_set_attributes`).
    pub(super) fn describe(&self, attributes: Attributes) -> Attributes {
        let layouts = || self.fields.iter().map(|field| field.layout());
        let key_type = layouts().fold(0, |all, (key_type, _)| all << 6 | key_type);
        let padding = if self.fields.len() > 1 { 4 } else { 1 };
        let key_bytes = layouts().map(|(_, bytes)| bytes.next_multiple_of(padding)).sum();
        let attributes = attributes.text(2, self.name).number(4, key_type).number(5, key_bytes);
        // Without the byte orders (NFTNL_UDATA_SET_KEYBYTEORDER and DATABYTEORDER), nft prints numbers reversed.
        let mut orders = match self.fields {
            [field] => user_data(0, &field.byte_order()),
            _ => Vec::new(),
        };
        // The flags are NFT_SET_INTERVAL (4), NFT_SET_MAP (8) and NFT_SET_TIMEOUT (16).
        let attributes = match self.kind {
            SetKind::Plain => attributes.number(3, 0),
            SetKind::Expiring(time) => attributes.number(3, 16).bytes(11, &(time.as_millis() as u64).to_be_bytes()),
            SetKind::Map(value) | SetKind::RangeMap(value) => {
                orders.extend(user_data(1, &value.byte_order()));
                let flags = if self.kind == SetKind::Map(value) { 8 } else { 8 | 4 };
                attributes.number(3, flags).number(6, value.layout().0).number(7, value.layout().1)
            }
        };
        if !self.fields.contains(&Field::Vni) {
            return if orders.is_empty() { attributes } else { attributes.bytes(13, &orders) };
        }
        // A plain integer has no type name, so nft needs a `typeof` declaration (NFTNL_UDATA_SET_KEY_TYPEOF).
        const EXPR_CONCAT: u32 = 13;
        let key = expression(EXPR_CONCAT, &numbered(self.fields.iter().map(|field| field.expression())));
        attributes.bytes(13, &user_data(3, &key))
    }
}

/// Encodes one item of user data, which has a type and a length of one byte each (libnftnl, udata.h).
fn user_data(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind, value.len() as u8], value].concat()
}

/// Encodes `values` as user data of the types 0, 1, 2 and so on.
fn numbered(values: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    (0..).zip(values).flat_map(|(kind, value)| user_data(kind, &value)).collect()
}

fn expression(kind: u32, data: &[u8]) -> Vec<u8> {
    [user_data(0, &kind.to_ne_bytes()), user_data(1, data)].concat()
}
