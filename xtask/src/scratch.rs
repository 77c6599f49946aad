//! Temporary directories that the next command removes if their own command was killed.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::process::geteuid;
use tempfile::TempDir;

use crate::error::Error;

const PREFIX: &str = "trunkline-scratch-";

/// A directory that is removed on drop.
///
/// Its owner holds a lock on it, which the kernel releases when the owner dies. That tells the directory of a killed
/// command from that of a command in another terminal.
pub(crate) struct ScratchDir {
    path: PathBuf,
    _lock: File,
}

impl ScratchDir {
    /// Creates a directory among the machine's temporary files.
    pub(crate) fn new() -> Result<Self, Error> {
        Self::new_in(&std::env::temp_dir())
    }

    /// Creates a directory in `parent`, and removes those that killed commands have left there.
    pub(crate) fn new_in(parent: &Path) -> Result<Self, Error> {
        drop(Self::adopt_abandoned(parent, PREFIX));
        Self::with_prefix(parent, PREFIX)
    }

    /// Creates a directory in `parent` whose name starts with `prefix`.
    pub(crate) fn with_prefix(parent: &Path, prefix: &str) -> Result<Self, Error> {
        loop {
            let created = TempDir::with_prefix_in(prefix, parent).and_then(|directory| Self::lock(directory.keep()));
            // Until the new directory is locked, it looks abandoned, so another command may have taken it.
            if let Some(directory) = created.map_err(Error::file("create a directory in", parent))? {
                return Ok(directory);
            }
        }
    }

    /// Takes over this user's directories in `parent` that start with `prefix` and whose owner has died.
    pub(crate) fn adopt_abandoned(parent: &Path, prefix: &str) -> Vec<Self> {
        let mut abandoned = Vec::new();
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            let is_ours = entry.file_name().to_string_lossy().starts_with(prefix)
                && entry.metadata().is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == geteuid().as_raw());
            if is_ours && let Ok(Some(directory)) = Self::lock(entry.path()) {
                abandoned.push(directory);
            }
        }
        abandoned
    }

    /// Locks a directory. Returns `None` if another process holds its lock or has removed it.
    fn lock(path: PathBuf) -> io::Result<Option<Self>> {
        let lock = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result?,
        };
        match lock.try_lock() {
            Ok(()) if path.exists() => Ok(Some(Self { path, _lock: lock })),
            Ok(()) | Err(fs::TryLockError::WouldBlock) => Ok(None),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // If this fails, the next command tries again.
        let _ = fs::remove_dir_all(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_directories_are_removed() {
        let parent = TempDir::new().unwrap();
        let in_use = ScratchDir::new_in(parent.path()).unwrap();
        let abandoned = parent.path().join(format!("{PREFIX}killed"));
        let unrelated = parent.path().join("debug");
        fs::create_dir_all(abandoned.join("files")).unwrap();
        fs::create_dir(&unrelated).unwrap();

        ScratchDir::new_in(parent.path()).unwrap();
        assert!(!abandoned.exists());
        assert!(in_use.path().exists());
        assert!(unrelated.exists());
    }
}
