//! Replaces a damaged store with the contents of its latest usable snapshot.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use ::redb::ReadableDatabase;

use super::{Entries, LATEST, PREVIOUS, journal};
use crate::redb::file::Access;
use crate::redb::{apply, file};
use crate::{Error, Pending, Redb, Store, Txn, transfer};

/// Suffix of a damaged file that was set aside. A number is appended to it.
const DAMAGED_SUFFIX: &str = ".damaged-";

/// The contents of a file from which the store can be rebuilt.
struct Source {
    path: PathBuf,
    entries: Entries,
    /// `None` for a snapshot that the journal does not know.
    revision: Option<u64>,
}

/// Opens the store at `path` like [`Redb::open`], but recovers it if its file is corrupt, empty, missing or
/// older than its latest snapshot.
///
/// The damaged file is kept (see [`damaged_files`]). If all snapshots are damaged too, the new store is empty. Without
/// a snapshot directory, nothing proves that there has been a store at `path`, so nothing is recovered.
///
/// # Errors
///
/// Returns the errors of [`Redb::open`], also if the new store cannot be written.
pub fn open_or_recover(path: &Path) -> Result<Redb, Error> {
    if !super::directory(path).is_dir() {
        return Redb::open(path);
    }

    let damage = if is_missing(path) {
        "it is missing".to_owned()
    } else if file::is_empty(path) {
        "it is empty".to_owned()
    } else {
        match Redb::open(path) {
            Err(Error::Corrupt { reason, .. } | Error::Foreign { reason, .. }) => reason,
            result => return result,
        }
    };
    tracing::error!(store = %path.display(), reason = damage, "the store is damaged");

    let mut skipped = Vec::new();
    let snapshot = read_snapshot(path, &mut skipped);
    // A store that has only lost its last commits can still be newer than every usable snapshot.
    let source = [snapshot, read_store(path)].into_iter().flatten().max_by_key(|source| source.revision);

    let kept = replace(path, source.as_ref().map(|source| &source.entries), &skipped)?;
    let kept = kept.display();
    match source {
        Some(source) if source.path == path => {
            tracing::warn!(damaged_file = %kept, "no newer snapshot is usable; keeping what the store still has");
        }
        Some(source) => {
            let snapshot = source.path.display();
            tracing::warn!(%snapshot, damaged_file = %kept, "recovered the store from a snapshot");
        }
        None => tracing::error!(damaged_file = %kept, "no snapshot is usable; starting with an empty store"),
    }
    Redb::open(path)
}

/// Returns the files that recoveries of the store at `path` have set aside. An empty one may stand for a missing file.
pub fn damaged_files(path: &Path) -> Vec<PathBuf> {
    file::siblings(path, DAMAGED_SUFFIX)
}

fn is_missing(path: &Path) -> bool {
    fs::symlink_metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// Returns the contents of the store's own file, if that is readable.
fn read_store(path: &Path) -> Option<Source> {
    let opened = file::reopen(path, Access::Copy).ok()?;
    let (entries, revision) = apply::list(&opened.database.begin_read().ok()?, "").ok()?;
    let entries = entries.into_iter().map(|entry| (entry.key, entry.value)).collect();
    Some(Source { path: path.to_owned(), entries, revision: Some(revision) })
}

/// Returns the latest usable snapshot. Adds the newer, unusable ones to `skipped`.
fn read_snapshot(store: &Path, skipped: &mut Vec<PathBuf>) -> Option<Source> {
    for name in [LATEST, PREVIOUS] {
        let path = super::directory(store).join(name);
        match read_with_history(&path) {
            Ok(source) => return Some(source),
            Err(error) => tracing::warn!(snapshot = %path.display(), %error, "skipping an unusable snapshot"),
        }
        if !is_missing(&path) {
            skipped.push(path);
        }
    }
    None
}

fn read_with_history(snapshot: &Path) -> Result<Source, Error> {
    let contents = fs::read(snapshot).map_err(|error| file::open_error(snapshot, &error))?;
    let mut entries = transfer::read(contents.as_slice())?;

    let mut revision = None;
    if let Some(mut state) = journal::state_of(file::directory(snapshot), &contents) {
        state.records.append(&mut entries);
        entries = state.records;
        revision = Some(state.revision);
    }
    Ok(Source { path: snapshot.to_owned(), entries, revision })
}

/// Puts a new store with `entries` at `path`, and returns where the damaged file is now.
///
/// The new store is complete before it gets its name, so the next start repeats an interrupted recovery.
fn replace(path: &Path, entries: Option<&Entries>, skipped: &[PathBuf]) -> Result<PathBuf, Error> {
    let failed = |error: io::Error| file::open_error(path, &error);
    // A symbolic link keeps pointing to the store.
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let temporary = file::temp_path(&target);

    // An earlier process with the same ID may have left this file.
    let _ = fs::remove_file(&temporary);
    if let Err(error) = create(&temporary, journal::saved_revision(path), entries) {
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }

    // A snapshot that could not be read may be intact, and those of the new store would overwrite it.
    for snapshot in skipped {
        let kept = set_aside(snapshot).map_err(|error| file::open_error(snapshot, &error))?;
        file::sync_directory(&kept).map_err(failed)?;
        tracing::warn!(file = %kept.display(), "kept an unusable snapshot");
    }

    let kept = set_aside(&target).map_err(failed)?;
    fs::rename(&temporary, &target).map_err(failed)?;
    file::sync_directory(&target).map_err(failed)?;
    Ok(kept)
}

/// Creates a store that continues after `revision`, so that it does not count as older than the snapshots.
fn create(path: &Path, revision: u64, entries: Option<&Entries>) -> Result<(), Error> {
    let opened = file::create_at(path, revision)?;
    let store = Redb::start(path.display().to_string(), opened, Box::new(|_| Err(Error::Closed)))?;

    // Submitting all transactions before waiting lets them share commits.
    let mut writes: Vec<Pending> = Vec::new();
    for (key, value) in entries.into_iter().flatten() {
        writes.push(store.submit(Txn::new().put(key, value.clone())));
    }
    for write in writes {
        write.wait()?;
    }
    Ok(())
}

/// Renames the damaged file, or creates an empty one to show that it was missing. Returns the new path.
fn set_aside(path: &Path) -> io::Result<PathBuf> {
    let mut number = 1;
    let kept = loop {
        let candidate = file::with_suffix(path, &format!("{DAMAGED_SUFFIX}{number}"));
        if !candidate.exists() {
            break candidate;
        }
        number += 1;
    };

    if is_missing(path) {
        super::write_private(&kept, &[])?;
    } else {
        fs::rename(path, &kept)?;
    }
    Ok(kept)
}
