//! Reads the keyring, and reads and writes the snapshot.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use serf::{Keyring, Snapshot, from_base64};
use tracing::warn;

use crate::Error;

/// Reads the snapshot. Returns `None` if it is missing or corrupt, so that the member starts without one.
pub(crate) fn read_snapshot(path: &Path) -> Result<Option<Snapshot>, Error> {
    match fs::read(path) {
        Ok(bytes) => match Snapshot::decode(&bytes) {
            Ok(snapshot) => Ok(Some(snapshot)),
            Err(error) => {
                warn!(path = %path.display(), %error, "gossip: ignoring an unreadable snapshot");
                Ok(None)
            }
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(Error::File { operation: "read", path: path.to_owned(), source }),
    }
}

/// Reads a keyring file: a JSON array of base64 keys, primary key first. Returns `None` if the file is missing.
pub(crate) fn read_keyring(path: &Path) -> Result<Option<Keyring>, Error> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(Error::File { operation: "read", path: path.to_owned(), source }),
    };

    let others = fs::metadata(path).map_or(0, |file| file.permissions().mode() & 0o077);
    if others != 0 {
        let path = path.display();
        warn!("gossip keyring file is accessible to other users; hint: run `chmod 600 {path}`");
    }

    let keyring = parse_keyring(&text)?.ok_or_else(|| Error::KeyringFile { path: path.to_owned() })?;
    Ok(Some(keyring))
}

/// Parses the contents of a keyring file. Returns `None` unless it is a non-empty JSON array of base64 strings.
pub(crate) fn parse_keyring(text: &[u8]) -> Result<Option<Keyring>, serf::Error> {
    let Ok(keys) = serde_json::from_slice::<Vec<String>>(text) else { return Ok(None) };

    let mut keyring: Option<Keyring> = None;
    for key in keys {
        let Some(key) = from_base64(&key) else { return Ok(None) };
        match &mut keyring {
            None => keyring = Some(Keyring::new(&key)?),
            Some(keyring) => keyring.install(&key)?,
        }
    }
    Ok(keyring)
}

/// Replaces a file atomically and durably, with mode 0600.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let failed = |source| Error::File { operation: "write", path: path.to_owned(), source };
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");

    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary).map_err(failed)?;
    file.write_all(bytes).map_err(failed)?;
    file.sync_all().map_err(failed)?;
    fs::rename(&temporary, path).map_err(failed)?;

    // Sync the directory so that the rename survives a power loss.
    if let Some(parent) = path.parent()
        && let Ok(directory) = File::open(parent)
    {
        directory.sync_all().map_err(failed)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyring_file_must_have_valid_keys() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keyring");
        assert!(read_keyring(&path).unwrap().is_none());
        write(&path, br#"["AAECAwQFBgcICQoLDA0ODw==", "Dw4NDAsKCQgHBgUEAwIBAA8ODQwLCgkIBwYFBAMCAQA="]"#).unwrap();
        assert_eq!(format!("{:?}", read_keyring(&path).unwrap().unwrap()), "Keyring(2 keys)");
        for wrong in ["", "[]", "{}", "[\"x\"]"] {
            write(&path, wrong.as_bytes()).unwrap();
            assert!(matches!(read_keyring(&path), Err(Error::KeyringFile { .. })), "{wrong}");
        }
        write(&path, b"[\"AAAA\"]").unwrap();
        assert!(matches!(read_keyring(&path), Err(Error::Serf(serf::Error::KeyLength { length: 3 }))));
    }

    #[test]
    fn corrupt_snapshot_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("snapshot");
        assert!(read_snapshot(&path).unwrap().is_none());
        write(&path, &Snapshot::default().encode()).unwrap();
        assert_eq!(read_snapshot(&path).unwrap(), Some(Snapshot::default()));
        write(&path, b"\x81\xa1").unwrap();
        assert!(read_snapshot(&path).unwrap().is_none());
        let error = write(&directory.path().join("no/where"), b"").unwrap_err();
        assert!(error.to_string().starts_with("failed to write "), "{error}");
    }
}
