//! Compound messages, which pack several messages into one datagram.

use super::{MAX_DECOMPRESSED_BYTES, kind, lzw};
use crate::error;
use crate::error::Result;

/// Size of the compound header in bytes: the message type and the part count.
pub(crate) const HEADER: usize = 2;
/// Size of each part's length prefix in bytes.
pub(crate) const PART_OVERHEAD: usize = 2;
/// Maximum number of parts, limited by the one-byte count field.
pub(crate) const MAX_PARTS: usize = 255;

/// Maximum nesting depth of compound and compressed messages. Legitimate peers stay below it.
const MAX_DEPTH: usize = 4;

/// The least that a compressed part takes from a datagram's budget, in bytes. Each one needs a new decoder.
const MIN_DECOMPRESSION_COST: usize = 4096;

/// Packs up to [`MAX_PARTS`] messages into a compound message. Returns a single message unchanged.
pub(crate) fn join(messages: &[Vec<u8>]) -> Vec<u8> {
    if let [one] = messages {
        return one.clone();
    }

    let messages = &messages[..messages.len().min(MAX_PARTS)];
    let mut bytes = vec![kind::COMPOUND, messages.len() as u8];
    for message in messages {
        bytes.extend_from_slice(&(message.len() as u16).to_be_bytes());
    }
    for message in messages {
        bytes.extend_from_slice(message);
    }
    bytes
}

/// Unpacks compound and compressed messages recursively and calls `visit` for each inner message. Some messages may
/// have been visited even if an error is returned.
pub(crate) fn for_each(bytes: &[u8], visit: &mut dyn FnMut(&[u8])) -> Result<()> {
    let mut budget = MAX_DECOMPRESSED_BYTES;
    walk(bytes, MAX_DEPTH, &mut budget, visit)
}

fn walk(bytes: &[u8], depth: usize, budget: &mut usize, visit: &mut dyn FnMut(&[u8])) -> Result<()> {
    match bytes.first() {
        None => error::malformed("message: empty"),
        Some(&kind::COMPOUND | &kind::COMPRESS) if depth == 0 => error::malformed("message: nested too deeply"),
        Some(&kind::COMPOUND) => parts(&bytes[1..], &mut |part| walk(part, depth - 1, budget, visit)),
        Some(&kind::COMPRESS) => {
            // A part that fails uses up the budget, because it may have been decompressed up to the limit.
            let limit = std::mem::take(budget);
            if limit == 0 {
                return error::malformed("message: too many compressed parts");
            }
            let plain = lzw::decompress(&bytes[1..], limit)?;
            *budget = limit.saturating_sub(plain.len().max(MIN_DECOMPRESSION_COST));
            walk(&plain, depth - 1, budget, visit)
        }
        Some(_) => {
            visit(bytes);
            Ok(())
        }
    }
}

/// Calls `visit` for each part of a compound message. As in memberlist, a truncated part stops the iteration. An
/// invalid part does not.
fn parts(body: &[u8], visit: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
    let Some((&count, rest)) = body.split_first() else { return error::malformed("compound message: missing count") };
    let Some((lengths, mut rest)) = rest.split_at_checked(usize::from(count) * 2) else {
        return error::malformed("compound message: truncated");
    };

    let mut result = Ok(());
    for length in lengths.chunks_exact(2) {
        let length = usize::from(u16::from_be_bytes([length[0], length[1]]));
        let Some((part, after)) = rest.split_at_checked(length) else {
            return error::malformed("compound message: truncated");
        };
        let visited = visit(part);
        if result.is_ok() {
            result = visited;
        }
        rest = after;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_and_tiny_parts_count_against_the_budget() {
        let count = |parts: &[Vec<u8>]| {
            let mut visited = 0;
            let _ = for_each(&join(parts), &mut |_| visited += 1);
            visited
        };
        let tiny = lzw::compress(&[kind::PING]).unwrap();
        let bomb = lzw::compress(&vec![0; MAX_DECOMPRESSED_BYTES + 1]).unwrap();
        assert_eq!(count(&[tiny.clone(), bomb, tiny.clone()]), 1);
        assert_eq!(count(&vec![tiny; MAX_PARTS]), 64);
    }
}
