//! The record of the key that authenticates gossip.

/// The key that signs gossip messages. It is stored as 64 hexadecimal digits.
pub type GossipKey = [u8; 32];

pub(crate) fn read_key(value: &[u8]) -> Option<GossipKey> {
    let text = std::str::from_utf8(value).ok()?.trim();
    if text.len() != 2 * size_of::<GossipKey>() || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }

    let mut key = GossipKey::default();
    for (at, byte) in key.iter_mut().enumerate() {
        let digits = text.get(2 * at..2 * at + 2)?;
        *byte = u8::from_str_radix(digits, 16).ok()?;
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gossip_key_requires_64_hex_digits() {
        assert_eq!(read_key("0f".repeat(32).as_bytes()), Some([15; 32]));
        assert_eq!(read_key(format!("{}\n", "0F".repeat(32)).as_bytes()), Some([15; 32]));
        for wrong in ["", "0f", &"0g".repeat(32), &"+1".repeat(32), &"0f".repeat(33), &"é".repeat(32)] {
            assert_eq!(read_key(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
