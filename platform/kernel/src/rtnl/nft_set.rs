//! Encodes the definitions of nftables sets for netlink.
//!
//! The kernel needs only the length of a key. Its type lets `nft list ruleset` print a set so that it can be loaded
//! again, which administrators rely on to save their firewall.

use super::nfnetlink::Attributes;

/// One component of a set's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Field {
    Mac,
    Ipv4,
    Ipv6,
    /// A UDP destination port.
    Port,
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
            Self::Vni => (4, 3),
        }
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
        };
        expression(EXPR_PAYLOAD, &numbered(numbers.iter().map(|number| number.to_ne_bytes().to_vec())))
    }
}

/// A named set.
#[derive(Hash)]
pub(super) struct Set {
    pub(super) name: &'static str,
    /// The components of a key. If there are several, each is padded to 4 bytes.
    pub(super) fields: &'static [Field],
    /// The elements that are part of the table's definition. Others can be added without making it outdated.
    pub(super) keys: Vec<Vec<u8>>,
}

impl Set {
    /// Appends the attributes that define the set (`nft_set_attributes`).
    pub(super) fn describe(&self, attributes: Attributes) -> Attributes {
        let layouts = || self.fields.iter().map(|field| field.layout());
        let key_type = layouts().fold(0, |all, (key_type, _)| all << 6 | key_type);
        let padding = if self.fields.len() > 1 { 4 } else { 1 };
        let key_bytes = layouts().map(|(_, bytes)| bytes.next_multiple_of(padding)).sum();
        let attributes = attributes.text(2, self.name).number(3, 0).number(4, key_type).number(5, key_bytes);
        if !self.fields.contains(&Field::Vni) {
            return attributes;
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
