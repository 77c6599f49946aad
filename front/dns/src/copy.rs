//! A copy of the names on disk: after a start without the daemon they are as they were.

use crate::Error;
use crate::service::Service;
use model::names::NamedEndpoint;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How often changes are written at most.
const PAUSE: Duration = Duration::from_secs(1);

/// The file, an endpoint a line.
pub(crate) struct SavedNames {
    path: PathBuf,
}

impl SavedNames {
    /// The copy in a directory, which is made unless it is there.
    pub(crate) fn open(directory: &Path) -> Result<Self, Error> {
        let made = fs::create_dir_all(directory);
        made.map_err(|source| Error::Io { operation: "create directory", path: directory.into(), source })?;
        Ok(Self { path: directory.join("names.jsonl") })
    }

    /// The endpoints that were written last. Lines that cannot be read are passed over: a later version wrote them.
    pub(crate) fn read(&self) -> Result<Vec<NamedEndpoint>, Error> {
        match fs::read_to_string(&self.path) {
            Ok(text) => Ok(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()),
            Err(source) if source.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(source) => Err(Error::Io { operation: "read", path: self.path.clone(), source }),
        }
    }

    /// Writes it anew, whole or not at all.
    pub(crate) fn write(&self, service: &Service) -> Result<(), Error> {
        let mut text = Vec::new();
        for endpoint in service.table().endpoints() {
            // It has texts and numbers, which JSON can always express.
            if serde_json::to_writer(&mut text, endpoint).is_ok() {
                text.push(b'\n');
            }
        }
        let fresh = self.path.with_extension("new");
        let write = || {
            let mut file = File::create(&fresh)?;
            file.write_all(&text)?;
            file.sync_all()?;
            fs::rename(&fresh, &self.path)
        };
        write().map_err(|source| Error::Io { operation: "write", path: self.path.clone(), source })
    }

    /// Writes it whenever something has changed.
    pub(crate) async fn keep(self: Arc<Self>, service: Arc<Service>) {
        loop {
            service.changed.notified().await;
            // On a thread of its own: disks take their time, and questions are answered here.
            let (copy, known) = (Arc::clone(&self), Arc::clone(&service));
            let written = tokio::task::spawn_blocking(move || copy.write(&known)).await;
            if let Ok(Err(error)) = written {
                tracing::warn!(%error, "failed to save the DNS record cache");
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
