//! Automatic snapshots of the embedded store, and recovery from them.
//!
//! The snapshots of `NAME.redb` are in the directory `NAME.snapshots`, in the format of [`crate::transfer`]. They do
//! not depend on redb, so whatever damages its file does not carry over to them. The [`journal`] beside them has their
//! revisions, and the records that accumulate over time.

mod journal;
mod recover;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use journal::Journal;
pub(super) use journal::saved_revision;
use parking_lot::Mutex;
pub use recover::{damaged_files, open_or_recover};

use super::file::{self, OWNER_ONLY};
use crate::{Entry, Error, Store, Watch, transfer};

/// The file names of the snapshots.
const LATEST: &str = "latest.jsonl";
const PREVIOUS: &str = "previous.jsonl";
/// How long the store must be unchanged before a snapshot is taken.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// The longest time that continuous changes can delay a snapshot.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// Delay before a snapshot that failed is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(30);

type Entries = BTreeMap<String, Vec<u8>>;

fn directory(store: &Path) -> PathBuf {
    store.with_extension("snapshots")
}

/// Which keys the snapshots have.
#[derive(Debug, Clone, Copy)]
pub struct Selection {
    /// Returns whether a snapshot includes a key.
    pub is_included: fn(&str) -> bool,
    /// Returns whether a key changes too often, and matters too little, for a change to cause a snapshot.
    pub can_wait: fn(&str) -> bool,
    /// Returns the keys of the entries that accumulate over time. Each of them is written only when it has changed.
    pub history: fn(&[Entry]) -> BTreeSet<String>,
}

/// Takes a snapshot at the start, shortly after each change, and when it is dropped. Writes nothing while the store is
/// unchanged.
pub struct Snapshots {
    /// `None` after the drop, which tells the thread to end.
    saver: Arc<Mutex<Option<Saver>>>,
}

impl Snapshots {
    /// Starts taking snapshots of the keys in `selection`. `path` is the file of `store`.
    ///
    /// Each snapshot is also written, without the history, to the file `volatile`, which is not synced and should be on
    /// a tmpfs.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be started. A snapshot that cannot be written is logged and tried again.
    pub fn start(store: Arc<dyn Store>, path: &Path, volatile: PathBuf, selection: Selection) -> io::Result<Snapshots> {
        let saver = Saver { store, directory: directory(path), volatile, selection, journal: None, has_failed: false };
        let saver = Arc::new(Mutex::new(Some(saver)));

        let shared = Arc::clone(&saver);
        // The thread is not joined, because it sleeps until the store changes or closes. It does not keep it open.
        std::thread::Builder::new().name("store-snapshots".into()).spawn(move || run(&shared, selection))?;
        Ok(Snapshots { saver })
    }
}

impl Drop for Snapshots {
    fn drop(&mut self) {
        let mut guard = self.saver.lock();
        if let Some(mut saver) = guard.take() {
            saver.save();
        }
    }
}

impl std::fmt::Debug for Snapshots {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshots").finish_non_exhaustive()
    }
}

fn run(shared: &Mutex<Option<Saver>>, selection: Selection) {
    loop {
        let mut guard = shared.lock();
        let Some(saver) = &mut *guard else { return };
        // The watch starts first, so that it has every change that the snapshot lacks.
        let watch = saver.store.watch("", None);
        saver.save();
        let has_failed = saver.has_failed;
        drop(guard);

        match watch {
            // After an error, the watch has missed changes or the store is closed. The next round handles both.
            Ok(mut watch) => drop(await_changes(&mut watch, selection, has_failed)),
            Err(_) => std::thread::sleep(RETRY_DELAY),
        }
    }
}

/// Blocks until the next snapshot is due.
fn await_changes(watch: &mut Watch, selection: Selection, has_failed: bool) -> Result<(), Error> {
    if has_failed {
        watch.recv_timeout(RETRY_DELAY)?;
    } else {
        await_first_change(watch, selection)?;
    }

    let first_change = Instant::now();
    while first_change.elapsed() < MAX_DELAY && watch.recv_timeout(QUIET_PERIOD)?.is_some() {}
    Ok(())
}

/// Blocks until a key changes for which a snapshot must not wait.
fn await_first_change(watch: &mut Watch, selection: Selection) -> Result<(), Error> {
    let is_urgent = |key: &str| (selection.is_included)(key) && !(selection.can_wait)(key);
    while !watch.recv()?.events.iter().any(|event| is_urgent(&event.key)) {}
    Ok(())
}

struct Saver {
    store: Arc<dyn Store>,
    directory: PathBuf,
    volatile: PathBuf,
    selection: Selection,
    /// `None` until the first snapshot, so that reading the journal does not delay the caller's start.
    journal: Option<Journal>,
    /// Whether the last attempt failed, which is logged only once.
    has_failed: bool,
}

impl Saver {
    fn save(&mut self) {
        let result = self.try_save();
        if let Err(error) = &result
            && !self.has_failed
        {
            let directory = self.directory.display();
            tracing::warn!(%directory, %error, "failed to save a snapshot of the store; will retry");
        }
        self.has_failed = result.is_err();
    }

    fn try_save(&mut self) -> io::Result<()> {
        let (mut entries, revision) = self.store.list("").map_err(io::Error::other)?;
        entries.retain(|entry| (self.selection.is_included)(&entry.key));
        let history_keys = (self.selection.history)(&entries);
        let history = entries.extract_if(.., |entry| history_keys.contains(&entry.key));
        let history: Entries = history.map(|entry| (entry.key, entry.value)).collect();

        let mut contents = Vec::new();
        transfer::write(entries.into_iter(), &mut contents).map_err(io::Error::other)?;

        // The files are on different file systems, so one can be written when the other cannot.
        let volatile = save_volatile(&self.volatile, &contents);
        self.save_durable(revision, &contents, history).and(volatile)
    }

    fn save_durable(&mut self, revision: u64, contents: &[u8], history: Entries) -> io::Result<()> {
        if !self.directory.is_dir() {
            DirBuilder::new().mode(0o700).create(&self.directory)?;
            file::sync_directory(&self.directory)?;
        }

        // The journal comes first, so that a crash leaves no snapshot without a revision. If the journal cannot be
        // written, a snapshot without one is still better than an old one.
        let journal = self.journal.get_or_insert_with(|| Journal::open(&self.directory));
        let journaled = journal.save(revision, contents, history);
        replace_latest(&self.directory, contents).and(journaled)
    }
}

fn save_volatile(path: &Path, contents: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    write_private(&temporary, contents)?;
    fs::rename(temporary, path)
}

/// Makes `contents` the latest snapshot, unless it is already. A crash at any point leaves a complete snapshot.
fn replace_latest(directory: &Path, contents: &[u8]) -> io::Result<()> {
    let latest = directory.join(LATEST);
    if fs::read(&latest).is_ok_and(|saved| saved == contents) {
        return Ok(());
    }

    let temporary = latest.with_extension("new");
    write_private(&temporary, contents)?.sync_data()?;
    if let Err(error) = fs::rename(&latest, directory.join(PREVIOUS))
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error);
    }
    fs::rename(temporary, &latest)?;
    file::sync_directory(&latest)
}

fn write_private(path: &Path, contents: &[u8]) -> io::Result<File> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(OWNER_ONLY).open(path)?;
    file.write_all(contents)?;
    Ok(file)
}
