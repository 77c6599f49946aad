use super::*;
use crate::cluster::epoch::epoch_keys::{Epoch, KnownEpoch, Progress};

/// A store with this host's connection to it. The tests play the watch.
struct Fixture {
    other_host: Arc<dyn Store>,
    this_host: Arc<dyn Store>,
    records: Arc<NewerRecords>,
    epoch: Arc<EpochState>,
}

impl Fixture {
    fn new() -> Self {
        let other_host: Arc<dyn Store> = Arc::new(store::Redb::in_memory().unwrap());
        let records = Arc::default();
        let epoch = Arc::default();
        let this_host = wrap(Arc::clone(&other_host), &records, &epoch);
        let fixture = Self { other_host, this_host, records, epoch };
        fixture.list("a/");
        fixture.list("b/");
        fixture
    }

    fn list(&self, prefix: &str) -> Vec<Entry> {
        self.records.list(&*self.this_host, prefix).unwrap().0
    }

    fn deliver(&self, event: &Event) -> Vec<Event> {
        let mut events = vec![event.clone()];
        self.records.correct_events(&mut events);
        events
    }
}

fn write(store: &Arc<dyn Store>, key: &str, value: Option<&str>) -> Event {
    let (txn, kind) = match value {
        Some(value) => (Txn::new().put(key, value), EventKind::Put(value.into())),
        None => (Txn::new().delete(key), EventKind::Delete),
    };
    Event { key: key.into(), kind, revision: store.commit(txn.put("unwatched/", "")).unwrap().revision }
}

#[test]
fn late_event_yields_to_a_write_until_the_watch_has_passed_it() {
    for (old, new) in [(Some("old"), Some("new")), (Some("old"), None), (None, Some("new")), (None, None)] {
        let fixture = Fixture::new();
        let late = write(&fixture.other_host, "a/1", old);
        let own = write(&fixture.this_host, "a/1", new);
        let next = write(&fixture.other_host, "a/1", Some("next"));

        // Progress in another prefix says nothing about this one.
        fixture.deliver(&write(&fixture.other_host, "b/1", Some("")));
        assert_eq!(fixture.deliver(&late), [own]);
        assert_eq!(fixture.deliver(&next), [next]);
        assert!(fixture.records.0.lock().values().all(|prefix| prefix.newer.is_empty()));
    }
}

#[test]
fn late_event_yields_to_a_read() {
    let fixture = Fixture::new();
    let late = write(&fixture.other_host, "a/1", Some("old"));
    let read = write(&fixture.other_host, "a/1", Some("new"));
    fixture.this_host.get("a/1").unwrap();
    assert_eq!(fixture.deliver(&late), [read]);
}

#[test]
fn late_listing_includes_the_writes_that_overtook_it() {
    let fixture = Fixture::new();
    for key in ["a/changed", "a/deleted", "a/kept"] {
        write(&fixture.other_host, key, Some("old"));
    }

    let mut entries = fixture.list("a/");
    for (key, value) in [("a/changed", Some("new")), ("a/deleted", None), ("a/added", Some("")), ("b/1", Some(""))] {
        write(&fixture.this_host, key, value);
    }
    write(&fixture.other_host, "b/1", None);
    entries.extend(fixture.list("b/"));

    fixture.records.correct_listing("", &mut entries);
    entries.sort_by_key(|entry| entry.key.clone());
    assert_eq!(entries, fixture.other_host.list("a/").unwrap().0);
}

#[test]
fn record_that_a_coalescing_watch_never_reports_is_deleted() {
    let fixture = Fixture::new();
    let late = write(&fixture.other_host, "a/1", None);
    write(&fixture.this_host, "a/1", Some(""));
    fixture.deliver(&late);

    let skipped = write(&fixture.other_host, "a/1", None);
    let next = write(&fixture.other_host, "a/2", Some(""));
    assert_eq!(fixture.deliver(&next), [next.clone(), Event { revision: next.revision, ..skipped }]);
}

#[test]
fn responses_from_before_a_restore_do_not_hide_the_restored_store() {
    let fixture = Fixture::new();
    for _ in 0..5 {
        write(&fixture.this_host, "a/1", Some("lost"));
    }
    let delayed = fixture.this_host.submit(Txn::new().put("a/1", "lost"));

    let restored: Arc<dyn Store> = Arc::new(store::Redb::in_memory().unwrap());
    let started = model::Timestamp(0);
    let epoch = Epoch { format: 0, cluster: 1, number: 2, id: 2, started, promoted: false, replaced: Vec::new() };
    let progress = Progress { id: 2, created: 0, last_write: 0, revision: 0 };
    fixture.epoch.lock().known = Some(KnownEpoch { epoch, progress, own_write: 0, synced: true, announced: None });
    fixture.records.reset();
    fixture.records.list(&*restored, "a/").unwrap();
    delayed.wait().unwrap();

    let event = write(&restored, "a/1", Some("restored"));
    assert_eq!(fixture.deliver(&event), [event]);
}
