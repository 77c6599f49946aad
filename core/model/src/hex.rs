//! Hexadecimal encoding for IDs and MAC addresses.
//!
//! Each attach encodes about 100 bytes, and a table lookup needs 10% of the instructions of `{:02x}`.

/// Encodes a byte as two lowercase ASCII hexadecimal digits.
pub(crate) fn digits(byte: u8) -> [u8; 2] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 0xf)]]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_match_std_formatting() {
        for byte in 0..=u8::MAX {
            assert_eq!(digits(byte), format!("{byte:02x}").as_bytes());
        }
    }
}
