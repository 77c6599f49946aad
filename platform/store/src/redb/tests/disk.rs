//! Injects disk failures to check that commit results are accurate and that the store recovers with the disk.

use std::fs::OpenOptions;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use ::redb::{BackendError, StorageBackend};

use crate::redb::backend::Preallocated;
use crate::redb::file::{self, Access, Opened};
use crate::{Error, Redb, Store, Txn};

const HEALTHY: u8 = 0;
/// Every write fails, as on a full disk.
const FULL: u8 = 1;
/// The next flush reports an error although the data was written.
const ONE_FLUSH: u8 = 2;
/// The next flush reports an error although the data was written, and then all I/O fails.
const DYING: u8 = 3;
/// All reads, writes and flushes fail.
const DEAD: u8 = 4;

#[derive(Debug)]
struct Disk {
    file: Preallocated,
    state: Arc<AtomicU8>,
}

impl Disk {
    fn check(&self, failing: &[u8]) -> io::Result<()> {
        check(&self.state, failing)
    }
}

fn check(state: &AtomicU8, failing: &[u8]) -> io::Result<()> {
    let state = state.load(Ordering::SeqCst);
    if failing.contains(&state) { Err(io::Error::from_raw_os_error(28)) } else { Ok(()) }
}

/// Returns the simulated result of a flush whose data was written, and advances the disk state.
fn flushed(state: &AtomicU8) -> io::Result<()> {
    let next = |state| match state {
        ONE_FLUSH => Some(HEALTHY),
        DYING => Some(DEAD),
        _ => None,
    };
    let before = state.try_update(Ordering::SeqCst, Ordering::SeqCst, next);
    if before.is_ok() { Err(io::Error::other("the flush failed")) } else { check(state, &[FULL, DEAD]) }
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.check(&[DEAD])?;
        self.file.read(offset, out)
    }
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.check(&[FULL, DEAD])?;
        self.file.set_len(len)
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.check(&[FULL, DEAD])?;
        self.file.write(offset, data)
    }
    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()?;
        Ok(flushed(&self.state)?)
    }
    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }
    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }
    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }
    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }
    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }
    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }
    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}

fn open(path: &Path, state: &Arc<AtomicU8>, access: Access) -> Result<Opened, Error> {
    if access == Access::Copy {
        check(state, &[DEAD]).map_err(|error| file::open_error(path, &error))?;
        return file::reopen(path, access);
    }

    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path).unwrap();
    file::load(path, Disk { file: Preallocated::new(&file).unwrap(), state: Arc::clone(state) })
}

struct Fixture {
    store: Redb,
    state: Arc<AtomicU8>,
    path: PathBuf,
    _directory: tempfile::TempDir,
}

fn fixture() -> Fixture {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let state = Arc::new(AtomicU8::new(HEALTHY));
    let opened = open(&path, &state, Access::ReadWrite).unwrap();
    let reopen_path = path.clone();
    let disk = Arc::clone(&state);
    let store = Redb::start("store".into(), opened, Box::new(move |access| open(&reopen_path, &disk, access))).unwrap();
    store.commit(Txn::new().put("before", "1")).unwrap();
    Fixture { store, state, path, _directory: directory }
}

/// Repairs the disk, commits `key` and returns its revision.
fn commit(fixture: &Fixture, key: &str) -> u64 {
    fixture.state.store(HEALTHY, Ordering::SeqCst);
    fixture.store.commit(Txn::new().put(key, "")).unwrap().revision
}

#[test]
fn full_disk_fails_batch_without_applying_it() {
    let fixture = fixture();
    let mut watch = fixture.store.watch("", None).unwrap();
    fixture.state.store(FULL, Ordering::SeqCst);
    let pending: Vec<_> = (0..8).map(|i| fixture.store.submit(Txn::new().put(format!("k/{i}"), "x"))).collect();
    for pending in pending {
        let error = pending.wait().unwrap_err();
        assert!(matches!(error, Error::Unavailable { .. } | Error::Unknown { .. }), "{error}");
        assert!(error.to_string().contains("os error 28"), "{error}");
    }
    let revision = commit(&fixture, "after");
    assert_eq!(fixture.store.list("k/").unwrap().0, []);
    assert_eq!(fixture.store.get("before").unwrap().map(|entry| entry.revision), Some(1));
    assert_eq!(revision, 2, "failed commits must not consume revisions");
    assert_eq!(watch.recv().unwrap().revision, revision);
    drop(fixture.store);
    assert_eq!(Redb::open(&fixture.path).unwrap().list("").unwrap().0.len(), 2);
}

#[test]
fn commit_result_matches_stored_data_after_flush_error() {
    let fixture = fixture();
    let mut watch = fixture.store.watch("", None).unwrap();
    fixture.state.store(ONE_FLUSH, Ordering::SeqCst);
    let outcome = fixture.store.commit(Txn::new().put("k", "x"));
    let found = fixture.store.get("k").unwrap().map(|entry| entry.revision);
    // Either outcome is valid, but the result, the stored data and the watch must agree.
    match outcome {
        Ok(commit) => {
            assert_eq!(found, Some(commit.revision));
            assert_eq!(watch.recv().unwrap().revision, commit.revision);
        }
        Err(error) => {
            assert!(!error.may_have_applied(), "{error}");
            assert_eq!(found, None);
        }
    }
    commit(&fixture, "after");
    assert_eq!(watch.recv().unwrap().events[0].key, "after");
}

#[test]
fn commit_outcome_is_unknown_when_disk_dies_during_flush() {
    let fixture = fixture();
    let mut watch = fixture.store.watch("", None).unwrap();
    fixture.state.store(DYING, Ordering::SeqCst);
    let error = fixture.store.commit(Txn::new().put("k", "x")).unwrap_err();
    assert!(error.may_have_applied(), "{error}");
    assert!(matches!(fixture.store.get("k"), Err(Error::Unavailable { .. })));
    let later = fixture.store.commit(Txn::new().put("later", "x")).unwrap_err();
    assert!(matches!(later, Error::Unavailable { .. }), "{later}");
    let revision = commit(&fixture, "after");
    match fixture.store.get("k").unwrap() {
        // The watch missed this commit, so it must require a new list.
        Some(_) => assert!(watch.recv().unwrap_err().needs_list()),
        None => assert_eq!(watch.recv().unwrap().revision, revision),
    }
    assert_eq!(fixture.store.get("later").unwrap(), None);
}

/// Reads must recover in the background, without a commit to trigger the reopen.
#[test]
fn store_reopens_automatically_after_disk_recovers() {
    let fixture = fixture();
    fixture.state.store(DEAD, Ordering::SeqCst);
    fixture.store.commit(Txn::new().put("k", "x")).unwrap_err();
    fixture.store.get("before").unwrap_err();
    fixture.state.store(HEALTHY, Ordering::SeqCst);
    while fixture.store.get("before").is_err() {
        std::thread::yield_now();
    }
}

#[test]
fn lease_revocation_is_retried_after_write_failure() {
    let fixture = fixture();
    let lease = fixture.store.grant(Duration::from_hours(1)).unwrap();
    let created = fixture.store.commit(Txn::new().put_leased("host", "", lease)).unwrap().revision;
    fixture.state.store(FULL, Ordering::SeqCst);
    fixture.store.revoke(lease).unwrap_err();
    fixture.state.store(HEALTHY, Ordering::SeqCst);
    let mut watch = fixture.store.watch("host", Some(created)).unwrap();
    assert_eq!(watch.recv().unwrap().events[0].kind, crate::EventKind::Delete);
}

#[test]
fn unwritable_store_stays_readable_and_reports_the_cause() {
    let fixture = fixture();
    let before = fixture.store.list("").unwrap();
    fixture.state.store(FULL, Ordering::SeqCst);
    for _ in 0..2 {
        fixture.store.commit(Txn::new().put("k", "x")).unwrap_err();
        assert_eq!(fixture.store.list("").unwrap(), before);
        assert!(fixture.store.health().error.unwrap().contains("os error 28"));
    }

    commit(&fixture, "after");
    assert!(fixture.store.get("after").unwrap().is_some());
    assert_eq!(fixture.store.health().error, None);
}
