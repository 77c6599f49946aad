//! The embedded single-host backend, built on redb.
//!
//! Reads use redb's read transactions, and writes are group-committed (`writer`). Watches and leases are implemented in
//! memory because redb has neither.
//! Only one process can have the file open.

mod apply;
mod backend;
mod file;
mod queue;
mod reopen;
mod snapshots;
#[cfg(test)]
mod tests;
mod writer;

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ::redb::{ReadTransaction, ReadableDatabase};
use file::{Opened, Opener};
use parking_lot::{Mutex, RwLock};
use queue::Queue;
use reopen::Handle;
pub use snapshots::{Selection, Snapshots, damaged_files, open_or_recover};
use writer::{Job, Work, Writer};

use crate::history::History;
use crate::lease::Leases;
use crate::{Capabilities, Entry, Error, Health, LeaseId, Pending, Store, Txn, Watch};

/// An embedded store, backed by a file or by memory.
///
/// Dropping it commits pending transactions and closes the file. Leases are not persisted: their keys are deleted the
/// next time the file is opened.
#[derive(Debug)]
pub struct Redb {
    shared: Arc<Shared>,
    queue: Arc<Queue>,
    writer: Option<JoinHandle<()>>,
}

/// State shared between the writer and readers.
struct Shared {
    /// The file path or "in memory", for logs and errors.
    name: String,
    database: RwLock<Handle>,
    history: Arc<History>,
    leases: Leases,
    stats: Mutex<Stats>,
    /// The result of the last call to [`Store::health`].
    health: Mutex<Health>,
}

/// Commit statistics since the store was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Number of durable writes that contained transactions.
    pub commits: u64,
    /// Number of transactions that changed the store, including lease expirations.
    pub transactions: u64,
    /// The largest number of transactions in a single commit.
    pub largest: u64,
}

impl Redb {
    /// Opens the store at `path` and verifies the whole file. Creates the file with mode 0600 if it does not exist; the
    /// directory must exist.
    ///
    /// The file takes at least 4 MiB of disk space, so that commits succeed on a full disk.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Locked`], [`Error::Foreign`], [`Error::Corrupt`], [`Error::Format`] or [`Error::Open`]. A file
    /// that is not a store is left unmodified. One that is older than its [`Snapshots`] counts as corrupt.
    pub fn open(path: impl AsRef<Path>) -> Result<Redb, Error> {
        let path = path.as_ref();
        // The working directory may change before the file is reopened.
        let path = std::path::absolute(path)
            .map_err(|error| Error::Open { path: path.to_owned(), reason: error.to_string() })?;
        let opened = file::open(&path, snapshots::saved_revision(&path))?;
        let name = path.display().to_string();
        let reopen =
            move |access| file::reopen(&path, access)?.require_revision(&path, snapshots::saved_revision(&path));
        Redb::start(name, opened, Box::new(reopen))
    }

    /// Creates an empty in-memory store.
    ///
    /// # Errors
    /// Fails if the database or its thread cannot be created.
    pub fn in_memory() -> Result<Redb, Error> {
        let name = "in memory";
        let opened = file::in_memory()?;
        Redb::start(name.to_owned(), opened, Box::new(|_| Err(Error::Closed)))
    }

    /// Returns commit statistics since the store was opened.
    pub fn stats(&self) -> Stats {
        *self.shared.stats.lock()
    }

    fn start(name: String, opened: Opened, reopen: Opener) -> Result<Redb, Error> {
        let shared = Arc::new(Shared {
            name: name.clone(),
            database: RwLock::new(Handle::Open(opened.database)),
            history: Arc::new(History::new(opened.revision)),
            leases: Leases::default(),
            stats: Mutex::default(),
            health: Mutex::new(Health {
                reachable: true,
                since: Instant::now(),
                endpoint: name.clone(),
                error: None,
                revision: None,
            }),
        });

        let queue = Arc::new(Queue::default());
        let jobs = Arc::clone(&queue);
        let writer = Writer { shared: Arc::clone(&shared), reopen };
        let thread = std::thread::Builder::new().name("store-writer".to_owned());
        let writer = thread.spawn(move || writer.run(&jobs)).map_err(|error| Error::Unavailable {
            operation: "start writer thread for store",
            object: name,
            reason: error.to_string(),
        })?;
        Ok(Redb { shared, queue, writer: Some(writer) })
    }

    fn send(&self, work: Work) -> Pending {
        let (responder, pending) = Pending::channel();
        if !self.queue.push(Job { work, responder: Some(responder) }) {
            return Pending::ready(Err(Error::Closed));
        }
        pending
    }

    fn read<T>(
        &self,
        operation: &'static str,
        object: &str,
        f: impl FnOnce(&ReadTransaction) -> Result<T, ::redb::Error>,
    ) -> Result<T, Error> {
        let unavailable = |reason: String| Error::Unavailable { operation, object: object.to_owned(), reason };
        let handle = self.shared.database.read();
        let database = handle.readable().map_err(unavailable)?;
        let result = file::catch_panic(|| f(&database.begin_read()?)).map_err(unavailable)?;
        result.map_err(|error| unavailable(error.to_string()))
    }
}

impl Store for Redb {
    fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        self.read("get", key, |txn| apply::get(txn, key))
    }

    fn list(&self, prefix: &str) -> Result<(Vec<Entry>, u64), Error> {
        self.read("list", prefix, |txn| apply::list(txn, prefix))
    }

    fn submit(&self, txn: Txn) -> Pending {
        match txn.validate() {
            Ok(()) => self.send(Work::Txn(txn)),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    fn watch(&self, prefix: &str, after: Option<u64>) -> Result<Watch, Error> {
        let feed = self.shared.history.subscribe(prefix, after, || self.read("watch", prefix, apply::revision))?;
        Ok(Watch::new(feed))
    }

    fn grant(&self, ttl: Duration) -> Result<LeaseId, Error> {
        let id = self.shared.leases.grant(ttl, Instant::now())?;
        // Wake the writer, because this lease may expire before its current deadline.
        self.queue.nudge();
        Ok(id)
    }

    fn keep_alive(&self, lease: LeaseId) -> Result<(), Error> {
        self.shared.leases.keep_alive(lease, Instant::now())
    }

    fn revoke(&self, lease: LeaseId) -> Result<(), Error> {
        self.shared.leases.end(lease)?;
        self.send(Work::ExpireLease(lease)).wait()?;
        Ok(())
    }

    fn health(&self) -> Health {
        let mut health = self.shared.health.lock();
        let error = match self.shared.database.try_read() {
            Some(handle) => handle.writable().err(),
            // The write lock is held while reopening after an error, which can be slow.
            None => Some("the store file is being reopened".to_owned()),
        };

        if health.reachable != error.is_none() {
            health.since = Instant::now();
        }
        health.reachable = error.is_none();
        health.error = error;
        health.clone()
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { every_change: true, several_prefixes: true, min_ttl: Duration::from_millis(1) }
    }
}

impl Drop for Redb {
    fn drop(&mut self) {
        self.queue.close();
        if let Some(writer) = self.writer.take() {
            // If the writer panicked, there is nothing left to close.
            let _ = writer.join();
        }
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("name", &self.name).finish_non_exhaustive()
    }
}
