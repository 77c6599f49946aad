//! Tests of `Redb::open` with missing, locked, foreign and corrupt files.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use ::redb::{Database, TableDefinition};

use crate::redb::apply;
use crate::redb::backend::RESERVED_BYTES;
use crate::redb::file::VERSION;
use crate::{Error, Redb, Store, Txn};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn reopen_keeps_data_restores_mode_and_removes_temp_files() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store.redb");
    let store = Redb::open(&path).unwrap();
    assert_eq!(mode(&path), 0o600);
    let commit = store.commit(Txn::new().put("a", "1")).unwrap();
    drop(store);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    // Simulate a temporary file left by a crash during store creation.
    fs::write(directory.path().join("store.redb.new-1"), "").unwrap();
    let store = Redb::open(&path).unwrap();
    assert_eq!(mode(&path), 0o600);
    assert_eq!(store.get("a").unwrap().map(|entry| entry.revision), Some(commit.revision));
    assert_eq!(names(directory.path()), ["store.redb"]);
}

#[test]
fn file_keeps_its_disk_space_while_in_use_and_after_closing() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let allocated = || fs::metadata(&path).unwrap().blocks() * 512;
    for _ in 0..2 {
        let store = Redb::open(&path).unwrap();
        for i in 0..20 {
            store.commit(Txn::new().put("k", vec![i; 5000])).unwrap();
        }
        assert!(allocated() >= RESERVED_BYTES);
        drop(store);
        assert!(allocated() >= RESERVED_BYTES);
        assert_eq!(fs::metadata(&path).unwrap().len(), RESERVED_BYTES);
    }
}

#[test]
fn open_initializes_empty_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let store = Redb::open(file.path()).unwrap();
    store.commit(Txn::new().put("a", "1")).unwrap();
}

#[test]
fn open_fails_when_store_is_locked() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store.redb");
    let store = Redb::open(&path).unwrap();
    let error = Redb::open(&path).unwrap_err();
    assert_eq!(error, Error::Locked { path: path.clone() });
    assert!(error.to_string().contains(&format!("{}: locked by another daemon", path.display())));
    store.commit(Txn::new().put("a", "")).unwrap();
    drop(store);
    Redb::open(&path).unwrap();
}

#[test]
fn open_fails_for_unusable_paths() {
    let directory = tempfile::tempdir().unwrap();
    let open = |path: &Path| Redb::open(path).unwrap_err().to_string();
    let missing = directory.path().join("no/where/store");
    let parent = directory.path().join("no/where");
    assert_eq!(
        open(&missing),
        format!("failed to open store {}: directory {} does not exist", missing.display(), parent.display())
    );
    assert!(open(directory.path()).starts_with(&format!("failed to open store {}: ", directory.path().display())));
    // Not even root can create a file in /sys.
    let rejected = Redb::open("/sys/store.redb").unwrap_err();
    assert!(matches!(&rejected, Error::Open { .. }), "{rejected}");
    assert!(rejected.to_string().starts_with("failed to open store /sys/store.redb: "), "{rejected}");
    // Try a path whose parent is a regular file, then a device node.
    let file = directory.path().join("file");
    fs::write(&file, "").unwrap();
    assert!(matches!(Redb::open(file.join("store")), Err(Error::Open { .. })));
    assert!(open(Path::new("/dev/null")).ends_with("not a regular file"));
}

#[test]
fn open_rejects_foreign_files_without_modifying_them() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("text");
    for text in ["x", "a text\n", &"long ".repeat(10_000), &"\0".repeat(5000)] {
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let error = Redb::open(&path).unwrap_err();
        assert!(matches!(error, Error::Foreign { .. }), "{error}");
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        assert_eq!(mode(&path), 0o644);
    }
    for (name, definition) in [("other", "theirs"), ("alike", "meta")] {
        let path = directory.path().join(name);
        let table: TableDefinition<'_, &str, &str> = TableDefinition::new(definition);
        let database = Database::create(&path).unwrap();
        let txn = database.begin_write().unwrap();
        txn.open_table(table).unwrap().insert("k", "v").unwrap();
        txn.commit().unwrap();
        drop(database);
        let error = Redb::open(&path).unwrap_err();
        assert!(matches!(error, Error::Foreign { .. }), "{error}");
        assert!(error.to_string().contains(&format!("(found table {definition})")), "{error}");
    }
}

#[test]
fn open_rejects_other_formats() {
    for (version, expected) in [(1, "an older format"), (2, "an older format"), (VERSION + 2, "a newer format")] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("store");
        drop(Redb::open(&path).unwrap());
        let database = Database::create(&path).unwrap();
        let txn = database.begin_write().unwrap();
        txn.open_table(apply::META).unwrap().insert(apply::SCHEMA, version).unwrap();
        txn.commit().unwrap();
        drop(database);
        let before = std::fs::read(&path).unwrap();
        let error = Redb::open(&path).unwrap_err();
        assert!(matches!(&error, Error::Format(message) if message.contains(expected)), "{error}");
        assert!(std::fs::read(&path).unwrap() == before, "the file was modified");
    }
}

/// For any corruption, `open` must either return all entries or fail with an error that includes the path.
#[test]
fn open_never_returns_partial_data_from_corrupt_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let store = Redb::open(&path).unwrap();
    for i in 0..40 {
        let txn = (0..30).fold(Txn::new(), |txn, k| txn.put(format!("n/{i}/{k}"), format!("{i}")));
        store.commit(txn).unwrap();
    }
    let (entries, _) = store.list("").unwrap();
    drop(store);
    let intact = fs::read(&path).unwrap();
    let truncated = [1, 100, 400, 4096, intact.len() / 2, intact.len() - 1].map(|length| intact[..length].to_vec());
    let page = |at: usize, fill: u8| {
        let mut damaged = intact.clone();
        damaged[at..at + 512].fill(fill);
        damaged
    };
    // Corrupt the header after the magic number, then a sample of the pages that were ever written.
    let is_written = |at: &usize| intact[*at..*at + 64] != [0; 64];
    let pages = (0..intact.len()).step_by(4096).filter(is_written).step_by(2).map(|at| at + 64);
    let corruptions = truncated.into_iter().chain([page(9, 0xff)]).chain(pages.map(|at| page(at, 0x5a)));
    let mut rejected = 0;
    for damaged in corruptions {
        fs::write(&path, damaged).unwrap();
        match Redb::open(&path) {
            // The corrupted page was unused.
            Ok(store) => assert_eq!(store.list("").unwrap().0, entries),
            Err(error) => {
                rejected += 1;
                assert!(matches!(error, Error::Corrupt { .. } | Error::Foreign { .. }), "{error}");
                assert!(
                    error.to_string().starts_with(&format!("failed to open store {}: ", path.display())),
                    "{error}"
                );
            }
        }
    }
    assert!(rejected > 10, "{rejected}");
}

#[test]
fn store_grows_into_its_reserved_space_and_beyond() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store.redb");
    let key = |number: usize| format!("key/{:04}", number * 7919 % 2000);

    // The second round grows again, after the deletions have shrunk the database inside its file.
    let store = Redb::open(&path).unwrap();
    for _ in 0..2 {
        for batch in 0..100 {
            let keys = (batch * 20..batch * 20 + 20).map(key);
            store.commit(keys.fold(Txn::new(), |txn, key| txn.put(key, vec![b'x'; 1500]))).unwrap();
        }
        assert_eq!(store.list("key/").unwrap().0.len(), 2000);
        for batch in 0..100 {
            store.commit((batch * 20..batch * 20 + 20).map(key).fold(Txn::new(), Txn::delete)).unwrap();
        }
    }

    store.commit(Txn::new().put("last", "1")).unwrap();
    drop(store);
    assert!(Redb::open(&path).unwrap().get("last").unwrap().is_some());
}
