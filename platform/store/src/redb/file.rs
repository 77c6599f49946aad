//! Creates, opens and validates the store file.

use std::any::Any;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use ::redb::backends::InMemoryBackend;
use ::redb::{
    Builder, Database, DatabaseError, Error as DbError, ReadableDatabase, ReadableTable, StorageBackend, StorageError,
    TableError, TableHandle,
};
use rustix::io::Errno;

use super::apply;
use super::backend::{self, Preallocated, RESERVED_BYTES};
use crate::{Error, FORMAT, check_format};

/// The schema version of a store file in the current [`FORMAT`]. Each format has two version numbers.
pub(super) const VERSION: u64 = 2 * FORMAT - 1;
/// Size of redb's page cache. The default of 1 GiB is far more than these small records need.
const CACHE_BYTES: usize = 16 << 20;
/// Suffix of a file that is still being created. The process ID is appended to it.
const TEMP_SUFFIX: &str = ".new-";
/// The permissions of the store file.
pub(super) const OWNER_ONLY: u32 = 0o600;
const GROUP_AND_OTHERS: u32 = 0o077;

/// An initialized database with its current revision.
pub(super) struct Opened {
    pub(super) database: Database,
    pub(super) revision: u64,
}

impl Opened {
    /// Fails if the store at `path` has lost commits that its snapshot at revision `saved` has.
    ///
    /// redb cannot report that. After a crash, it takes a damaged last commit for an unfinished one, and returns to the
    /// commit before. Its two-phase commit could tell them apart, but would add a flush to every attach.
    pub(super) fn require_revision(self, path: &Path, saved: u64) -> Result<Opened, Error> {
        if self.revision < saved {
            let reason = format!("it is at revision {}, but its snapshot has revision {saved}", self.revision);
            return Err(Error::Corrupt { path: path.to_owned(), reason });
        }
        Ok(self)
    }
}

/// How to open the store again after an I/O error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    ReadWrite,
    /// Read the file into memory, and leave it unmodified.
    Copy,
}

/// Reopens the database after an I/O error.
pub(super) type Opener = Box<dyn Fn(Access) -> Result<Opened, Error> + Send>;

/// Opens or creates the store, which must have reached the revision `saved`.
pub(super) fn open(path: &Path, saved: u64) -> Result<Opened, Error> {
    match fs::symlink_metadata(path) {
        Ok(_) if path.is_file() => check_copy(path, saved)?,
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => create(path)?,
        Err(error) => return Err(open_error(path, &error)),
    }

    let file = existing(path)?;
    let Opened { database, revision } = load(path, preallocated(path, &file)?)?.require_revision(path, saved)?;
    restrict_permissions(path)?;
    remove_temp_files(path);
    backend::reserve(&file, RESERVED_BYTES).map_err(|error| open_error(path, &error))?;

    let revision = drop_leased(&database, revision).map_err(|error| db_error(path, error))?;
    Ok(Opened { database, revision })
}

/// Creates an empty store that is at `revision`.
pub(super) fn create_at(path: &Path, revision: u64) -> Result<Opened, Error> {
    let Opened { database, .. } = open(path, 0)?;
    apply::set_revision(&database, revision).map_err(|error| db_error(path, error))?;
    Ok(Opened { database, revision })
}

/// Deletes the leased keys, because leases do not survive a restart. Returns the revision that follows `revision`.
fn drop_leased(database: &Database, revision: u64) -> Result<u64, DbError> {
    let txn = database.begin_write()?;
    let next = apply::drop_leased(&txn)?;
    if next == revision {
        txn.abort()?;
    } else {
        txn.commit()?;
    }
    Ok(next)
}

/// Rejects a store that is corrupt or has another format, without opening its file, which redb would modify. Other
/// errors are left to the real attempt.
fn check_copy(path: &Path, saved: u64) -> Result<(), Error> {
    // Without the lock, a copy of a file that another process is writing could look corrupt.
    let backend = preallocated(path, &existing(path)?)?;
    if !matches!(backend.try_lock_range(Bound::Unbounded, Bound::Unbounded), Ok(true)) {
        return Ok(());
    }
    let copy = copy_to_memory(path);
    backend.close().map_err(|error| open_error(path, &error.into()))?;

    match copy {
        Ok(copy) => match load(path, copy).and_then(|opened| opened.require_revision(path, saved)) {
            Err(error @ (Error::Format(_) | Error::Corrupt { .. })) => Err(error),
            _ => Ok(()),
        },
        Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => {
            Err(Error::Corrupt { path: path.to_owned(), reason: error.to_string() })
        }
        Err(_) => Ok(()),
    }
}

fn copy_to_memory(path: &Path) -> io::Result<InMemoryBackend> {
    let bytes = fs::read(path)?;
    let copy = InMemoryBackend::new();
    copy.set_len(bytes.len() as u64)?;
    copy.write(0, &bytes)?;
    Ok(copy)
}

/// Returns whether `path` is an empty file, in which redb would create a new database.
pub(super) fn is_empty(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.is_file() && metadata.len() == 0)
}

/// Restricts the file to mode 0600. Call this only after verifying that the file is a store.
fn restrict_permissions(path: &Path) -> Result<(), Error> {
    let failed = |error: io::Error| open_error(path, &error);
    let metadata = fs::metadata(path).map_err(failed)?;
    if metadata.permissions().mode() & GROUP_AND_OTHERS != 0 {
        fs::set_permissions(path, fs::Permissions::from_mode(OWNER_ONLY)).map_err(failed)?;
    }
    Ok(())
}

/// Reopens the store within the same process, keeping leased keys.
pub(super) fn reopen(path: &Path, access: Access) -> Result<Opened, Error> {
    if is_empty(path) {
        return Err(Error::Corrupt { path: path.to_owned(), reason: "it is empty".to_owned() });
    }

    match access {
        Access::ReadWrite => load(path, preallocated(path, &existing(path)?)?),
        Access::Copy => load(path, copy_to_memory(path).map_err(|error| open_error(path, &error))?),
    }
}

pub(super) fn in_memory() -> Result<Opened, Error> {
    load(Path::new("in memory"), InMemoryBackend::new())
}

/// Creates an empty store in a temporary file and hard-links it to `path`.
///
/// A crash therefore cannot leave an uninitialized file at `path`, and only one of two racing processes succeeds.
fn create(path: &Path) -> Result<(), Error> {
    let failed = |error: io::Error| creation_error(path, &error);
    let temp_path = temp_path(path);
    // Truncate any file left by an earlier process with the same PID.
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(true).mode(OWNER_ONLY);
    let file = options.open(&temp_path).map_err(failed)?;
    let backend = preallocated(path, &file)?;

    let linked = initialize_and_link(backend, &temp_path, path);
    // If this fails, the next startup removes the file.
    let _ = fs::remove_file(&temp_path);
    linked?;

    sync_directory(path).map_err(failed)
}

/// Syncs the directory entry of `path`, which a power failure could otherwise lose along with the file's contents.
pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(directory(path))?.sync_all()
}

fn initialize_and_link(backend: Preallocated, temp_path: &Path, path: &Path) -> Result<(), Error> {
    drop(load(path, backend)?);

    match fs::hard_link(temp_path, path) {
        // Another process won the race and may have removed our temporary file. Use its store.
        Err(_) if fs::symlink_metadata(path).is_ok() => Ok(()),
        other => other.map_err(|error| creation_error(path, &error)),
    }
}

fn creation_error(path: &Path, error: &io::Error) -> Error {
    let directory = directory(path);
    if error.kind() == ErrorKind::NotFound && !directory.exists() {
        let reason = format!("directory {} does not exist", directory.display());
        return Error::Open { path: path.to_owned(), reason };
    }
    open_error(path, error)
}

/// Returns the temporary path under which this process creates `path`.
pub(super) fn temp_path(path: &Path) -> PathBuf {
    with_suffix(path, &format!("{TEMP_SUFFIX}{}", std::process::id()))
}

pub(super) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Lists the files whose path starts with that of the store, followed by `suffix`.
pub(super) fn siblings(path: &Path, suffix: &str) -> Vec<PathBuf> {
    let Ok(path) = fs::canonicalize(path) else { return Vec::new() };
    let Ok(entries) = fs::read_dir(directory(&path)) else { return Vec::new() };
    let prefix = with_suffix(&path, suffix);

    let mut found: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    found.retain(|other| other.as_os_str().as_encoded_bytes().starts_with(prefix.as_os_str().as_encoded_bytes()));
    found.sort();
    found
}

/// Removes temporary files left by crashed processes. The caller must hold the store's lock, which guarantees that none
/// of them can still become the store.
fn remove_temp_files(path: &Path) {
    for temp_path in siblings(path, TEMP_SUFFIX) {
        // A leftover file is harmless, and the next startup tries again.
        let _ = fs::remove_file(temp_path);
    }
}

pub(super) fn directory(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

fn existing(path: &Path) -> Result<File, Error> {
    let file = OpenOptions::new().read(true).write(true).open(path).map_err(|error| open_error(path, &error))?;
    let kind = file.metadata().map_err(|error| open_error(path, &error))?.file_type();
    if !kind.is_file() {
        return Err(Error::Open { path: path.to_owned(), reason: "not a regular file".to_owned() });
    }
    Ok(file)
}

fn preallocated(path: &Path, file: &File) -> Result<Preallocated, Error> {
    Preallocated::new(file).map_err(|error| open_error(path, &error))
}

/// Opens redb on `backend` and verifies every page to detect corruption early.
pub(super) fn load(path: &Path, backend: impl StorageBackend) -> Result<Opened, Error> {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);

    let loaded = catch_panic(|| {
        let database = builder.create_with_backend(backend).map_err(|error| database_error(path, error))?;
        let revision = prepare(&database, path)?;
        Ok(Opened { database, revision })
    });
    loaded.map_err(|reason| Error::Corrupt { path: path.to_owned(), reason })?
}

/// Runs `operation`, and returns the message if it panics, as redb does on some kinds of corruption.
pub(super) fn catch_panic<T>(operation: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(operation)).map_err(|panic| panic_text(&*panic))
}

/// Validates the schema, or creates the tables if the database is empty. Returns the store's revision.
fn prepare(database: &Database, path: &Path) -> Result<u64, Error> {
    let foreign = |reason: String| Error::Foreign { path: path.to_owned(), reason };
    let foreign_table = |table: &str| foreign(format!("database belongs to another application (found table {table})"));
    match schema(database) {
        Ok(Some(0)) => return Err(foreign("invalid schema version 0".into())),
        Ok(Some(found)) => check_format(path.display(), found.div_ceil(2))?,
        Ok(None) => create_tables(database).map_err(|error| db_error(path, error))?,
        Err(DbError::TableTypeMismatch(mismatch)) => return Err(foreign_table(mismatch.table())),
        Err(DbError::TableIsMultimap(table)) => return Err(foreign_table(&table)),
        Err(error) => return Err(db_error(path, error)),
    }

    let txn = database.begin_read().map_err(|error| db_error(path, error.into()))?;
    apply::revision(&txn).map_err(|error| db_error(path, error))
}

fn create_tables(database: &Database) -> Result<(), DbError> {
    let txn = database.begin_write()?;
    apply::drop_leased(&txn)?;
    txn.open_table(apply::META)?.insert(apply::SCHEMA, VERSION)?;
    Ok(txn.commit()?)
}

/// Returns the schema version, or `None` if the database has no tables.
fn schema(database: &Database) -> Result<Option<u64>, DbError> {
    let txn = database.begin_read()?;
    match txn.open_table(apply::META) {
        // A `meta` table without a version belongs to another application. Report it as the invalid version 0.
        Ok(meta) => {
            let version = meta.get(apply::SCHEMA)?.map_or(0, |guard| guard.value());
            Ok(Some(version))
        }
        Err(TableError::TableDoesNotExist(_)) => match txn.list_tables()?.next() {
            None => Ok(None),
            Some(table) => Err(DbError::TableIsMultimap(table.name().to_owned())),
        },
        Err(error) => Err(error.into()),
    }
}

pub(super) fn open_error(path: &Path, error: &io::Error) -> Error {
    Error::Open { path: path.to_owned(), reason: error.to_string() }
}

fn db_error(path: &Path, error: DbError) -> Error {
    match error {
        DbError::Io(error) => open_error(path, &error),
        DbError::Corrupted(reason) => Error::Corrupt { path: path.to_owned(), reason },
        other => Error::Open { path: path.to_owned(), reason: other.to_string() },
    }
}

fn database_error(path: &Path, error: DatabaseError) -> Error {
    let path = path.to_owned();
    match error {
        DatabaseError::DatabaseAlreadyOpen | DatabaseError::LockProtocolMismatch => Error::Locked { path },
        // redb returns `InvalidData` if the magic number is wrong.
        DatabaseError::Storage(StorageError::Io(error)) if error.kind() == ErrorKind::InvalidData => {
            Error::Foreign { path, reason: "not a Trunkline store".to_owned() }
        }
        // The file is shorter than the size in its header.
        DatabaseError::Storage(StorageError::Io(error)) if error.kind() == ErrorKind::UnexpectedEof => {
            Error::Corrupt { path, reason: "unexpected end of file".to_owned() }
        }
        DatabaseError::UpgradeRequired(_) | DatabaseError::RepairAborted => {
            Error::Corrupt { path, reason: error.to_string() }
        }
        other => db_error(&path, other.into()),
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    if let Some(text) = panic.downcast_ref::<String>() {
        text.clone()
    } else if let Some(text) = panic.downcast_ref::<&str>() {
        (*text).to_owned()
    } else {
        "redb failed to read the file".to_owned()
    }
}
