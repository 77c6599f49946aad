//! Encodes the expressions of nftables rules for netlink (linux/netfilter/nf_tables.h).

use super::nfnetlink::Attributes;

/// The packet header that a payload offset is relative to.
#[derive(Debug, Clone, Copy)]
pub(super) enum Base {
    LinkLayer = 0,
    Network = 1,
    Transport = 2,
}

/// A packet metadata key (`nft_meta_keys`).
#[derive(Debug, Clone, Copy)]
pub(super) enum Meta {
    /// The packet's EtherType.
    Protocol = 1,
    /// The input interface's name, padded to 16 bytes.
    Device = 6,
    /// The address family (NFPROTO_*).
    Family = 15,
    /// The layer 4 protocol number.
    Transport = 16,
    /// The input interface's kind, such as `bridge`, padded to 16 bytes.
    DeviceKind = 26,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Comparison {
    Equal = 0,
    NotEqual = 1,
    Less = 2,
    Greater = 4,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Verdict {
    Drop = 0,
    Accept = 1,
}

/// A rule expression's name and attributes. Register numbers refer to the 4-byte registers.
pub(super) type Expression = (&'static str, Attributes);

fn register(number: u32) -> u32 {
    // The 4-byte registers start at NFT_REG32_00, which is 8.
    8 + number
}

pub(super) fn meta(key: Meta, to: u32) -> Expression {
    ("meta", Attributes::default().number(1, register(to)).number(2, key as u32))
}

pub(super) fn load(base: Base, offset: u32, length: u32, to: u32) -> Expression {
    let place = Attributes::default().number(1, register(to)).number(2, base as u32);
    ("payload", place.number(3, offset).number(4, length))
}

pub(super) fn compare(from: u32, how: Comparison, with: &[u8]) -> Expression {
    let value = Attributes::default().bytes(1, with);
    ("cmp", Attributes::default().number(1, register(from)).number(2, how as u32).nest(3, value))
}

/// Builds an expression that ANDs a register with `bits`.
pub(super) fn mask(register_number: u32, bits: &[u8]) -> Expression {
    let at = register(register_number);
    let value = |bytes: &[u8]| Attributes::default().bytes(1, bytes);
    let place = Attributes::default().number(1, at).number(2, at).number(3, bits.len() as u32);
    ("bitwise", place.nest(4, value(bits)).nest(5, value(&vec![0; bits.len()])))
}

/// Builds an expression that matches if the key starting at register `from` is in `set`, or is absent if `is_in` is
/// false.
pub(super) fn lookup(set: &str, from: u32, is_in: bool) -> Expression {
    ("lookup", Attributes::default().text(1, set).number(2, register(from)).number(5, u32::from(!is_in)))
}

pub(super) fn verdict(verdict: Verdict) -> Expression {
    let code = Attributes::default().nest(2, Attributes::default().number(1, verdict as u32));
    // Register 0 is NFT_REG_VERDICT.
    ("immediate", Attributes::default().number(1, 0).nest(2, code))
}

/// Builds an expression that looks up the type of the source address (RTN_*), as `fib saddr type` does.
pub(super) fn source_address_type(to: u32) -> Expression {
    // NFT_FIB_RESULT_ADDRTYPE is 3, and NFTA_FIB_F_SADDR is 1.
    ("fib", Attributes::default().number(1, register(to)).number(2, 3).number(3, 1))
}

/// Builds an expression that looks up the type of the destination address (RTN_*), as `fib daddr type` does.
pub(super) fn destination_address_type(to: u32) -> Expression {
    // NFTA_FIB_F_DADDR is 2.
    ("fib", Attributes::default().number(1, register(to)).number(2, 3).number(3, 2))
}

pub(super) fn counter() -> Expression {
    ("counter", Attributes::default())
}

/// Builds an expression that exempts the packet from connection tracking.
pub(super) fn notrack() -> Expression {
    ("notrack", Attributes::default())
}

/// Builds the expressions that compare an interface's name or kind with `text`.
pub(super) fn interface(key: Meta, text: &str) -> [Expression; 2] {
    let mut padded = [0; 16];
    padded.iter_mut().zip(text.bytes()).for_each(|(to, from)| *to = from);
    [meta(key, 0), compare(0, Comparison::Equal, &padded)]
}

/// Encodes a rule's expressions as the value of NFTA_RULE_EXPRESSIONS.
pub(super) fn encode(rule: &[Expression]) -> Attributes {
    let one = |(name, data): &Expression| Attributes::default().text(1, name).nest(2, data.clone());
    rule.iter().fold(Attributes::default(), |all, expression| all.nest(1, one(expression)))
}
