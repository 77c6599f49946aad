//! Saves small facts about Docker's containers in the state directory, one file each.
//!
//! The files are not synced. Most are deleted within a second, and the daemon does without any that are lost.

use std::fs;
use std::marker::PhantomData;
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A directory of values. Their keys are made of Docker's IDs.
#[derive(Debug)]
pub(super) struct Notes<T> {
    directory: PathBuf,
    value: PhantomData<T>,
}

impl<T: Serialize + DeserializeOwned> Notes<T> {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, value: PhantomData }
    }

    pub(super) fn get(&self, key: &str) -> Option<T> {
        serde_json::from_slice(&fs::read(self.path(key)).ok()?).ok()
    }

    /// Saves `value`. A failure is only logged.
    pub(super) fn put(&self, key: &str, value: &T) {
        let json = serde_json::to_vec(value).unwrap_or_default();
        if let Err(error) = fs::create_dir_all(&self.directory).and_then(|()| fs::write(self.path(key), json)) {
            tracing::warn!(directory = %self.directory.display(), %error, "failed to save a note about a container");
        }
    }

    pub(super) fn remove(&self, key: &str) {
        // Most containers have no note.
        let _ = fs::remove_file(self.path(key));
    }

    pub(super) fn keys(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    fn path(&self, key: &str) -> PathBuf {
        self.directory.join(key.replace('/', "_"))
    }
}
