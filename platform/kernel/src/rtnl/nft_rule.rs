//! Encodes the expressions of nftables rules for netlink (linux/netfilter/nf_tables.h).

use super::{nfnetlink::Attributes, ports::find};
use netlink_packet_core::NlasIterator;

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
    /// The packet's traffic control class, in host byte order.
    Priority = 2,
    /// The packet's mark, in host byte order.
    Mark = 3,
    /// The input interface's name, padded to 16 bytes.
    Device = 6,
    /// The output interface's name, padded to 16 bytes.
    OutputDevice = 7,
    /// The address family (NFPROTO_*).
    Family = 15,
    /// The layer 4 protocol number.
    Transport = 16,
    /// The input interface's group, in host byte order.
    InputGroup = 21,
    /// The output interface's group, in host byte order.
    OutputGroup = 22,
    /// The input interface's kind, such as `bridge`, padded to 16 bytes.
    DeviceKind = 26,
}

/// A property of a packet's connection (`nft_ct_keys`). Reading one turns on connection tracking in the namespace.
#[derive(Debug, Clone, Copy)]
pub(super) enum Connection {
    /// A bit that stands for the packet's state, in host byte order.
    State = 0,
    /// One byte, which is 1 for a reply.
    Direction = 1,
    Mark = 3,
    /// The addresses of the first packet, before any translation.
    Source4 = 19,
    Destination4 = 20,
    Source6 = 21,
    Destination6 = 22,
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

/// Builds an expression that copies a register to the packet's metadata.
pub(super) fn set_meta(key: Meta, from: u32) -> Expression {
    ("meta", Attributes::default().number(2, key as u32).number(3, register(from)))
}

/// Builds an expression that loads a constant.
pub(super) fn immediate(value: &[u8], to: u32) -> Expression {
    ("immediate", Attributes::default().number(1, register(to)).nest(2, Attributes::default().bytes(1, value)))
}

/// Builds an expression that loads a property of the packet's connection. Only the state exists for untracked packets.
pub(super) fn connection(key: Connection, to: u32) -> Expression {
    let attributes = Attributes::default().number(1, register(to)).number(2, key as u32);
    match key {
        Connection::State | Connection::Direction | Connection::Mark => ("ct", attributes),
        // IP_CT_DIR_ORIGINAL is 0.
        _ => ("ct", attributes.bytes(3, &[0])),
    }
}

/// Builds an expression that copies a register to the connection's mark.
pub(super) fn set_connection_mark(from: u32) -> Expression {
    ("ct", Attributes::default().number(2, Connection::Mark as u32).number(4, register(from)))
}

pub(super) fn load(base: Base, offset: u32, length: u32, to: u32) -> Expression {
    let netns = Attributes::default().number(1, register(to)).number(2, base as u32);
    ("payload", netns.number(3, offset).number(4, length))
}

/// Builds the expressions that write `value` into the packet, using register 0. They update no checksum.
pub(super) fn overwrite(base: Base, offset: u32, value: &[u8]) -> [Expression; 2] {
    let netns = Attributes::default().number(2, base as u32).number(3, offset).number(4, value.len() as u32);
    // NFTA_PAYLOAD_SREG is 5.
    [immediate(value, 0), ("payload", netns.number(5, register(0)))]
}

pub(super) fn compare(from: u32, how: Comparison, with: &[u8]) -> Expression {
    let value = Attributes::default().bytes(1, with);
    ("cmp", Attributes::default().number(1, register(from)).number(2, how as u32).nest(3, value))
}

/// Builds an expression that ANDs a register with `bits`.
pub(super) fn mask(register_number: u32, bits: &[u8]) -> Expression {
    let at = register(register_number);
    let value = |bytes: &[u8]| Attributes::default().bytes(1, bytes);
    let netns = Attributes::default().number(1, at).number(2, at).number(3, bits.len() as u32);
    ("bitwise", netns.nest(4, value(bits)).nest(5, value(&vec![0; bits.len()])))
}

/// Builds an expression that matches if the key starting at register `from` is in `set`, or is absent if `is_in` is
/// false.
pub(super) fn lookup(set: &str, from: u32, is_in: bool) -> Expression {
    ("lookup", Attributes::default().text(1, set).number(2, register(from)).number(5, u32::from(!is_in)))
}

/// Builds an expression that adds the key starting at register `from` to `set`. A full set ends the rule.
pub(super) fn add_to_set(set: &str, from: u32) -> Expression {
    // NFT_DYNSET_OP_ADD is 0.
    ("dynset", Attributes::default().text(1, set).number(3, 0).number(4, register(from)))
}

/// Builds an expression that replaces the key starting at register `at` with its value in `map`. A missing key ends the
/// rule.
pub(super) fn map(map: &str, at: u32) -> Expression {
    ("lookup", Attributes::default().text(1, map).number(2, register(at)).number(3, register(at)))
}

pub(super) fn verdict(verdict: Verdict) -> Expression {
    set_verdict(Attributes::default().number(1, verdict as u32))
}

/// Builds an expression that continues in `chain`, and returns if no rule there decides.
pub(super) fn jump(chain: &str) -> Expression {
    set_verdict(Attributes::default().number(1, libc::NFT_JUMP as u32).text(2, chain))
}

/// Builds an expression that continues in `chain`, and does not return.
pub(super) fn goto(chain: &str) -> Expression {
    set_verdict(Attributes::default().number(1, libc::NFT_GOTO as u32).text(2, chain))
}

fn set_verdict(verdict: Attributes) -> Expression {
    // Register 0 is NFT_REG_VERDICT.
    ("immediate", Attributes::default().number(1, 0).nest(2, Attributes::default().nest(2, verdict)))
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

/// Sums the packets of all counters in the value of NFTA_RULE_EXPRESSIONS.
pub(super) fn counted_packets(expressions: &[u8]) -> u64 {
    let packets = |expression: &[u8]| {
        let counter = find(expression, 2).filter(|_| find(expression, 1) == Some(&b"counter\0"[..]))?;
        Some(u64::from_be_bytes(find(counter, 2)?.try_into().ok()?))
    };
    NlasIterator::new(expressions).map_while(Result::ok).filter_map(|expression| packets(expression.value())).sum()
}
