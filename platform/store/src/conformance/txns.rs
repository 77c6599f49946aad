//! Conformance cases for transactions and reads.

use super::{deleted, keys, up_to, value};
use crate::{Condition, Entry, Error, MAX_BYTES, MAX_KEY, MAX_OPERATIONS, Store, Txn};

/// Builds a transaction that writes `count` keys under `prefix`.
fn put_many(prefix: &str, count: usize) -> Txn {
    let mut txn = Txn::new();
    for i in 0..count {
        txn = txn.put(format!("{prefix}{i}"), "");
    }
    txn
}

pub(super) fn get_and_put(store: &dyn Store) {
    assert_eq!(store.get("a").unwrap(), None);
    let first = store.commit(Txn::new().put("a", "1")).unwrap().revision;
    let entry = |value: &[u8], revision| Some(Entry { key: "a".into(), value: value.into(), revision });
    assert_eq!(store.get("a").unwrap(), entry(b"1", first));

    // Values can be arbitrary bytes or empty. Rewriting the same value creates a new revision.
    let bytes: Vec<u8> = (0..=255).collect();
    let second = store.commit(Txn::new().put("a", bytes.clone())).unwrap().revision;
    assert_eq!(store.get("a").unwrap(), entry(&bytes, second));
    let third = store.commit(Txn::new().put("a", bytes.clone())).unwrap().revision;
    let fourth = store.commit(Txn::new().put("a", "")).unwrap().revision;
    assert_eq!(store.get("a").unwrap(), entry(b"", fourth));
    assert!(first < second);
    assert!(second < third);
    assert!(third < fourth);

    store.commit(Txn::new().delete("a")).unwrap();
    assert_eq!(store.get("a").unwrap(), None);

    store.commit(Txn::new().put("ü/€ %2F?#&=+", "x")).unwrap();
    assert_eq!(value(store, "ü/€ %2F?#&=+").as_deref(), Some(&b"x"[..]));
}

pub(super) fn conditions(store: &dyn Store) {
    let conflict = |txn: Txn, condition: Condition, found: Option<u64>| {
        let expected = Error::Conflict { condition, found };
        assert_eq!(store.commit(txn.put("k", "lost")), Err(expected));
    };
    let key = || "k".to_owned();

    conflict(Txn::new().exists("k"), Condition::Exists(key()), None);
    conflict(Txn::new().not_older("k", 1), Condition::NotOlder(key(), 1), None);
    conflict(Txn::new().unchanged("k", 1), Condition::Revision(key(), 1), None);

    let created = store.commit(Txn::new().absent("k").put("k", "1")).unwrap().revision;
    conflict(Txn::new().absent("k"), Condition::Absent(key()), Some(created));
    conflict(Txn::new().unchanged("k", created + 1), Condition::Revision(key(), created + 1), Some(created));

    let set = store.commit(Txn::new().exists("k").unchanged("k", created).put("k", "2")).unwrap().revision;
    conflict(Txn::new().unchanged("k", created), Condition::Revision(key(), created), Some(set));
    conflict(Txn::new().not_older("k", set + 1), Condition::NotOlder(key(), set + 1), Some(set));

    // The first condition holds, so the second one is reported.
    for revision in [created, set] {
        conflict(Txn::new().not_older("k", revision).absent("k"), Condition::Absent(key()), Some(set));
    }
    assert_eq!(value(store, "k").as_deref(), Some(&b"2"[..]));

    // A condition can test a key that the transaction does not modify.
    store.commit(Txn::new().unchanged("k", set).put("other", "")).unwrap();
    assert_eq!(store.get("k").unwrap().map(|entry| entry.revision), Some(set));

    // A deleted and recreated key does not match its old revision.
    store.commit(Txn::new().unchanged("k", set).delete("k")).unwrap();
    let again = store.commit(Txn::new().absent("k").put("k", "2")).unwrap().revision;
    conflict(Txn::new().unchanged("k", set), Condition::Revision(key(), set), Some(again));

    // A transaction can consist of conditions only.
    store.commit(Txn::new().unchanged("k", again)).unwrap();
    assert!(store.commit(Txn::new().absent("k")).unwrap_err().is_conflict());
}

pub(super) fn first_failure(store: &dyn Store) {
    let revision = store.commit(Txn::new().put("a", "").put("b", "")).unwrap().revision;
    let txn = Txn::new().exists("a").absent("x").absent("b").exists("y").absent("a").put("z", "");
    let error = store.commit(txn).unwrap_err();
    assert_eq!(error, Error::Conflict { condition: Condition::Absent("b".into()), found: Some(revision) });
}

pub(super) fn conflict_changes_nothing(store: &dyn Store) {
    store.commit(Txn::new().put("a", "1").put("b", "1")).unwrap();
    let before = store.list("").unwrap();
    let txn = Txn::new().exists("a").absent("b").put("a", "2").put("c", "2").delete("b");
    assert!(store.commit(txn).unwrap_err().is_conflict());
    assert_eq!(store.list("").unwrap().0, before.0);
}

pub(super) fn one_revision(store: &dyn Store) {
    store.commit(Txn::new().put("gone", "")).unwrap();
    let txn = Txn::new().put("a", "").put("b/c", "").delete("gone").put("d", "");
    let revision = store.commit(txn).unwrap().revision;
    let (entries, at) = store.list("").unwrap();
    assert_eq!(entries.len(), 3);
    assert!(entries.iter().all(|entry| entry.revision == revision), "{entries:?}");
    assert!(at >= revision);

    // A transaction of the maximum size also gets a single revision.
    let revision = store.commit(put_many("many/", MAX_OPERATIONS)).unwrap().revision;
    let (entries, _) = store.list("many/").unwrap();
    assert_eq!(entries.len(), MAX_OPERATIONS);
    assert!(entries.iter().all(|entry| entry.revision == revision));
}

pub(super) fn deletion_revision(store: &dyn Store) {
    let mut last = store.commit(put_many("k/", MAX_OPERATIONS)).unwrap().revision;
    let everything = (0..MAX_OPERATIONS).fold(Txn::new(), |txn, i| txn.delete(format!("k/{i}")));

    for txn in [Txn::new().delete("k/0"), Txn::new().delete("k/1"), Txn::new().exists("k/3").delete("k/2"), everything]
    {
        let revision = store.commit(txn).unwrap().revision;
        assert!(revision > last, "{revision} after {last}");
        assert_eq!(store.list("k/").unwrap().1, revision);
        last = revision;
    }
}

pub(super) fn no_change(store: &dyn Store) {
    store.commit(Txn::new()).unwrap();
    let revision = store.commit(Txn::new().put("a", "")).unwrap().revision;
    for txn in [Txn::new().delete("never"), Txn::new(), Txn::new().exists("a")] {
        assert!(store.commit(txn).unwrap().revision >= revision);
    }
    assert_eq!(store.get("a").unwrap().map(|entry| entry.revision), Some(revision));
    assert_eq!(keys(store, ""), ["a"]);
}

pub(super) fn list(store: &dyn Store) {
    let (entries, empty_revision) = store.list("").unwrap();
    assert!(entries.is_empty());

    // Keys sort bytewise: '-' < '/' < '0' < 'a' < 'ä'.
    let sorted = ["n-1", "n/", "n/10", "n/2", "n/2/", "n/2/a", "n/ä", "n0", "z"];
    for key in sorted.iter().rev() {
        store.commit(Txn::new().put(*key, *key)).unwrap();
    }

    assert_eq!(keys(store, ""), sorted);
    assert_eq!(keys(store, "n/"), sorted[1..7]);
    assert_eq!(keys(store, "n/2"), ["n/2", "n/2/", "n/2/a"]);
    assert_eq!(keys(store, "n/2/"), ["n/2/", "n/2/a"]);
    assert_eq!(keys(store, "y"), [""; 0]);

    let (entries, revision) = store.list("n").unwrap();
    assert!(entries.iter().all(|entry| entry.value == entry.key.as_bytes() && entry.revision <= revision));
    assert!(revision > empty_revision);
}

/// Checks that a list's revision does not depend on when its own keys last changed, and that a watch can start there.
pub(super) fn list_revision(store: &dyn Store) {
    store.commit(Txn::new().put("quiet/a", "").put("emptied/a", "")).unwrap();
    store.commit(Txn::new().delete("emptied/a")).unwrap();
    let latest = store.commit(Txn::new().put("busy/a", "")).unwrap().revision;
    for prefix in ["", "busy/", "emptied/", "quiet/", "unused/"] {
        assert_eq!(store.list(prefix).unwrap().1, latest, "{prefix}");
    }

    let mut watch = store.watch("quiet/", Some(latest)).unwrap();
    let revision = store.commit(Txn::new().delete("quiet/a")).unwrap().revision;
    assert_eq!(up_to(&mut watch, revision), [deleted("quiet/a", revision)]);
}

pub(super) fn invalid(store: &dyn Store) {
    let long = "x".repeat(MAX_KEY + 1);
    let rejected = [
        Txn::new().put("", ""),
        Txn::new().put("/a", ""),
        Txn::new().absent("a//b"),
        Txn::new().put(long, ""),
        Txn::new().put("a", "").delete("a"),
        Txn::new().put("a", vec![0; MAX_BYTES]),
        put_many("k", MAX_OPERATIONS + 1),
    ];
    for txn in rejected {
        let error = store.commit(txn).unwrap_err();
        assert!(matches!(error, Error::Invalid { .. }), "{error}");
    }
    assert_eq!(keys(store, ""), [""; 0]);

    // A key and value exactly at the size limits are accepted.
    let key = "x".repeat(MAX_KEY);
    let value = vec![7; MAX_BYTES - MAX_KEY];
    store.commit(Txn::new().put(key.as_str(), value.clone())).unwrap();
    assert_eq!(store.get(&key).unwrap().map(|entry| entry.value), Some(value));
}

pub(super) fn pending(store: &dyn Store) {
    // Transactions are applied in submission order, regardless of the order of the `wait` calls.
    let first = store.submit(Txn::new().absent("a").put("a", "1"));
    let second = store.submit(Txn::new().exists("a").put("b", "2"));
    let third = store.submit(Txn::new().absent("a").put("c", "3"));
    let fourth = store.submit(Txn::new().delete("a").absent("c"));

    assert!(third.wait().unwrap_err().is_conflict());
    let fourth = fourth.wait().unwrap();
    let first = first.wait().unwrap();
    let second = second.wait().unwrap();
    assert!(first.revision < second.revision);
    assert!(second.revision < fourth.revision);
    assert_eq!(keys(store, ""), ["b"]);

    // Dropping the handle does not cancel the transaction.
    drop(store.submit(Txn::new().put("dropped", "")));
    store.commit(Txn::new().exists("dropped")).unwrap();
}
