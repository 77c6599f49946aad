//! A minimal nftables netlink encoder for the overlay anti-spoofing rules (linux/netfilter/nf_tables.h, nfnetlink.h).

use super::socket::NetlinkError;
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_NETFILTER};

const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NLM_F_CREATE: u16 = 0x400;
const NLM_F_APPEND: u16 = 0x800;
const NLMSG_ERROR: u16 = 2;

const SUBSYSTEM: u16 = 10;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;

const NFPROTO_BRIDGE: u8 = 7;

/// The combined length of `nlmsghdr` and `nfgenmsg` in bytes.
const HEADER_LEN: usize = 20;

/// An nftables message type (`nf_tables_msg_types`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MessageType {
    NewTable = 0,
    NewChain = 3,
    NewRule = 6,
    NewSet = 9,
    NewElement = 12,
    DeleteElement = 14,
}

/// A sequence of encoded netlink attributes.
#[derive(Debug, Clone, Default)]
pub(super) struct Attributes(Vec<u8>);

impl Attributes {
    pub(super) fn bytes(mut self, kind: u16, value: &[u8]) -> Self {
        self.0.extend((4 + value.len() as u16).to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    pub(super) fn text(self, kind: u16, value: &str) -> Self {
        self.bytes(kind, &[value.as_bytes(), &[0]].concat())
    }

    /// Appends an integer attribute in network byte order, as nftables requires.
    pub(super) fn number(self, kind: u16, value: u32) -> Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    pub(super) fn nest(self, kind: u16, within: Self) -> Self {
        const NESTED: u16 = 0x8000;
        self.bytes(kind | NESTED, &within.0)
    }
}

/// The packet header that a payload offset is relative to.
#[derive(Debug, Clone, Copy)]
pub(super) enum Base {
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
    /// The layer 4 protocol number.
    Transport = 16,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Comparison {
    Equal = 0,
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

/// Encodes a rule's expressions as the value of NFTA_RULE_EXPRESSIONS.
pub(super) fn expressions(rule: Vec<Expression>) -> Attributes {
    rule.into_iter()
        .fold(Attributes::default(), |all, (name, data)| all.nest(1, Attributes::default().text(1, name).nest(2, data)))
}

/// Applies `messages` in one transaction in the calling thread's namespace.
pub(super) fn commit(messages: &[(MessageType, Attributes)]) -> Result<(), NetlinkError> {
    let socket = Socket::new(NETLINK_NETFILTER)?;
    let mut bytes = Vec::new();
    // nfgenmsg's last field names the subsystem of a batch.
    write(&mut bytes, BATCH_BEGIN, NLM_F_REQUEST, 0, [0, 0, 0, SUBSYSTEM as u8], &[]);
    for (place, (message_type, attributes)) in messages.iter().enumerate() {
        let flags = match message_type {
            MessageType::NewRule => NLM_F_CREATE | NLM_F_APPEND,
            MessageType::DeleteElement => 0,
            _ => NLM_F_CREATE,
        };
        let kind = SUBSYSTEM << 8 | *message_type as u16;
        let flags = NLM_F_REQUEST | NLM_F_ACK | flags;
        write(&mut bytes, kind, flags, 1 + place as u32, [NFPROTO_BRIDGE, 0, 0, 0], &attributes.0);
    }
    write(&mut bytes, BATCH_END, NLM_F_REQUEST, 0, [0, 0, 0, SUBSYSTEM as u8], &[]);
    socket.send_to(&bytes, &SocketAddr::new(0, 0), 0)?;
    // The kernel acknowledges each message, or sends a single error if it rejects the whole batch.
    let (mut left, mut outcome) = (messages.len(), Ok(()));
    while left > 0 {
        receive(&socket, |kind, sequence, payload| {
            let errno = payload.get(..4).and_then(|code| code.try_into().ok()).map_or(0, i32::from_ne_bytes);
            if kind != NLMSG_ERROR {
                return;
            }
            left = if sequence == 0 { 0 } else { left.saturating_sub(1) };
            if errno != 0 && outcome.is_ok() {
                outcome = Err(NetlinkError::of(-errno));
            }
        })?;
    }
    outcome
}

fn receive(socket: &Socket, mut each: impl FnMut(u16, u32, &[u8])) -> Result<(), NetlinkError> {
    let (response, _) = socket.recv_from_full()?;
    let mut rest = &response[..];
    while let Some((header, _)) = rest.split_first_chunk::<16>() {
        let [l0, l1, l2, l3, k0, k1, _, _, s0, s1, s2, s3, ..] = *header;
        let length = u32::from_ne_bytes([l0, l1, l2, l3]) as usize;
        let Some(payload) = rest.get(16..length) else { break };
        each(u16::from_ne_bytes([k0, k1]), u32::from_ne_bytes([s0, s1, s2, s3]), payload);
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(())
}

fn write(bytes: &mut Vec<u8>, kind: u16, flags: u16, sequence: u32, family: [u8; 4], attributes: &[u8]) {
    bytes.extend(((HEADER_LEN + attributes.len()) as u32).to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(flags.to_ne_bytes());
    bytes.extend(sequence.to_ne_bytes());
    bytes.extend([0; 4]);
    bytes.extend(family);
    bytes.extend(attributes);
}
