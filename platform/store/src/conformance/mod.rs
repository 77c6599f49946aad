//! The test suite that every [`Store`] implementation must pass.
//!
//! Call [`run`] with a function that creates an empty store. A test panics if the store violates the trait's contract.
//! Tests have no timeouts, so a missing event makes them hang.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a suite of tests")]

mod leases;
mod load;
mod txns;
mod watches;

use std::sync::Arc;
use std::time::Duration;

use crate::{Batch, Entry, Event, EventKind, Store, Watch};

/// The timeout for a remote store under test. With the default one, the load tests would measure the machine's speed.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// The name and function of a test.
type NamedTest = (&'static str, fn(&dyn Store));

/// Runs every test, each against a new empty store from `new_store`.
pub fn run(new_store: impl Fn() -> Arc<dyn Store>) {
    let tests: &[NamedTest] = &[
        ("get and put", txns::get_and_put),
        ("conditions", txns::conditions),
        ("the first failed condition is named", txns::first_failure),
        ("a conflict changes nothing", txns::conflict_changes_nothing),
        ("one revision for a transaction", txns::one_revision),
        ("a deletion has its own revision", txns::deletion_revision),
        ("no-op transactions", txns::no_change),
        ("list", txns::list),
        ("a list has the store's revision", txns::list_revision),
        ("invalid transactions", txns::invalid),
        ("pending transactions", txns::pending),
        ("watch", watches::order),
        ("watch a prefix", watches::prefix),
        ("watch several prefixes", watches::several_prefixes),
        ("watch from a revision", watches::resume),
        ("watch from a future revision", watches::bounds),
        ("watch timeouts", watches::timeouts),
        ("a long history", watches::long_history),
        ("lease revoked", leases::revoke),
        ("lease expired", leases::expire),
        ("lease kept alive", leases::keep_alive),
        ("overwrite replaces the lease", leases::overwrite_replaces_lease),
        ("no such lease", leases::unknown),
        ("32 threads", load::unique_revisions),
        ("counters", load::counters),
        ("one claim wins", load::one_wins),
        ("a watch under load", load::watch_under_load),
    ];

    for (name, test) in tests {
        // Captured by the test harness; the last one printed is the one that failed.
        println!("conformance: {name}");
        test(&*new_store());
    }
}

fn value(store: &dyn Store, key: &str) -> Option<Vec<u8>> {
    store.get(key).unwrap().map(|entry| entry.value)
}

fn keys(store: &dyn Store, prefix: &str) -> Vec<String> {
    let (entries, _) = store.list(prefix).unwrap();
    entries.into_iter().map(|Entry { key, .. }| key).collect()
}

fn put(key: &str, value: &str, revision: u64) -> Event {
    Event { key: key.to_owned(), kind: EventKind::Put(value.as_bytes().to_vec()), revision }
}

fn deleted(key: &str, revision: u64) -> Event {
    Event { key: key.to_owned(), kind: EventKind::Delete, revision }
}

/// Receives batches until one reaches `revision`, and returns all of their events.
fn up_to(watch: &mut Watch, revision: u64) -> Vec<Event> {
    let mut all = Vec::new();
    loop {
        let Batch { revision: at, events } = watch.recv().unwrap();
        all.extend(events);
        if at >= revision {
            return all;
        }
    }
}

/// Asserts that a watch delivered the expected events. For backends that coalesce changes, checks only the revision
/// order and the last event of each key.
fn assert_events(store: &dyn Store, received: &[Event], expected: &[Event]) {
    if store.capabilities().every_change {
        assert_eq!(received, expected);
        return;
    }

    assert!(received.is_sorted_by_key(|event| event.revision), "{received:?}");
    for (i, last) in expected.iter().enumerate() {
        if expected[i + 1..].iter().any(|later| later.key == last.key) {
            continue;
        }

        let actual = received.iter().rev().find(|event| event.key == last.key);
        // A key that is created and deleted between two polls is never seen.
        let is_written = expected.iter().any(|event| event.key == last.key && event.kind != EventKind::Delete);
        if actual.is_none() && last.kind == EventKind::Delete && is_written {
            continue;
        }
        assert_eq!(actual.map(|event| &event.kind), Some(&last.kind), "{}", last.key);
    }
}
