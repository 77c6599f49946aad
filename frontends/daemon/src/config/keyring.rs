//! Reads the keys that encrypt gossip.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The key lengths of AES, in bytes.
const KEY_LENGTHS: [usize; 3] = [16, 24, 32];

/// The contents of a Serf keyring file: at least one key in base64, primary key first.
#[derive(Clone, PartialEq, Eq, serde::Serialize)]
pub struct Keyring(Vec<String>);

impl std::fmt::Debug for Keyring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Keyring({} keys)", self.0.len())
    }
}

impl Keyring {
    /// Reads a keyring file. An error is a user-facing message, which never quotes the file.
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let shown = path.display();
        let text = std::fs::read(path).map_err(|error| format!("failed to read {shown}: {error}"))?;
        if std::fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o077 != 0) {
            tracing::warn!("gossip keyring file is accessible to other users; hint: run `chmod 600 {shown}`");
        }

        Self::parse(&text).ok_or_else(|| {
            format!("{shown} is not a keyring; hint: use a JSON array of base64 keys, each of 16, 24 or 32 bytes")
        })
    }

    fn parse(text: &[u8]) -> Option<Self> {
        let keys: Vec<String> = serde_json::from_slice(text).ok()?;
        let is_valid = |key: &String| STANDARD.decode(key).is_ok_and(|key| KEY_LENGTHS.contains(&key.len()));
        (!keys.is_empty() && keys.iter().all(is_valid)).then_some(Self(keys))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyring_must_have_valid_keys() {
        let keyring =
            Keyring::parse(br#"["AAECAwQFBgcICQoLDA0ODw==", "Dw4NDAsKCQgHBgUEAwIBAA8ODQwLCgkIBwYFBAMCAQA="]"#);
        assert_eq!(format!("{:?}", keyring.unwrap()), "Keyring(2 keys)");
        for wrong in ["", "[]", "{}", r#"["x"]"#, r#"["AAAA"]"#] {
            assert_eq!(Keyring::parse(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
