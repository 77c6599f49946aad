//! Conformance cases for watches.

use std::time::Duration;

use super::{assert_events, deleted, put, up_to};
use crate::{Error, Event, EventKind, MAX_OPERATIONS, Store, Txn};

pub(super) fn order(store: &dyn Store) {
    store.commit(Txn::new().put("before", "")).unwrap();
    let mut watch = store.watch("", None).unwrap();
    let first = store.commit(Txn::new().put("b", "1").put("a", "1")).unwrap().revision;
    let second = store.commit(Txn::new().put("a", "2").delete("b").delete("never")).unwrap().revision;
    assert!(store.commit(Txn::new().exists("b").put("a", "lost")).unwrap_err().is_conflict());
    let third = store.commit(Txn::new().delete("a")).unwrap().revision;

    let received = up_to(&mut watch, third);
    let expected =
        [put("b", "1", first), put("a", "1", first), put("a", "2", second), deleted("b", second), deleted("a", third)];
    assert_events(store, &received, &expected);
    assert_eq!(watch.try_recv().unwrap(), None, "unexpected extra batch");

    if store.capabilities().every_change {
        let mut watch = store.watch("", Some(first - 1)).unwrap();
        let batch = watch.recv().unwrap();
        assert_eq!((batch.revision, batch.events.len()), (first, 2), "each batch must hold one transaction");
    }
}

pub(super) fn prefix(store: &dyn Store) {
    let mut watch = store.watch("n/1/", None).unwrap();
    let mut other = store.watch("n/2", None).unwrap();
    let first = store.commit(Txn::new().put("n/1/a", "1").put("n/10", "").put("n/2", "2")).unwrap().revision;
    store.commit(Txn::new().put("n/1", "").put("m", "")).unwrap();
    let last = store.commit(Txn::new().put("n/2/b", "3").delete("n/1/a").put("x", "")).unwrap().revision;

    assert_events(store, &up_to(&mut watch, last), &[put("n/1/a", "1", first), deleted("n/1/a", last)]);
    assert_events(store, &up_to(&mut other, last), &[put("n/2", "2", first), put("n/2/b", "3", last)]);
}

/// Checks that an added prefix is watched from its own start revision and that existing prefixes keep working.
pub(super) fn several_prefixes(store: &dyn Store) {
    let start = store.commit(Txn::new().put("a/0", "")).unwrap().revision;
    let mut watch = store.watch("a/", None).unwrap();
    let Some(scope) = watch.scope() else {
        assert!(!store.capabilities().several_prefixes);
        return;
    };
    assert!(store.capabilities().several_prefixes);

    let first = store.commit(Txn::new().put("a/1", "1").put("b/1", "1").put("c/1", "1")).unwrap().revision;
    assert_eq!(up_to(&mut watch, first), [put("a/1", "1", first)]);

    // Add a prefix while another thread is blocked in `recv`.
    std::thread::scope(|threads| {
        let waiting = threads.spawn(|| watch.recv().unwrap());
        scope.add("b/", start);
        assert_eq!(waiting.join().unwrap().events, [put("b/1", "1", first)]);
    });

    scope.add("c/", first);
    let last = store.commit(Txn::new().delete("c/1").put("d/1", "")).unwrap().revision;
    assert_eq!(up_to(&mut watch, last), [deleted("c/1", last)]);

    for key in ["b/2", "a/2"] {
        let revision = store.commit(Txn::new().put(key, "2")).unwrap().revision;
        assert_eq!(up_to(&mut watch, revision), [put(key, "2", revision)]);
    }
}

pub(super) fn resume(store: &dyn Store) {
    store.commit(Txn::new().put("a", "0")).unwrap();
    let (entries, listed) = store.list("").unwrap();
    assert_eq!(entries.len(), 1);

    let first = store.commit(Txn::new().put("a", "1")).unwrap().revision;
    let second = store.commit(Txn::new().put("b", "2")).unwrap().revision;
    let third = store.commit(Txn::new().delete("a")).unwrap().revision;
    let all = [put("a", "1", first), put("b", "2", second), deleted("a", third)];

    for (after, expected) in [(listed, &all[..]), (first, &all[1..]), (second, &all[2..])] {
        let mut watch = match store.watch("", Some(after)) {
            // Only a backend without history may require the caller to list again here.
            Err(error) if error.needs_list() && !store.capabilities().every_change => continue,
            other => other.unwrap(),
        };
        let received = up_to(&mut watch, third);
        assert_events(store, &received, expected);
        // The key existed before the watch, so its deletion cannot be coalesced away.
        assert!(received.iter().any(|event| event.key == "a" && event.kind == EventKind::Delete), "{received:?}");
    }

    // A new watch can resume from the last batch of a previous one.
    let mut watch = store.watch("", Some(third)).unwrap();
    let fourth = store.commit(Txn::new().put("c", "3")).unwrap().revision;
    let batch = watch.recv().unwrap();
    assert_eq!(batch.revision, fourth);
    drop(watch);

    let fifth = store.commit(Txn::new().put("c", "4")).unwrap().revision;
    if store.capabilities().every_change {
        let mut watch = store.watch("", Some(batch.revision)).unwrap();
        assert_eq!(up_to(&mut watch, fifth), [put("c", "4", fifth)]);
    }
}

pub(super) fn bounds(store: &dyn Store) {
    let revision = store.commit(Txn::new().put("a", "")).unwrap().revision;
    let observed = revision + 1_000_000;
    let error = store.watch("", Some(observed)).unwrap_err();
    assert!(matches!(error, Error::RevisionRolledBack { observed: named, .. } if named == observed), "{error}");
    assert!(error.needs_list());
}

pub(super) fn timeouts(store: &dyn Store) {
    let mut watch = store.watch("a/", None).unwrap();
    assert_eq!(watch.try_recv().unwrap(), None);
    store.commit(Txn::new().put("b", "")).unwrap();
    assert_eq!(watch.recv_timeout(Duration::from_millis(20)).unwrap(), None);

    let revision = store.commit(Txn::new().put("a/b", "1")).unwrap().revision;
    let batch = watch.recv_timeout(Duration::from_hours(1)).unwrap().unwrap();
    assert_eq!(batch.events.iter().map(|event| event.revision).collect::<Vec<_>>(), [revision]);

    // A timeout that overflows `Instant` must not panic.
    let revision = store.commit(Txn::new().put("a/b", "2")).unwrap().revision;
    assert_eq!(watch.recv_timeout(Duration::MAX).unwrap().unwrap().revision, revision);

    // A blocked receiver wakes up.
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| watch.recv().unwrap());
        let revision = store.commit(Txn::new().put("a/c", "3")).unwrap().revision;
        assert_eq!(waiting.join().unwrap().revision, revision);
    });
}

/// Checks that a watch that lags far behind either receives every change or fails with `Compacted`.
pub(super) fn long_history(store: &dyn Store) {
    let start = store.commit(Txn::new().put("a", "")).unwrap().revision;
    let mut idle = store.watch("", Some(start)).unwrap();

    let mut last = start;
    let mut expected = Vec::new();
    for round in 0..100 {
        let value = round.to_string();
        let mut txn = Txn::new();
        for i in 0..MAX_OPERATIONS {
            txn = txn.put(format!("k/{i}"), value.as_str());
        }
        last = store.commit(txn).unwrap().revision;
        expected.extend((0..MAX_OPERATIONS).map(|i| put(&format!("k/{i}"), &value, last)));
    }

    let mut received = Vec::new();
    let error = loop {
        match idle.recv() {
            Ok(batch) => received.extend(batch.events),
            Err(error) => break Some(error),
        }
        if received.last().is_some_and(|event| event.revision >= last) {
            break None;
        }
    };

    match error {
        None => assert_events(store, &received, &expected),
        Some(error) => {
            assert!(error.needs_list(), "{error}");
            assert_eq!(idle.recv().unwrap_err(), error, "a watch error must be permanent");
            let Error::Compacted { oldest } = error else { panic!("{error}") };
            assert!(oldest > start);
            assert!(oldest <= last);

            let mut watch = store.watch("", Some(oldest)).unwrap();
            let rest: Vec<Event> = expected.into_iter().filter(|event| event.revision > oldest).collect();
            assert_events(store, &up_to(&mut watch, last), &rest);
        }
    }
}
