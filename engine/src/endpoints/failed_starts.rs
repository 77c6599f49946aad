//! Remembers the containers that stay stopped because they could not be attached.
//!
//! Docker and Podman try to start a container only once at boot, and nobody sees the error. A container that has never
//! run is not recorded, because whoever created it got the error, and no runtime starts it at boot.
//!
//! The records are files in the runtime directory, so they survive a restart of the daemon and need no disk space.

use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use kernel::file::{self, Options};
use model::view::Finding;
use model::{Container, FindingCode, Name, Runtime, Subject, split_hint};
use serde::{Deserialize, Serialize};

use crate::networks::podman::{self, LastRun};
use crate::schema;

/// The failed starts of one runtime's containers on this host.
#[derive(Debug)]
pub struct FailedStarts {
    runtime: Runtime,
    directory: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct FailedStart {
    id: Name,
    name: Name,
    cause: String,
    /// Whether the runtime has removed the container's network, as Docker 29 does after a failed `Join`.
    is_disconnected: bool,
    /// Set for Podman, which does not report that a container was started or removed.
    last_run: Option<LastRun>,
}

impl FailedStarts {
    /// Opens the records in the engine's runtime directory.
    pub fn new(run_dir: &Path, runtime: Runtime) -> Self {
        Self { runtime, directory: run_dir.join("failed-starts").join(runtime.to_string()) }
    }

    /// Records that `container` failed to start with `error`. Ignores a container without an ID.
    pub fn insert(&self, container: &Container, error: &str, is_disconnected: bool) {
        self.write(container, error, is_disconnected, None);
    }

    /// Records a failed attach of a Podman container to `namespace`, if it was a start that was not the first.
    pub(crate) fn insert_for_podman(&self, container: &Container, namespace: &Path, began: SystemTime, error: &str) {
        let Some(id) = &container.id else { return };
        let Some(last_run) = LastRun::before(id, namespace, began) else { return };
        let is_disconnected = false;
        self.write(container, error, is_disconnected, Some(last_run));
    }

    /// Forgets the container with the full ID `id`.
    pub fn remove(&self, id: &str) {
        if let Some(id) = Container::field(id) {
            // Most containers have no record.
            let _ = fs::remove_file(self.directory.join(id.as_str()));
        }
    }

    /// Returns the IDs of the recorded containers.
    pub fn ids(&self) -> Vec<String> {
        self.records().iter().map(|record| record.id.to_string()).collect()
    }

    /// Reports the containers that are still stopped.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let current =
            self.records().into_iter().filter(|record| record.last_run.as_ref().is_none_or(LastRun::is_latest));
        let mut found: Vec<Finding> = current.map(|record| self.finding(record)).collect();
        found.sort_by(|a, b| a.name.cmp(&b.name));
        found
    }

    fn finding(&self, record: FailedStart) -> Finding {
        let FailedStart { id, name, cause, is_disconnected, .. } = record;
        let runtime = self.runtime;
        let product = self.runtime.product_name();
        let action = if is_disconnected {
            format!("recreate the container, which {product} has disconnected from its network")
        } else {
            let container = Container { id: Some(id), ..Container::default() };
            podman::runtime_instruction(runtime, "start", &container, name.as_str())
        };

        let message = format!(
            "{product} could not start the container and will not try again: {cause}; hint: once the cause is gone, \
             {action}"
        );
        Finding::new(FindingCode::ContainerStartFailed, Subject::Container, name, message)
    }

    /// Reads all records, and skips those that are unreadable or invalid.
    fn records(&self) -> Vec<FailedStart> {
        let Ok(files) = fs::read_dir(&self.directory) else { return Vec::new() };

        let mut records = Vec::new();
        // A hidden file is one that is being written.
        for file in files.flatten().filter(|file| !file.file_name().as_encoded_bytes().starts_with(b".")) {
            let Ok(contents) = fs::read(file.path()) else { continue };
            if let Ok(record) = serde_json::from_slice(&contents) {
                records.push(record);
            }
        }
        records
    }

    fn write(&self, container: &Container, error: &str, is_disconnected: bool, last_run: Option<LastRun>) {
        let Some(id) = container.id.clone() else { return };
        let name = container.name.clone().unwrap_or_else(|| id.clone());
        // The error's hint may be outdated by the time it is read. Another attempt gives a current one.
        let cause = split_hint(error).0.replace(char::is_control, " ");
        let record = FailedStart { id, name, cause, is_disconnected, last_run };
        if let Err(error) = self.save(&record) {
            tracing::warn!(%error, "failed to record that a container could not start");
        }
    }

    /// Replaces a record atomically, because `check` may be reading it.
    fn save(&self, record: &FailedStart) -> io::Result<()> {
        let path = self.directory.join(record.id.as_str());
        let contents = schema::json(record);
        // Every listing of Docker's containers saves the records again, and readdir(3) can miss a file that is renamed.
        if fs::read(&path).is_ok_and(|saved| saved == contents) {
            return Ok(());
        }

        fs::create_dir_all(&self.directory)?;
        file::replace(&path, &contents, Options::UNSYNCED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_stays_intact_for_a_reader_while_it_is_replaced() {
        let run_dir = tempfile::tempdir().unwrap();
        let failed = FailedStarts::new(run_dir.path(), Runtime::Docker);
        let container = Container { id: Container::field("web"), ..Container::default() };
        failed.insert(&container, "first", false);

        let reader = fs::File::open(failed.directory.join("web")).unwrap();
        failed.insert(&container, "second", false);

        let read: FailedStart = serde_json::from_reader(reader).unwrap();
        assert_eq!(read.cause, "first");
        assert_eq!(Vec::from_iter(failed.records().into_iter().map(|record| record.cause)), ["second"]);
    }
}
