//! Splits a DNS message into its parts, in time that is linear in its size (RFC 1035 section 4.1).
//!
//! Names are skipped instead of decoded. A decoder follows compression pointers, and each of thousands of names can
//! lead through thousands of them.

use hickory_proto::op::Header;
use hickory_proto::rr::RecordType;
use hickory_proto::serialize::binary::BinDecodable;

const HEADER_BYTES: usize = 12;

/// Maximum sizes of a label and of an encoded name (RFC 1035 section 2.3.4).
const MAX_LABEL_BYTES: u8 = 63;
const MAX_NAME_BYTES: usize = 255;

/// The lowest first byte of a compression pointer.
const POINTER: u8 = 0xc0;

/// A message whose header has been decoded.
pub(crate) struct Parts<'a> {
    pub(crate) header: Header,
    /// The question, if the message has exactly one, and its name is valid and not compressed.
    pub(crate) question: Option<Question<'a>>,
    /// The bytes after the question, or none if there is no valid one.
    records: &'a [u8],
}

/// An encoded question.
#[derive(Clone, Copy)]
pub(crate) struct Question<'a> {
    name: &'a [u8],
    type_and_class: &'a [u8; 4],
}

/// A resource record without its name.
pub(crate) struct Record<'a> {
    pub(crate) kind: RecordType,
    pub(crate) class: u16,
    pub(crate) ttl: u32,
    pub(crate) data: &'a [u8],
    /// The size of the rest of the message.
    pub(crate) bytes_after: usize,
}

impl<'a> Parts<'a> {
    /// Returns `None` if `message` is too short to contain a header.
    pub(crate) fn split(message: &'a [u8]) -> Option<Self> {
        let header = Header::from_bytes(message).ok()?;
        let mut rest = message.get(HEADER_BYTES..)?;
        let question = if header.counts.queries == 1 { take_question(&mut rest) } else { None };
        Some(Self { header, question, records: if question.is_some() { rest } else { &[] } })
    }

    /// Iterates over the answer section, up to the first malformed record.
    pub(crate) fn answers(&self) -> impl Iterator<Item = Record<'a>> {
        self.records().take(self.header.counts.answers.into())
    }

    /// Iterates over the additional section, up to the first malformed record.
    pub(crate) fn additionals(&self) -> impl Iterator<Item = Record<'a>> {
        let counts = &self.header.counts;
        let earlier = usize::from(counts.answers) + usize::from(counts.authorities);
        self.records().skip(earlier).take(counts.additionals.into())
    }

    fn records(&self) -> impl Iterator<Item = Record<'a>> {
        let mut rest = self.records;
        std::iter::from_fn(move || take_record(&mut rest)).fuse()
    }
}

impl Question<'_> {
    /// Returns the question as a message of its own, for a decoder.
    pub(crate) fn to_vec(self) -> Vec<u8> {
        [self.name, self.type_and_class].concat()
    }
}

/// Names are case-insensitive (RFC 4343). No label's length is the code of a letter.
impl PartialEq for Question<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.name.eq_ignore_ascii_case(other.name) && self.type_and_class == other.type_and_class
    }
}

fn take_question<'a>(bytes: &mut &'a [u8]) -> Option<Question<'a>> {
    let (name, is_compressed) = take_name(bytes)?;
    // A pointer could only lead into the header, whose ID changes when the query is forwarded.
    if is_compressed {
        return None;
    }
    Some(Question { name, type_and_class: take(bytes)? })
}

fn take_record<'a>(bytes: &mut &'a [u8]) -> Option<Record<'a>> {
    take_name(bytes)?;
    let kind = u16::from_be_bytes(*take(bytes)?);
    let class = u16::from_be_bytes(*take(bytes)?);
    let ttl = u32::from_be_bytes(*take(bytes)?);
    let length = u16::from_be_bytes(*take(bytes)?);
    let data = bytes.split_off(..usize::from(length))?;
    Some(Record { kind: kind.into(), class, ttl, data, bytes_after: bytes.len() })
}

/// Removes a name from the start of `bytes`. Returns it, and whether it ends with a pointer.
fn take_name<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], bool)> {
    let mut at = 0;
    while at < MAX_NAME_BYTES {
        match *bytes.get(at)? {
            0 => return Some((bytes.split_off(..at + 1)?, false)),
            length @ 1..=MAX_LABEL_BYTES => at += 1 + usize::from(length),
            POINTER.. => return Some((bytes.split_off(..at + 2)?, true)),
            _ => return None,
        }
    }
    None
}

fn take<'a, const N: usize>(bytes: &mut &'a [u8]) -> Option<&'a [u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(first)
}
