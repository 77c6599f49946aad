//! Simulates a crash or power failure at every I/O operation by copying the store's file and recovering the copy.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ::redb::{BackendError, ReadableDatabase, StorageBackend};
use parking_lot::Mutex;

use crate::redb::backend::Preallocated;
use crate::redb::{Redb, apply, file};
use crate::{Store, Txn};

/// Number of commits before the first restart.
const COMMITS: usize = 7;

/// Returns the expected contents of the store after `commits` commits.
fn state(commits: usize) -> BTreeMap<String, Vec<u8>> {
    let first = commits.saturating_sub(3);
    let mut state: BTreeMap<_, _> = (first..commits).map(|i| (format!("k/{i}"), value(i))).collect();
    if commits > 0 {
        state.insert("n".into(), commits.to_string().into());
    }
    state
}

fn value(i: usize) -> Vec<u8> {
    vec![i as u8; 700 * i]
}

fn commit(i: usize) -> Txn {
    let txn = Txn::new().put(format!("k/{i}"), value(i)).put("n", (i + 1).to_string());
    if i < 3 { txn } else { txn.delete(format!("k/{}", i - 3)) }
}

#[derive(Debug)]
struct CrashChecker {
    path: PathBuf,
    /// The redb file as of its last flush, which is all that is guaranteed to survive a power failure.
    flushed: Mutex<Vec<u8>>,
    acknowledged: AtomicUsize,
    checked: AtomicUsize,
}

impl CrashChecker {
    /// Recovers copies of the current file. They must contain all acknowledged commits and at most one more.
    fn check(&self) {
        let acknowledged = self.acknowledged.load(Ordering::SeqCst);
        let mut images = vec![fs::read(&self.path).unwrap(), self.flushed.lock().clone()];
        images.dedup();
        for image in images {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("store");
            fs::write(&path, image).unwrap();
            let opened = file::reopen(&path, file::Access::Copy).unwrap();
            let (entries, revision) = apply::list(&opened.database.begin_read().unwrap(), "").unwrap();
            let found: BTreeMap<_, _> = entries.into_iter().map(|entry| (entry.key, entry.value)).collect();
            assert!((acknowledged..=acknowledged + 1).contains(&(revision as usize)), "{revision}, {acknowledged}");
            assert_eq!(found, state(revision as usize));
        }
        self.checked.fetch_add(1, Ordering::SeqCst);
    }
}

#[derive(Debug)]
struct Traced(Preallocated, Arc<CrashChecker>);

impl StorageBackend for Traced {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.read(offset, out)
    }
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.set_len(len)?;
        self.1.check();
        Ok(())
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.write(offset, data)?;
        self.1.check();
        Ok(())
    }
    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.sync_data()?;
        *self.1.flushed.lock() = fs::read(&self.1.path)?;
        self.1.check();
        Ok(())
    }
    fn close(&self) -> Result<(), BackendError> {
        self.0.close()
    }
    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.try_lock_range(start, end)
    }
    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.try_lock_shared_range(start, end)
    }
    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.lock_range(start, end)
    }
    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.lock_shared_range(start, end)
    }
    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.unlock_range(start, end)
    }
    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.query_lock_range(start, end)
    }
}

fn open(path: &Path, checker: &Arc<CrashChecker>) -> Redb {
    let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
    let opened = file::load(path, Traced(Preallocated::new(&file).unwrap(), Arc::clone(checker))).unwrap();
    let reopen_path = path.to_owned();
    Redb::start("traced".into(), opened, Box::new(move |access| file::reopen(&reopen_path, access))).unwrap()
}

fn checker(path: &Path) -> Arc<CrashChecker> {
    drop(Redb::open(path).unwrap());
    let flushed = Mutex::new(fs::read(path).unwrap());
    let acknowledged = AtomicUsize::new(0);
    let checked = AtomicUsize::new(0);
    Arc::new(CrashChecker { path: path.to_owned(), flushed, acknowledged, checked })
}

fn run(checker: &Arc<CrashChecker>, range: std::ops::Range<usize>) -> Redb {
    let store = open(&checker.path, checker);
    for i in range {
        store.commit(commit(i)).unwrap();
        checker.acknowledged.store(i + 1, Ordering::SeqCst);
    }
    store
}

#[test]
fn commits_survive_crash_at_every_io_step() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let checker = checker(&path);
    drop(run(&checker, 0..COMMITS));
    // Save the file of an open store, so that the next run also checks crashes during recovery.
    let store = run(&checker, COMMITS..COMMITS + 2);
    checker.check();
    let crash_image = fs::read(&path).unwrap();
    drop(store);
    fs::write(&path, crash_image).unwrap();
    *checker.flushed.lock() = fs::read(&path).unwrap();
    drop(run(&checker, COMMITS + 2..COMMITS + 4));
    let checked = checker.checked.load(Ordering::SeqCst);
    assert!(checked > 50, "{checked} steps");
}
