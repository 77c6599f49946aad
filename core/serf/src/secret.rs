//! Message authentication with a secret shared by the cluster's hosts.
//!
//! Messages are signed but not encrypted, so a stock `serf agent` can join and observe, while hosts trust only signed
//! messages. The signature is appended as the last space-separated field, which parsers of the leading fields ignore.
//!
//! After a key rotation, a host also signs its metadata and events with its previous keys, so that hosts that have not
//! received the new key yet still accept them. It never accepts a new signature from a previous key.

use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// Signature length in bytes: HMAC-SHA256 truncated to half, as RFC 2104 section 5 allows.
const SIGNATURE_BYTES: usize = 16;

/// Signature length in hexadecimal digits.
const SIGNATURE_DIGITS: usize = 2 * SIGNATURE_BYTES;

/// Cluster ID length in hexadecimal digits.
const CLUSTER_ID_DIGITS: usize = 16;

const SHA256_BLOCK_BYTES: usize = 64;

/// Maximum number of previous keys to sign with. Each adds 34 bytes to an event and 50 bytes to the metadata.
const MAX_PREVIOUS_KEYS: usize = 3;

/// Precedes each signature from a previous key in an event.
const PREVIOUS_MARKER: &[u8] = b" ~";

/// Domain separator for signatures. A signature is valid only for the purpose it was created for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A member's name, address and tags.
    Member,
    /// The payload of a user event; the context is its name.
    Event,
}

/// A 32-byte HMAC key shared by all hosts in a cluster, and the keys that it recently replaced.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    key: [u8; 32],
    /// The keys that other hosts may still be using, newest first.
    previous: Vec<[u8; 32]>,
}

impl Secret {
    /// Creates a secret from cryptographically random bytes.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self { key: bytes, previous: Vec::new() }
    }

    /// Returns this secret as the successor of `old`.
    pub(crate) fn replacing(self, old: &Self) -> Self {
        let previous = [old.key].into_iter().chain(old.previous.iter().copied()).filter(|key| *key != self.key);
        Self { key: self.key, previous: previous.take(MAX_PREVIOUS_KEYS).collect() }
    }

    /// Returns this secret without its previous keys.
    pub(crate) fn current(&self) -> Self {
        Self::new(self.key)
    }

    pub(crate) fn previous(&self) -> impl Iterator<Item = Self> {
        self.previous.iter().copied().map(Self::new)
    }

    fn mac(&self, purpose: Purpose, parts: &[&[u8]]) -> Hmac<Sha256> {
        // HMAC pads a short key with zeros to the hash block size (RFC 2104 section 2).
        let mut block = [0; SHA256_BLOCK_BYTES];
        block[..self.key.len()].copy_from_slice(&self.key);

        let mut mac = <Hmac<Sha256> as KeyInit>::new(&block.into());
        mac.update(&[purpose as u8]);
        for part in parts {
            // Length-prefix each part so that an attacker cannot move bytes between adjacent parts.
            mac.update(&(part.len() as u64).to_be_bytes());
            mac.update(part);
        }
        mac
    }

    pub(crate) fn sign(&self, purpose: Purpose, parts: &[&[u8]]) -> String {
        hex(&self.mac(purpose, parts).finalize().into_bytes()[..SIGNATURE_BYTES])
    }

    pub(crate) fn verify(&self, purpose: Purpose, parts: &[&[u8]], signature: &[u8]) -> bool {
        let Some(signature) = from_hex(signature) else { return false };
        self.mac(purpose, parts).verify_truncated_left(&signature).is_ok()
    }

    /// Returns `text` followed by a space and its hexadecimal signature. In an event, the signatures from previous keys
    /// come between the two.
    pub fn seal(&self, purpose: Purpose, context: &[u8], text: &[u8]) -> Vec<u8> {
        let mut signed = text.to_vec();
        if purpose == Purpose::Event {
            for previous in self.previous() {
                signed.extend(PREVIOUS_MARKER);
                signed.extend(previous.sign(purpose, &[context, text]).as_bytes());
            }
        }

        let signature = self.sign(purpose, &[context, &signed]);
        [&signed[..], b" ", signature.as_bytes()].concat()
    }

    /// Verifies and strips the signatures. Returns `None` unless one matches this secret's current key, the purpose and
    /// the context.
    pub fn open<'a>(&self, purpose: Purpose, context: &[u8], sealed: &'a [u8]) -> Option<&'a [u8]> {
        let (signed, signature) = split_signature(sealed, b" ")?;
        let mut text = signed;
        let mut previous = Vec::new();
        while purpose == Purpose::Event
            && previous.len() < MAX_PREVIOUS_KEYS
            && let Some((rest, signature)) = split_signature(text, PREVIOUS_MARKER)
        {
            text = rest;
            previous.push(signature);
        }

        let is_valid = self.verify(purpose, &[context, signed], signature)
            || previous.iter().any(|signature| self.verify(purpose, &[context, text], signature));
        is_valid.then_some(text)
    }

    /// Returns the public cluster ID derived from this secret.
    pub fn cluster(&self) -> String {
        self.sign(Purpose::Member, &[b"cluster"])[..CLUSTER_ID_DIGITS].to_owned()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({})", self.cluster())
    }
}

/// Splits `sealed` into the text before `separator` and the signature at the end.
fn split_signature<'a>(sealed: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let signature_start = sealed.len().checked_sub(SIGNATURE_DIGITS)?;
    let (rest, signature) = sealed.split_at(signature_start);
    let text = rest.strip_suffix(separator)?;
    Some((text, signature))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(digits: &[u8]) -> Option<[u8; SIGNATURE_BYTES]> {
    let digits = std::str::from_utf8(digits).ok()?;
    // `from_str_radix` would accept a leading plus sign.
    if digits.len() != SIGNATURE_DIGITS || !digits.is_ascii() || digits.contains('+') {
        return None;
    }

    let mut bytes = [0; SIGNATURE_BYTES];
    for (index, byte) in bytes.iter_mut().enumerate() {
        let pair = digits.get(2 * index..2 * index + 2)?;
        *byte = u8::from_str_radix(pair, 16).ok()?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Uses RFC 4231 test case 2. Zero-padding the key does not change the HMAC.
    #[test]
    fn hmac_with_padded_key_matches_rfc_4231() {
        let mut key = [0; 32];
        key[..4].copy_from_slice(b"Jefe");
        let mut block = [0; 64];
        block[..32].copy_from_slice(&key);
        let mut mac = <Hmac<Sha256> as KeyInit>::new(&block.into());
        mac.update(b"what do ya want for nothing?");
        assert_eq!(hex(&mac.finalize().into_bytes()[..8]), "5bdcc146bf60754e");
    }

    #[test]
    fn signature_binds_payload_purpose_context_and_secret() {
        let secret = Secret::new([1; 32]);
        let other = Secret::new([2; 32]);
        let sealed = secret.seal(Purpose::Event, b"jl a", b"join 10.0.0.1");
        assert!(sealed.starts_with(b"join 10.0.0.1 "));
        assert!(sealed.len() == 14 + SIGNATURE_DIGITS);
        assert_eq!(secret.open(Purpose::Event, b"jl a", &sealed), Some(&b"join 10.0.0.1"[..]));
        assert_eq!(secret.open(Purpose::Event, b"jl b", &sealed), None);
        assert_eq!(secret.open(Purpose::Member, b"jl a", &sealed), None);
        assert_eq!(other.open(Purpose::Event, b"jl a", &sealed), None);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(secret.open(Purpose::Event, b"jl a", &changed), None, "byte {at}");
        }
        // Bytes cannot be moved between context and text.
        assert_eq!(secret.open(Purpose::Event, b"jl aj", &sealed[1..]), None);
        assert_ne!(secret.cluster(), other.cluster());
        assert!(!format!("{secret:?}").contains("01010101"));
    }

    #[test]
    fn previous_keys_sign_events_but_are_not_accepted() {
        let keys = [1, 2, 3, 4, 5].map(|byte| Secret::new([byte; 32]));
        let latest = keys.iter().cloned().reduce(|old, new| new.replacing(&old)).unwrap();
        let sealed = latest.seal(Purpose::Event, b"jl", b"join");
        let text = Some(&b"join"[..]);
        assert_eq!(keys.each_ref().map(|key| key.open(Purpose::Event, b"jl", &sealed)), [None, text, text, text, text]);
        assert_eq!(latest.open(Purpose::Event, b"jl", &keys[3].seal(Purpose::Event, b"jl", b"join")), None);
        assert_eq!(keys[3].open(Purpose::Event, b"jl", &[b"x", &sealed[..]].concat()), None);
    }

    proptest! {
        #[test]
        fn open_rejects_arbitrary_input(context: Vec<u8>, sealed: Vec<u8>) {
            prop_assert_eq!(Secret::new([1; 32]).open(Purpose::Event, &context, &sealed), None);
        }
    }
}
