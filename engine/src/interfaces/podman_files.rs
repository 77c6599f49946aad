//! Reads the JSON files of root's Podman, which tells its plugins little.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Podman's default `network_config_dir`; see containers.conf(5).
pub(crate) const NETWORK_CONFIG_DIR: &str = "/etc/containers/networks";

/// The size of the largest file that is read. Definitions have about 500 bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Returns the contents of the JSON files in `directory`, which need not exist.
pub(crate) fn read_all(directory: &Path) -> io::Result<Vec<Vec<u8>>> {
    let mut files = Vec::new();
    let Some(entries) = unless_missing(fs::read_dir(directory))? else { return Ok(files) };
    for entry in entries {
        let contents = unless_missing(read_json(&entry?.path()))?;
        files.extend(contents.flatten());
    }
    Ok(files)
}

/// Reads a regular `*.json` file. Opening a FIFO would block, and a device might never end.
pub(crate) fn read_json(path: &Path) -> io::Result<Option<Vec<u8>>> {
    if path.extension().is_none_or(|extension| extension != "json") {
        return Ok(None);
    }

    let metadata = path.metadata()?;
    if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
        return Ok(None);
    }
    fs::read(path).map(Some)
}

/// Returns `None` if the file does not exist.
fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        // Without root, the engine cannot serve Podman's networks either.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(None),
        result => result.map(Some),
    }
}
