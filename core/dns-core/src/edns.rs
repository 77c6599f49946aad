//! Removes the EDNS options that concern only two neighboring servers, because EDNS is hop by hop (RFC 6891).
//!
//! A relayed cookie does the most harm. A client that has seen one discards all later responses without a cookie, and
//! with them the names of containers (RFC 7873 section 5.3).

use hickory_proto::rr::RecordType;

use crate::MAX_QUERY_BYTES;
use crate::wire::Parts;

/// The options that describe the question or the answer: the DNSSEC algorithms that the client understands (RFC 6975),
/// its subnet (RFC 7871), and extended errors (RFC 8914).
const END_TO_END_OPTIONS: [u16; 5] = [5, 6, 7, 8, 15];

/// The offset of the header's count of additional records.
const ADDITIONALS_AT: usize = 10;

/// The size of a record's class, TTL and data length, which precede its data.
const FIELD_BYTES: usize = 8;

/// Returns a query or a response as it may be relayed, or `None` if it needs no change.
pub(crate) fn for_next_hop(message: &[u8]) -> Option<Vec<u8>> {
    let parts = Parts::split(message)?;
    // Any change would break a signature (RFC 8945 and RFC 2931).
    if parts.additionals().any(|record| matches!(record.kind, RecordType::TSIG | RecordType::SIG)) {
        return None;
    }

    let (count, opt) = (1..=u16::MAX).zip(parts.additionals()).find(|(_, record)| record.kind == RecordType::OPT)?;
    let options = end_to_end_options(opt.data);
    // The class is the payload size, and a response may come through a socket that is read as if it got only queries.
    let payload_size = opt.class.min(MAX_QUERY_BYTES as u16);
    if options == opt.data && payload_size == opt.class {
        return None;
    }

    // Additional records are optional. Those after this one are left out, because their names may point at each other.
    let mut relayed = message[..message.len() - opt.bytes_after - opt.data.len() - FIELD_BYTES].to_vec();
    relayed[ADDITIONALS_AT..][..2].copy_from_slice(&count.to_be_bytes());
    relayed.extend(payload_size.to_be_bytes());
    relayed.extend(opt.ttl.to_be_bytes());
    relayed.extend((options.len() as u16).to_be_bytes());
    relayed.extend(options);
    Some(relayed)
}

/// Returns the [`END_TO_END_OPTIONS`] in the `data` of an OPT record, up to the first malformed option.
fn end_to_end_options(mut data: &[u8]) -> Vec<u8> {
    let mut kept = Vec::new();
    while let Some(&[code_high, code_low, high, low]) = data.first_chunk()
        && let Some(option) = data.split_off(..4 + usize::from(u16::from_be_bytes([high, low])))
    {
        if END_TO_END_OPTIONS.contains(&u16::from_be_bytes([code_high, code_low])) {
            kept.extend(option);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    const COOKIE: &[u8] = b"\0\x0a\0\x08abcdefgh";
    const SUBNET: &[u8] = b"\0\x08\0\x04\0\x01\0\0";
    const UNKNOWN: &[u8] = b"\xfd\xe9\0\0";

    fn record(kind: u8, class: u16, data: &[u8]) -> Vec<u8> {
        // In an OPT record, this TTL is the flag that asks for DNSSEC records.
        [&[0, 0, kind][..], &class.to_be_bytes(), &[0, 0, 0x80, 0, 0, data.len() as u8], data].concat()
    }

    fn opt(options: &[&[u8]]) -> Vec<u8> {
        record(41, 1232, &options.concat())
    }

    fn message(additionals: &[Vec<u8>]) -> Vec<u8> {
        let header = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, additionals.len() as u8];
        [&header[..], b"\x02db\0\0\x01\0\x01", &additionals.concat()].concat()
    }

    #[test]
    fn only_end_to_end_options_are_relayed() {
        let glue = record(1, 1, &[192, 0, 2, 1]);
        for (received, relayed) in [
            (vec![opt(&[COOKIE, SUBNET, UNKNOWN])], vec![opt(&[SUBNET])]),
            (vec![opt(&[SUBNET, &COOKIE[..7]])], vec![opt(&[SUBNET])]),
            (vec![glue.clone(), opt(&[COOKIE]), glue.clone()], vec![glue, opt(&[])]),
            (vec![record(41, u16::MAX, &[])], vec![record(41, 4096, &[])]),
        ] {
            assert_eq!(for_next_hop(&message(&received)), Some(message(&relayed)));
        }
    }

    #[test]
    fn signed_and_plain_messages_are_left_alone() {
        let signed = |kind| vec![opt(&[COOKIE]), record(kind, 255, b"signature")];
        for additionals in [signed(250), signed(24), vec![opt(&[SUBNET])], Vec::new()] {
            assert_eq!(for_next_hop(&message(&additionals)), None);
        }
    }
}
