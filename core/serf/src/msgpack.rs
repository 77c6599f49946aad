//! Adapts `rmp` to go-msgpack, which uses the pre-2013 format with one type for strings and bytes, and nil for zero.
//!
//! Structs are encoded as maps keyed by Go field name. The reader is zero-copy and non-recursive, and also accepts the
//! newer string and binary types.

use std::mem;

use rmp::encode::{self, ByteBuf};
use rmp::{Marker, decode};

use crate::error::{self, Error, Result};

/// Appends MessagePack values to a buffer.
#[derive(Debug, Default)]
pub(crate) struct Writer(pub(crate) Vec<u8>);

impl Writer {
    /// Creates a writer that starts with the given message type byte.
    pub(crate) fn message(kind: u8) -> Self {
        Self(vec![kind])
    }

    pub(crate) fn map(&mut self, entries: usize) -> &mut Self {
        self.write(|buffer| encode::write_map_len(buffer, entries as u32))
    }

    pub(crate) fn array(&mut self, items: usize) -> &mut Self {
        self.write(|buffer| encode::write_array_len(buffer, items as u32))
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        if let Ok(length @ 32..=255) = u16::try_from(bytes.len()) {
            // rmp would choose `str 8`, which older versions of go-msgpack reject.
            self.0.push(Marker::Str16.to_u8());
            self.0.extend_from_slice(&length.to_be_bytes());
        } else {
            self.write(|buffer| encode::write_str_len(buffer, bytes.len() as u32));
        }
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn str(&mut self, text: &str) -> &mut Self {
        self.raw(text.as_bytes())
    }

    pub(crate) fn bool(&mut self, value: bool) -> &mut Self {
        self.write(|buffer| encode::write_bool(buffer, value))
    }

    pub(crate) fn nil(&mut self) -> &mut Self {
        self.write(encode::write_nil)
    }

    /// Writes an unsigned integer in its shortest encoding.
    pub(crate) fn uint(&mut self, value: u64) -> &mut Self {
        self.write(|buffer| encode::write_uint(buffer, value))
    }

    /// Runs an encoder and ignores its result, because writing to a `ByteBuf` cannot fail.
    fn write<T>(&mut self, encoder: impl FnOnce(&mut ByteBuf) -> T) -> &mut Self {
        let mut buffer = ByteBuf::from_vec(mem::take(&mut self.0));
        encoder(&mut buffer);
        self.0 = buffer.into_vec();
        self
    }
}

/// A decoded value header: the type, plus the length or scalar value.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Head {
    Nil,
    Bool(bool),
    Integer(i128),
    Float,
    /// A string or binary value with this length in bytes.
    Raw(u32),
    Array(u32),
    Map(u32),
}

/// Decodes the header at the start of `bytes` and returns it with its encoded size. Returns `None` if the input is
/// incomplete.
fn head(bytes: &[u8]) -> Result<Option<(Head, usize)>> {
    let Some(&marker) = bytes.first() else { return Ok(None) };
    let mut rest = bytes;

    // The marker selects the decoder, so only incomplete input can make it fail.
    let head = match Marker::from_u8(marker) {
        Marker::Null => decode::read_nil(&mut rest).ok().map(|()| Head::Nil),
        Marker::True | Marker::False => decode::read_bool(&mut rest).ok().map(Head::Bool),
        Marker::F32 => decode::read_f32(&mut rest).ok().map(|_| Head::Float),
        Marker::F64 => decode::read_f64(&mut rest).ok().map(|_| Head::Float),
        Marker::FixPos(_)
        | Marker::U8
        | Marker::U16
        | Marker::U32
        | Marker::U64
        | Marker::FixNeg(_)
        | Marker::I8
        | Marker::I16
        | Marker::I32
        | Marker::I64 => decode::read_int(&mut rest).ok().map(Head::Integer),
        Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
            decode::read_str_len(&mut rest).ok().map(Head::Raw)
        }
        Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => decode::read_bin_len(&mut rest).ok().map(Head::Raw),
        Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
            decode::read_array_len(&mut rest).ok().map(Head::Array)
        }
        Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => decode::read_map_len(&mut rest).ok().map(Head::Map),
        // Serf uses no extension types.
        _ => return error::malformed("msgpack marker"),
    };
    Ok(head.map(|head| (head, bytes.len() - rest.len())))
}

/// Incrementally scans partial input for the end of a sequence of values, without rescanning complete values.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Skip {
    /// Offset of the first byte that has not been consumed.
    pub(crate) at: usize,
    /// Number of values left to skip, including nested values.
    pub(crate) pending: u64,
}

impl Skip {
    /// Skips as many values as `bytes` contains. Returns `true` once no values are pending.
    pub(crate) fn advance(&mut self, bytes: &[u8]) -> Result<bool> {
        while self.pending > 0 {
            let unread = bytes.get(self.at..).unwrap_or_default();
            let Some((header, header_len)) = head(unread)? else { return Ok(false) };
            let (payload_len, nested_values) = match header {
                Head::Raw(length) => (length as usize, 0),
                Head::Array(items) => (0, u64::from(items)),
                Head::Map(entries) => (0, 2 * u64::from(entries)),
                _ => (0, 0),
            };

            let end = self.at.saturating_add(header_len).saturating_add(payload_len);
            if end > bytes.len() {
                return Ok(false);
            }
            self.at = end;
            self.pending = (self.pending - 1).saturating_add(nested_values);
        }
        Ok(true)
    }
}

/// Decodes MessagePack values from a complete buffer.
#[derive(Debug, Clone)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Head> {
        let Some((header, header_len)) = head(self.0)? else { return error::malformed("msgpack: truncated") };
        self.0 = &self.0[header_len..];
        Ok(header)
    }

    pub(crate) fn skip(&mut self) -> Result<()> {
        let mut skip = Skip { at: 0, pending: 1 };
        if !skip.advance(self.0)? {
            return error::malformed("msgpack: truncated");
        }
        self.0 = &self.0[skip.at..];
        Ok(())
    }

    /// Reads a string or binary value. Treats nil as empty.
    pub(crate) fn raw(&mut self) -> Result<&'a [u8]> {
        match self.next()? {
            Head::Nil => Ok(&[]),
            Head::Raw(length) => {
                let Some((bytes, rest)) = self.0.split_at_checked(length as usize) else {
                    return error::malformed("msgpack: truncated");
                };
                self.0 = rest;
                Ok(bytes)
            }
            _ => error::malformed("msgpack string"),
        }
    }

    pub(crate) fn str(&mut self) -> Result<&'a str> {
        std::str::from_utf8(self.raw()?).or(error::malformed("string: not UTF-8"))
    }

    /// Reads an integer of any encoding that fits `T`. Treats nil as 0.
    fn integer<T: TryFrom<i128>>(&mut self) -> Result<T> {
        let value = match self.next()? {
            Head::Nil => 0,
            Head::Integer(value) => value,
            _ => return error::malformed("msgpack number"),
        };
        T::try_from(value).or(error::malformed("number: out of range"))
    }

    pub(crate) fn u64(&mut self) -> Result<u64> {
        self.integer()
    }

    pub(crate) fn u32(&mut self) -> Result<u32> {
        self.integer()
    }

    pub(crate) fn u16(&mut self) -> Result<u16> {
        self.integer()
    }

    pub(crate) fn u8(&mut self) -> Result<u8> {
        self.integer()
    }

    pub(crate) fn bool(&mut self) -> Result<bool> {
        match self.next()? {
            Head::Nil => Ok(false),
            Head::Bool(value) => Ok(value),
            _ => error::malformed("msgpack boolean"),
        }
    }

    /// Consumes the next value if it is nil, and returns whether it was.
    pub(crate) fn nil(&mut self) -> bool {
        let nil = self.0.first() == Some(&Marker::Null.to_u8());
        if nil {
            self.0 = &self.0[1..];
        }
        nil
    }

    /// Reads an array length, treating nil as 0. The length never exceeds the remaining input, so it is safe to use for
    /// preallocation.
    pub(crate) fn array(&mut self) -> Result<usize> {
        match self.next()? {
            Head::Nil => Ok(0),
            Head::Array(items) if items as usize <= self.0.len() => Ok(items as usize),
            _ => error::malformed("msgpack array"),
        }
    }

    /// Reads a map's entry count, treating nil as 0.
    pub(crate) fn map(&mut self) -> Result<usize> {
        match self.next()? {
            Head::Nil => Ok(0),
            Head::Map(entries) if entries as usize <= self.0.len() => Ok(entries as usize),
            _ => error::malformed("msgpack map"),
        }
    }

    /// Reads a struct by calling `field` for each key. The callback must read the value or [`Self::skip`] it.
    pub(crate) fn fields(&mut self, mut field: impl FnMut(&'a [u8], &mut Self) -> Result<()>) -> Result<()> {
        for _ in 0..self.map()? {
            let key = self.raw()?;
            field(key, self)?;
        }
        Ok(())
    }
}

/// Returns `bytes` unchanged, or [`Error::TooLong`] if it is longer than `limit`.
pub(crate) fn check_len<'a>(bytes: &'a [u8], what: &'static str, limit: usize) -> Result<&'a [u8]> {
    if bytes.len() > limit { Err(Error::TooLong { what, limit }) } else { Ok(bytes) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(write: impl FnOnce(&mut Writer) -> &mut Writer) -> Vec<u8> {
        let mut writer = Writer::default();
        write(&mut writer);
        writer.0
    }

    #[test]
    fn codec_writes_legacy_format_and_reads_both() {
        assert_eq!(written(|w| w.raw(&[7; 31]))[0], 0xa0 | 31);
        // The writer avoids the `str 8` type, which was only added to the specification in 2013.
        assert_eq!(written(|w| w.raw(&[7; 32]))[..3], [0xda, 0, 32]);
        assert_eq!(written(|w| w.raw(&[7; 65536]))[..5], [0xdb, 0, 1, 0, 0]);
        assert_eq!(Reader(&[0xd9, 1, b'a']).raw(), Ok(&b"a"[..]));
        assert_eq!(Reader(&[0xc4, 1, b'a']).raw(), Ok(&b"a"[..]));
        assert_eq!(Reader(&[0xc0]).raw(), Ok(&b""[..]));
        assert!(Reader(&[0xd0, 0xff]).u64().is_err());
    }

    #[test]
    fn skip_handles_deep_nesting_without_recursion() {
        let deep = vec![0x91; 1 << 20];
        assert!(Reader(&deep).skip().is_err());
        let mut whole = deep.clone();
        whole.push(0xc0);
        assert!(Reader(&whole).skip().is_ok());
    }

    proptest! {
        #[test]
        fn integers_round_trip(value: u64, small in 0u64..70000) {
            for value in [value, small] {
                let bytes = written(|w| w.uint(value));
                prop_assert_eq!(Reader(&bytes).u64(), Ok(value));
                for cut in 0..bytes.len() {
                    prop_assert!(Reader(&bytes[..cut]).u64().is_err());
                }
            }
        }

        #[test]
        fn raw_bytes_round_trip(value: Vec<u8>) {
            let bytes = written(|w| w.raw(&value));
            prop_assert_eq!(Reader(&bytes).raw(), Ok(&value[..]));
        }

        #[test]
        fn reader_never_panics_on_arbitrary_input(bytes: Vec<u8>) {
            let _ = Reader(&bytes).skip();
            let _ = Reader(&bytes).fields(|_, value| value.skip());
        }

        /// Splitting the input at any offset does not change the result.
        #[test]
        fn skip_resumes_after_partial_input(bytes: Vec<u8>, cut in 0usize..64) {
            let whole = Skip { at: 0, pending: 3 }.advance(&bytes);
            let mut pieces = Skip { at: 0, pending: 3 };
            if let Ok(early) = pieces.advance(&bytes[..cut.min(bytes.len())]) {
                let late = pieces.advance(&bytes);
                prop_assert!(!early || late == Ok(true));
                prop_assert_eq!(late, whole);
            }
        }
    }
}
