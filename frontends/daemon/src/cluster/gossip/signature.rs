//! Signs events with the key from the shared store, because any Serf agent can join and broadcast.
//!
//! The signature is HMAC-SHA256 in base64. It follows the payload as one more space-separated field, so an observer can
//! still read the event.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engine::GossipKey;
use ring::hmac;

/// Returns `payload` with its signature.
pub(super) fn sign(key: &GossipKey, name: &str, payload: &[u8]) -> Vec<u8> {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &message(name, payload));
    [payload, b" ", STANDARD.encode(tag).as_bytes()].concat()
}

/// Returns the payload of `signed`, or `None` unless `key` has signed it for an event of this name.
pub(super) fn verify<'a>(key: &GossipKey, name: &str, signed: &'a [u8]) -> Option<&'a [u8]> {
    let separator = signed.iter().rposition(|byte| *byte == b' ')?;
    let payload = &signed[..separator];
    let tag = STANDARD.decode(&signed[separator + 1..]).ok()?;

    hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, key), &message(name, payload), &tag).ok()?;
    Some(payload)
}

/// Prefixes the name with its length, so that an attacker cannot move bytes between it and the payload.
fn message(name: &str, payload: &[u8]) -> Vec<u8> {
    [&(name.len() as u64).to_be_bytes(), name.as_bytes(), payload].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_binds_key_name_and_payload() {
        let key = [1; 32];
        let signed = sign(&key, "jl a", b"join 10.0.0.1");
        assert!(signed.starts_with(b"join 10.0.0.1 "));
        assert_eq!(verify(&key, "jl a", &signed), Some(&b"join 10.0.0.1"[..]));

        assert_eq!(verify(&[2; 32], "jl a", &signed), None);
        assert_eq!(verify(&key, "jl b", &signed), None);
        assert_eq!(verify(&key, "jl aj", &signed[1..]), None);
        for at in 0..signed.len() {
            let mut changed = signed.clone();
            changed[at] ^= 1;
            assert_eq!(verify(&key, "jl a", &changed), None, "byte {at}");
            assert_eq!(verify(&key, "jl a", &signed[..at]), None, "length {at}");
        }
    }
}
