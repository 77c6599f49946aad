//! On-disk cache of DNS records, which lets the server start while the daemon is down.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kernel::file::{self, Options};
use model::dns::DnsEndpoint;

use crate::Error;
use crate::mdns::Owners;
use crate::service::Service;

/// Minimum time between writes of the cache file.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// The cache file, which holds one JSON-encoded endpoint per line.
pub(crate) struct RecordCache {
    path: PathBuf,
    /// The file that remembers which project had each contested `.local` name first.
    owners_path: PathBuf,
}

impl RecordCache {
    /// Opens the cache in `directory`, creating the directory if needed.
    pub(crate) fn open(directory: &Path) -> Result<Self, Error> {
        fs::create_dir_all(directory).map_err(|source| Error::Io {
            operation: "create directory",
            path: directory.into(),
            source,
        })?;
        Ok(Self { path: directory.join("names.jsonl"), owners_path: directory.join("mdns-owners.json") })
    }

    /// Reads the cached endpoints. Skips lines that fail to parse, because a newer version may have written them.
    pub(crate) fn read(&self) -> Result<Vec<DnsEndpoint>, Error> {
        match fs::read_to_string(&self.path) {
            Ok(text) => Ok(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()),
            Err(source) if source.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(source) => Err(Error::Io { operation: "read", path: self.path.clone(), source }),
        }
    }

    /// Reads the owners of contested names. Without them, the oldest container gets each name.
    pub(crate) fn read_owners(&self) -> Owners {
        let text = fs::read(&self.owners_path).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Atomically replaces the cache file with the current records.
    pub(crate) fn write(&self, service: &Service) -> Result<(), Error> {
        let mut text = Vec::new();
        for endpoint in service.table().endpoints() {
            // An endpoint contains only strings and numbers, so serialization cannot fail.
            if serde_json::to_writer(&mut text, endpoint).is_ok() {
                text.push(b'\n');
            }
        }

        let failed = |path: &Path, source| Error::Io { operation: "write", path: path.into(), source };
        // The records include networks that local users cannot otherwise list.
        file::replace(&self.path, &text, Options::PRIVATE).map_err(|source| failed(&self.path, source))?;

        let mut owners = service.mdns.owners();
        owners.retain(|_, labels| !labels.is_empty());
        if owners == self.read_owners() {
            return Ok(());
        }
        let text = serde_json::to_vec(&owners).unwrap_or_default();
        file::replace(&self.owners_path, &text, Options::PRIVATE).map_err(|source| failed(&self.owners_path, source))
    }

    /// Rewrites the cache file whenever the records change. Never returns.
    pub(crate) async fn save_on_change(self: Arc<Self>, service: Arc<Service>) {
        loop {
            service.changed.notified().await;

            // Write on a blocking thread so that a slow disk does not delay queries.
            let cache = Arc::clone(&self);
            let service = Arc::clone(&service);
            let written = tokio::task::spawn_blocking(move || cache.write(&service)).await;
            if let Ok(Err(error)) = written {
                tracing::warn!(%error, "failed to save the DNS record cache");
            }

            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }
}
