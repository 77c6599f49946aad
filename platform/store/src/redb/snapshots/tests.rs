use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::journal::JOURNAL;
use super::{LATEST, PREVIOUS, Selection, Snapshots, damaged_files, directory, open_or_recover};
use crate::{Entry, Error, Redb, Store, Txn};

const SELECTION: Selection =
    Selection { is_included: |key| key != "excluded", can_wait: |key| key == "lease", history };

fn history(entries: &[Entry]) -> BTreeSet<String> {
    entries.iter().map(|entry| entry.key.clone()).filter(|key| key.starts_with("past/")).collect()
}

fn start(path: &Path) -> (Arc<Redb>, Snapshots) {
    let store = Arc::new(open_or_recover(path).unwrap());
    let volatile = path.with_file_name("volatile");
    let snapshots = Snapshots::start(store.clone(), path, volatile, SELECTION).unwrap();
    (store, snapshots)
}

/// Creates a store whose previous snapshot has the key `a`, and whose latest one also has `b`.
fn store_with_snapshots(parent: &Path) -> PathBuf {
    let path = parent.join("store.redb");
    for key in ["a", "b"] {
        let store = Arc::new(Redb::open(&path).unwrap());
        store.commit(Txn::new().put(key, "the value").put("excluded", "")).unwrap();
        drop(Snapshots::start(store, &path, parent.join("volatile"), SELECTION).unwrap());
    }
    path
}

fn keys(store: &Redb) -> Vec<String> {
    store.list("").unwrap().0.into_iter().map(|entry| entry.key).collect()
}

#[test]
fn store_is_recovered_from_each_kind_of_damage() {
    let damages: [fn(&mut Vec<u8>); 4] =
        [|bytes| bytes.truncate(5000), |bytes| bytes[4096..].fill(0x5a), |bytes| bytes[..512].fill(0), Vec::clear];
    let parent = tempfile::tempdir().unwrap();
    let path = store_with_snapshots(parent.path());
    for (number, damage) in damages.into_iter().enumerate() {
        let mut bytes = fs::read(&path).unwrap();
        damage(&mut bytes);
        fs::write(&path, &bytes).unwrap();

        assert_eq!(keys(&open_or_recover(&path).unwrap()), ["a", "b"], "damage {number}");
        assert!(fs::read(&damaged_files(&path)[number]).unwrap() == bytes, "damage {number} was not kept");
    }

    fs::remove_file(&path).unwrap();
    assert_eq!(keys(&open_or_recover(&path).unwrap()), ["a", "b"]);
    assert_eq!(damaged_files(&path).len(), 5);
}

#[test]
fn damaged_snapshots_are_skipped() {
    let parent = tempfile::tempdir().unwrap();
    let path = store_with_snapshots(parent.path());
    for (snapshot, expected) in [(LATEST, &["a"][..]), (PREVIOUS, &[])] {
        fs::write(directory(&path).join(snapshot), "{").unwrap();
        fs::write(&path, "").unwrap();
        assert_eq!(keys(&open_or_recover(&path).unwrap()), expected);
        let kept = directory(&path).join(format!("{snapshot}.damaged-1"));
        assert_eq!(fs::read_to_string(kept).unwrap(), "{");
    }
}

#[test]
fn only_a_damaged_store_is_replaced() {
    let parent = tempfile::tempdir().unwrap();
    let path = store_with_snapshots(parent.path());
    let store = open_or_recover(&path).unwrap();
    assert_eq!(keys(&store), ["a", "b", "excluded"]);
    assert!(matches!(open_or_recover(&path), Err(Error::Locked { .. })));
    assert!(damaged_files(&path).is_empty());

    let other = parent.path().join("notes.txt");
    fs::write(&other, "not a store").unwrap();
    assert!(matches!(open_or_recover(&other), Err(Error::Foreign { .. })));
}

#[test]
fn snapshot_follows_changes_and_is_not_rewritten_without_one() {
    let parent = tempfile::tempdir().unwrap();
    let path = store_with_snapshots(parent.path());
    let latest = directory(&path).join(LATEST);
    let (store, snapshots) = start(&path);
    for key in ["first", "second"] {
        store.commit(Txn::new().put(key, "")).unwrap();
        while !fs::read_to_string(&latest).is_ok_and(|saved| saved.contains(key)) {
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    let inode = fs::metadata(&latest).unwrap().ino();
    store.commit(Txn::new().put("excluded", "changed")).unwrap();
    drop(snapshots);
    assert_eq!(fs::metadata(&latest).unwrap().ino(), inode);
}

#[test]
fn change_that_can_wait_causes_no_snapshot() {
    let parent = tempfile::tempdir().unwrap();
    let store = Redb::open(parent.path().join("store.redb")).unwrap();
    let mut watch = store.watch("", None).unwrap();
    store.commit(Txn::new().put("lease", "renewed")).unwrap();

    // The wait ends with an error only if it is still waiting for a change when the store closes.
    drop(store);
    assert!(super::await_first_change(&mut watch, SELECTION).is_err());
}

/// Commits `txn` and takes a snapshot.
fn save(path: &Path, txn: Txn) {
    let store = Arc::new(Redb::open(path).unwrap());
    store.commit(txn).unwrap();
    drop(Snapshots::start(store, path, path.with_file_name("volatile"), SELECTION).unwrap());
}

/// Creates a store whose snapshot has the keys `a`, `b` and `c`, but whose file lacks `c`.
fn store_that_went_back(parent: &Path) -> PathBuf {
    let path = store_with_snapshots(parent);
    // Opening the store deletes this key, which must not make up for the lost revision.
    let store = Redb::open(&path).unwrap();
    let lease = store.grant(Duration::from_hours(1)).unwrap();
    store.commit(Txn::new().put_leased("excluded", "", lease)).unwrap();
    let older = fs::read(&path).unwrap();

    store.commit(Txn::new().put("c", "")).unwrap();
    drop(Snapshots::start(Arc::new(store), &path, parent.join("volatile"), SELECTION).unwrap());
    fs::write(&path, older).unwrap();
    path
}

#[test]
fn store_that_is_older_than_its_snapshot_is_recovered_once() {
    let parent = tempfile::tempdir().unwrap();
    let path = store_that_went_back(parent.path());
    assert!(matches!(Redb::open(&path), Err(Error::Corrupt { .. })));

    for _ in 0..2 {
        assert_eq!(keys(&open_or_recover(&path).unwrap()), ["a", "b", "c"]);
        assert_eq!(damaged_files(&path).len(), 1);
    }
}

#[test]
fn backup_without_a_journal_is_not_damaged_by_the_journal_that_it_finds() {
    let [parent, backup] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let path = store_with_snapshots(parent.path());
    let saved = backup.path().join("store.redb");
    save(&saved, Txn::new().put("restored", ""));

    fs::copy(&saved, &path).unwrap();
    fs::copy(directory(&saved).join(LATEST), directory(&path).join(LATEST)).unwrap();
    assert_eq!(keys(&open_or_recover(&path).unwrap()), ["restored"]);
    assert_eq!(damaged_files(&path).len(), 0);
}

#[test]
fn store_that_went_back_is_reported_but_not_replaced_by_something_older() {
    let parent = tempfile::tempdir().unwrap();
    let path = store_that_went_back(parent.path());
    fs::write(directory(&path).join(LATEST), "{").unwrap();

    assert_eq!(keys(&open_or_recover(&path).unwrap()), ["a", "b", "excluded"]);
    assert_eq!(damaged_files(&path).len(), 1);
}

#[test]
fn history_is_recovered_as_of_the_snapshot_but_is_not_written_again() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("store.redb");
    let size = |name: &str| fs::metadata(directory(&path).join(name)).unwrap().len();
    save(&path, Txn::new().put("a", "").put("past/large", vec![b'x'; 10_000]).put("past/1", ""));
    let before = size(JOURNAL);
    save(&path, Txn::new().put("b", "").delete("past/1").put("past/2", ""));
    assert!(size(LATEST) + size(JOURNAL) - before < 1000);

    fs::write(&path, "").unwrap();
    assert_eq!(keys(&open_or_recover(&path).unwrap()), ["a", "b", "past/2", "past/large"]);

    fs::write(&path, "").unwrap();
    fs::write(directory(&path).join(LATEST), "{").unwrap();
    assert_eq!(keys(&open_or_recover(&path).unwrap()), ["a", "past/1", "past/large"]);
}

#[test]
fn journal_stays_bounded_and_survives_a_torn_line() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("store.redb");
    let journal = directory(&path).join(JOURNAL);
    for round in 0..20 {
        save(&path, Txn::new().put("past/1", vec![round; 100_000]));
    }
    let contents = fs::read(&journal).unwrap();
    assert!(contents.len() < 1_500_000);

    fs::write(&journal, &contents[..contents.len() - 10]).unwrap();
    save(&path, Txn::new().put("past/2", ""));
    fs::write(&path, "").unwrap();
    let store = open_or_recover(&path).unwrap();
    assert_eq!(keys(&store), ["past/1", "past/2"]);
    assert_eq!(store.get("past/1").unwrap().unwrap().value[0], 19);
}

#[test]
fn snapshot_of_a_version_without_the_journal_is_recovered_as_it_is() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("store.redb");
    save(&path, Txn::new().put("past/1", ""));
    fs::write(directory(&path).join(LATEST), "{\"trunkline_store\":3}\n{\"key\":\"past/2\",\"value\":1}\n").unwrap();

    fs::write(&path, "").unwrap();
    assert_eq!(keys(&open_or_recover(&path).unwrap()), ["past/2"]);
}
