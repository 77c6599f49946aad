//! Exposes the keyring file parser to fuzz targets. Requires the `fuzzing` feature.

use serf::{Error, Keyring};

use crate::files;

/// Parses the contents of a keyring file. Returns `None` if the format is invalid.
///
/// # Errors
/// Fails if a key has an invalid length or there are too many keys.
pub fn keyring(text: &[u8]) -> Result<Option<Keyring>, Error> {
    files::parse_keyring(text)
}
