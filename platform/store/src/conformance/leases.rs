//! Conformance cases for leases.

use std::time::{Duration, Instant};

use super::{assert_events, deleted, keys, put, up_to, value};
use crate::{Error, EventKind, Store, Txn};

/// A TTL long enough that no lease expires during a test.
const LONG_TTL: Duration = Duration::from_hours(1);

pub(super) fn revoke(store: &dyn Store) {
    let lease = store.grant(LONG_TTL).unwrap();
    let other = store.grant(LONG_TTL).unwrap();
    let mut watch = store.watch("", None).unwrap();
    let txn = Txn::new().put_leased("a", "1", lease).put("b", "2").put_leased("c", "3", lease);
    let first = store.commit(txn).unwrap().revision;
    let second = store.commit(Txn::new().put_leased("d", "4", other)).unwrap().revision;

    store.revoke(lease).unwrap();
    assert_eq!(keys(store, ""), ["b", "d"]);
    let (_, last) = store.list("").unwrap();
    let expected = [
        put("a", "1", first),
        put("b", "2", first),
        put("c", "3", first),
        put("d", "4", second),
        deleted("a", last),
        deleted("c", last),
    ];
    assert_events(store, &up_to(&mut watch, last), &expected);

    store.keep_alive(other).unwrap();
    store.revoke(other).unwrap();
    assert_eq!(keys(store, ""), ["b"]);

    // A lease without keys can also be revoked.
    let empty = store.grant(LONG_TTL).unwrap();
    store.revoke(empty).unwrap();
}

pub(super) fn expire(store: &dyn Store) {
    let ttl = store.capabilities().min_ttl.max(Duration::from_secs(1));
    let mut watch = store.watch("host/", None).unwrap();
    let lease = store.grant(ttl).unwrap();
    let created = store.commit(Txn::new().put_leased("host/1", "", lease).put("host/2", "")).unwrap();
    up_to(&mut watch, created.revision);

    let batch = watch.recv().unwrap();
    assert_eq!(batch.events.len(), 1, "{batch:?}");
    assert_eq!(batch.events[0].key, "host/1");
    assert_eq!(batch.events[0].kind, EventKind::Delete);
    assert_eq!(keys(store, ""), ["host/2"]);
    assert_eq!(store.keep_alive(lease), Err(Error::NoLease { lease }));
    assert_eq!(store.revoke(lease), Err(Error::NoLease { lease }));
}

pub(super) fn keep_alive(store: &dyn Store) {
    // Use a generous TTL so that scheduling delays do not make a renewal late.
    let ttl = store.capabilities().min_ttl.max(Duration::from_secs(3));
    let lease = store.grant(ttl).unwrap();
    let mut watch = store.watch("", None).unwrap();
    let created = store.commit(Txn::new().put_leased("host/1", "", lease)).unwrap();
    up_to(&mut watch, created.revision);

    let start = Instant::now();
    while start.elapsed() < ttl * 3 / 2 {
        std::thread::sleep(ttl / 20);
        store.keep_alive(lease).unwrap();
    }
    assert_eq!(keys(store, ""), ["host/1"]);

    // The lease expires once renewals stop.
    assert_eq!(watch.recv().unwrap().events[0].kind, EventKind::Delete);
}

/// Checks that overwriting a key detaches it from its previous lease.
pub(super) fn overwrite_replaces_lease(store: &dyn Store) {
    let lease = store.grant(LONG_TTL).unwrap();
    let other = store.grant(LONG_TTL).unwrap();
    for key in ["free", "moved", "key-recreated", "kept"] {
        store.commit(Txn::new().put_leased(key, "1", lease)).unwrap();
    }

    store.commit(Txn::new().put("free", "2").delete("key-recreated")).unwrap();
    // Delete first, because one Consul session must release a key before another can lock it.
    store.commit(Txn::new().delete("moved")).unwrap();
    store.commit(Txn::new().put_leased("moved", "2", other).put("key-recreated", "2")).unwrap();
    store.commit(Txn::new().put_leased("kept", "2", lease)).unwrap();

    store.revoke(lease).unwrap();
    assert_eq!(keys(store, ""), ["free", "key-recreated", "moved"]);
    assert_eq!(value(store, "free").as_deref(), Some(&b"2"[..]));
    store.revoke(other).unwrap();
    assert_eq!(keys(store, ""), ["free", "key-recreated"]);
}

pub(super) fn unknown(store: &dyn Store) {
    let lease = store.grant(LONG_TTL).unwrap();
    store.revoke(lease).unwrap();
    assert_eq!(store.revoke(lease), Err(Error::NoLease { lease }));
    assert_eq!(store.keep_alive(lease), Err(Error::NoLease { lease }));

    let txn = Txn::new().put("b", "").put_leased("a", "", lease);
    assert_eq!(store.commit(txn), Err(Error::NoLease { lease }));
    assert_eq!(keys(store, ""), [""; 0], "a failed transaction must not change any key");

    assert!(matches!(store.grant(Duration::ZERO), Err(Error::Invalid { .. })));
}
