//! AES-GCM gossip encryption. The primary key encrypts, and any installed key can decrypt.

use std::fmt;

use aes_gcm::aead::consts::U12;
use aes_gcm::aead::{AeadInOut, KeyInit};
use aes_gcm::aes::Aes192;
use aes_gcm::{Aes128Gcm, Aes256Gcm, AesGcm, Nonce, Tag};
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use base64::{Engine, alphabet};

use crate::error::{Error, Result};

/// Encryption version 0, which pads the plaintext to the AES block size. Version 1 has no padding.
const PADDED: u8 = 0;
const UNPADDED: u8 = 1;
const BLOCK: usize = 16;
const NONCE: usize = 12;
const TAG: usize = 16;

/// Bytes added by encryption: version, nonce and authentication tag.
pub(crate) const OVERHEAD: usize = 1 + NONCE + TAG;

/// Maximum number of installed keys. Bounds the cost of decryption, which tries each key.
const MAX_KEYS: usize = 32;

/// Padded base64 that accepts nonzero trailing bits, like Go's `base64.StdEncoding`.
const BASE64: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// Decodes a key from padded base64 (RFC 4648 section 4). Returns `None` if `text` is invalid.
pub fn from_base64(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text).ok()
}

#[derive(Clone)]
enum Cipher {
    Aes128(Box<Aes128Gcm>),
    Aes192(Box<AesGcm<Aes192, U12>>),
    Aes256(Box<Aes256Gcm>),
}

impl Cipher {
    fn new(key: &[u8]) -> Result<Self> {
        let cipher = match key.len() {
            16 => Aes128Gcm::new_from_slice(key).map(Box::new).map(Cipher::Aes128),
            24 => AesGcm::new_from_slice(key).map(Box::new).map(Cipher::Aes192),
            32 => Aes256Gcm::new_from_slice(key).map(Box::new).map(Cipher::Aes256),
            length => return Err(Error::KeyLength { length }),
        };
        cipher.map_err(|_| Error::KeyLength { length: key.len() })
    }

    fn seal(&self, nonce: &[u8; NONCE], aad: &[u8], buffer: &mut [u8]) -> Option<Tag> {
        let nonce = Nonce::from(*nonce);
        match self {
            Cipher::Aes128(cipher) => cipher.encrypt_inout_detached(&nonce, aad, buffer.into()),
            Cipher::Aes192(cipher) => cipher.encrypt_inout_detached(&nonce, aad, buffer.into()),
            Cipher::Aes256(cipher) => cipher.encrypt_inout_detached(&nonce, aad, buffer.into()),
        }
        .ok()
    }

    fn open(&self, nonce: &[u8; NONCE], aad: &[u8], buffer: &mut [u8], tag: &[u8; TAG]) -> bool {
        let nonce = Nonce::from(*nonce);
        let tag = Tag::from(*tag);
        match self {
            Cipher::Aes128(cipher) => cipher.decrypt_inout_detached(&nonce, aad, buffer.into(), &tag),
            Cipher::Aes192(cipher) => cipher.decrypt_inout_detached(&nonce, aad, buffer.into(), &tag),
            Cipher::Aes256(cipher) => cipher.decrypt_inout_detached(&nonce, aad, buffer.into(), &tag),
        }
        .is_ok()
    }
}

#[derive(Clone)]
struct Key {
    bytes: Vec<u8>,
    cipher: Cipher,
}

impl Key {
    fn new(bytes: &[u8]) -> Result<Self> {
        Ok(Self { bytes: bytes.to_vec(), cipher: Cipher::new(bytes)? })
    }
}

/// A non-empty set of gossip encryption keys. The `Debug` output omits the key material.
#[derive(Clone)]
pub struct Keyring {
    /// Installed keys, primary key first.
    keys: Vec<Key>,
}

impl Keyring {
    /// Creates a keyring with the given AES primary key.
    ///
    /// # Errors
    /// Returns [`Error::KeyLength`] unless the key is 16, 24 or 32 bytes long.
    pub fn new(primary: &[u8]) -> Result<Self> {
        Ok(Self { keys: vec![Key::new(primary)?] })
    }

    /// Installs a key for decryption. Does nothing if it is already installed.
    ///
    /// # Errors
    /// Returns [`Error::KeyLength`] for an invalid key, or [`Error::TooMany`] if the keyring is full.
    pub fn install(&mut self, key: &[u8]) -> Result<()> {
        if self.position(key).is_some() {
            return Ok(());
        }
        if self.keys.len() >= MAX_KEYS {
            return Err(Error::TooMany { what: "keys", limit: MAX_KEYS });
        }

        self.keys.push(Key::new(key)?);
        Ok(())
    }

    fn position(&self, key: &[u8]) -> Option<usize> {
        self.keys.iter().position(|known| known.bytes == key)
    }

    /// Encrypts `plain` with the primary key and associated data `aad`. Returns version ‖ nonce ‖ ciphertext ‖ tag.
    pub(crate) fn seal(&self, nonce: [u8; NONCE], aad: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        let mut sealed = Vec::with_capacity(OVERHEAD + plain.len());
        sealed.push(UNPADDED);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plain);

        let tag = self.keys.first()?.cipher.seal(&nonce, aad, &mut sealed[1 + NONCE..])?;
        sealed.extend_from_slice(&tag);
        Some(sealed)
    }

    /// Decrypts a message by trying each key. Returns [`Error::Undecryptable`] if none works.
    pub(crate) fn open(&self, aad: &[u8], sealed: &[u8]) -> Result<Vec<u8>> {
        self.try_open(aad, sealed).ok_or(Error::Undecryptable)
    }

    fn try_open(&self, aad: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (&version, rest) = sealed.split_first()?;
        let (nonce, rest) = rest.split_first_chunk::<NONCE>()?;
        let (cipher_text, tag) = rest.split_last_chunk::<TAG>()?;
        if version > UNPADDED {
            return None;
        }

        let mut plain = Vec::with_capacity(cipher_text.len());
        for key in &self.keys {
            plain.clear();
            plain.extend_from_slice(cipher_text);
            if key.cipher.open(nonce, aad, &mut plain, tag) {
                if version == PADDED {
                    plain.truncate(unpadded(&plain)?);
                }
                return Some(plain);
            }
        }
        None
    }
}

/// Returns the length without PKCS #7 padding, or `None` if the padding is invalid.
///
/// The check must be strict because the version byte is not authenticated. An attacker could otherwise truncate an
/// unpadded message by relabeling it as padded.
fn unpadded(plain: &[u8]) -> Option<usize> {
    let &padding = plain.last()?;
    if !plain.len().is_multiple_of(BLOCK) || !(1..=BLOCK).contains(&usize::from(padding)) {
        return None;
    }

    let length = plain.len().checked_sub(padding.into())?;
    plain[length..].iter().all(|byte| *byte == padding).then_some(length)
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({} keys)", self.keys.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encrypts `plain` and marks it as padded, the format of memberlist protocol 1.
    fn padded(keyring: &Keyring, plain: &[u8]) -> Vec<u8> {
        let mut sealed = keyring.seal([5; 12], b"", plain).unwrap();
        sealed[0] = PADDED;
        sealed
    }

    #[test]
    fn open_accepts_only_valid_padding() {
        let keyring = Keyring::new(&[1; 32]).unwrap();
        for length in 0..40_usize {
            let plain = vec![0xaa; length];
            let count = BLOCK - length % BLOCK;
            let whole = [&plain[..], &vec![count as u8; count]].concat();
            assert_eq!(keyring.open(b"", &padded(&keyring, &whole)), Ok(plain), "{length}");
        }
        // Invalid padding: empty input, partial block, longer than a block, longer than the input, mixed bytes.
        let invalid: [&[u8]; 5] =
            [&[], &[1; 15], &[17; 32], &[200; 16], &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, 3]];
        for plain in invalid {
            assert_eq!(keyring.open(b"", &padded(&keyring, plain)), Err(Error::Undecryptable), "{plain:?}");
        }
        assert_eq!(keyring.open(b"", &padded(&keyring, &[0; 16])), Err(Error::Undecryptable));
    }

    #[test]
    fn any_installed_key_decrypts() {
        let old = [1; 16];
        let sealed = Keyring::new(&old).unwrap().seal([9; 12], b"label", b"plain").unwrap();
        assert_eq!(sealed.len(), 5 + OVERHEAD);
        let mut keyring = Keyring::new(&[2; 32]).unwrap();
        assert_eq!(keyring.open(b"label", &sealed), Err(Error::Undecryptable));
        keyring.install(&old).unwrap();
        keyring.install(&old).unwrap();
        assert_eq!(keyring.open(b"label", &sealed), Ok(b"plain".to_vec()));
        assert_eq!(keyring.open(b"other", &sealed), Err(Error::Undecryptable));
        assert_eq!(keyring.install(&[0; 17]), Err(Error::KeyLength { length: 17 }));
        assert_eq!(format!("{keyring:?}"), "Keyring(2 keys)");
        for length in [16, 24, 32] {
            let keyring = Keyring::new(&vec![7; length]).unwrap();
            let mut sealed = keyring.seal([0; 12], b"", b"x").unwrap();
            assert_eq!(keyring.open(b"", &sealed), Ok(b"x".to_vec()));
            sealed[14] ^= 1;
            assert!(keyring.open(b"", &sealed).is_err());
        }
    }
}
