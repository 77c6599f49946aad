//! Fixtures shared by the etcd and Consul failure tests.

pub(crate) mod faults;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use store::{Address, Error, Event, EventKind, Options, Store, Txn, Watch};
use testkit::until;

/// Upper bound on any wait in these tests, far above the expected duration.
pub(crate) const DEADLINE: Duration = Duration::from_secs(120);

pub(crate) fn options() -> Options {
    Options { timeout: Duration::from_secs(4), ..Options::default() }
}

pub(crate) fn open(address: &str, options: &Options) -> Arc<dyn Store> {
    store::open(&address.parse::<Address>().unwrap(), options).unwrap()
}

/// Retries `f` until it succeeds. Panics after [`DEADLINE`].
pub(crate) fn retry<T>(mut f: impl FnMut() -> Result<T, Error>) -> T {
    let start = Instant::now();
    loop {
        match f() {
            Ok(value) => return value,
            Err(error) => assert!(start.elapsed() < DEADLINE, "{error}"),
        }
    }
}

/// Background clients that continuously write distinct keys and record the outcome of each write.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
    clients: Vec<JoinHandle<Written>>,
}

/// The outcome of a load run: whether each key should exist, and how many writes failed or had an unknown result.
#[derive(Debug, Default)]
pub(crate) struct Written {
    pub(crate) present: BTreeMap<String, bool>,
    pub(crate) errors: usize,
    pub(crate) unknown: usize,
}

impl Load {
    pub(crate) fn start(store: &Arc<dyn Store>, clients: usize) -> Load {
        let stop = Arc::<AtomicBool>::default();
        let acknowledged = Arc::<AtomicUsize>::default();
        let client = |client| {
            let store = Arc::clone(store);
            let stop = Arc::clone(&stop);
            let acknowledged = Arc::clone(&acknowledged);
            std::thread::spawn(move || write(&*store, client, &stop, &acknowledged))
        };
        let clients = (0..clients).map(client).collect();
        Load { stop, acknowledged, clients }
    }

    /// Waits until `n` more writes have been acknowledged.
    pub(crate) fn wait_for_writes(&self, n: usize) {
        let start = self.acknowledged.load(Ordering::Relaxed);
        until("more acknowledged writes", || self.acknowledged.load(Ordering::Relaxed) >= start + n);
    }

    pub(crate) fn stop(self) -> Written {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Written::default();
        for client in self.clients {
            let one = client.join().unwrap();
            all.present.extend(one.present);
            all.errors += one.errors;
            all.unknown += one.unknown;
        }
        all
    }
}

fn write(store: &dyn Store, client: usize, stop: &AtomicBool, acknowledged: &AtomicUsize) -> Written {
    let mut written = Written::default();
    for i in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("load/{client}/{i}");
        let txn = Txn::new().absent(key.as_str()).put(key.as_str(), i.to_string());
        match store.commit(txn) {
            Ok(_) => {
                acknowledged.fetch_add(1, Ordering::Relaxed);
                written.present.insert(key, true);
            }
            Err(error) => {
                written.errors += 1;
                if error.may_have_applied() {
                    written.unknown += 1;
                    // Fencing guarantees that this read shows the final outcome.
                    let present = retry(|| store.get(&key)).is_some();
                    written.present.insert(key, present);
                } else {
                    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
                    written.present.insert(key, false);
                    sleep(Duration::from_millis(20));
                }
            }
        }
    }
    written
}

/// A copy of the store's contents that is kept up to date by a watch.
pub(crate) struct Mirror {
    watch: Watch,
    pub(crate) state: BTreeMap<String, Vec<u8>>,
    pub(crate) last: u64,
    once: bool,
}

impl Mirror {
    /// Lists the store and starts watching it. If `once` is set, a second put of a key fails the test as a duplicate.
    pub(crate) fn start(store: &dyn Store, once: bool) -> Mirror {
        let (entries, revision) = store.list("").unwrap();
        let watch = store.watch("", Some(revision)).unwrap();
        let state = entries.into_iter().map(|entry| (entry.key, entry.value)).collect();
        Mirror { watch, state, last: revision, once }
    }

    fn apply(&mut self, events: Vec<Event>) {
        for event in events {
            match event.kind {
                EventKind::Put(value) => {
                    let before = self.state.insert(event.key.clone(), value);
                    assert!(!self.once || before.is_none(), "{} was delivered twice", event.key);
                }
                EventKind::Delete => drop(self.state.remove(&event.key)),
            }
        }
    }

    /// Applies watch events until the copy matches the store.
    pub(crate) fn catch_up(&mut self, store: &dyn Store) {
        let (entries, _) = retry(|| store.list(""));
        let truth: BTreeMap<String, Vec<u8>> = entries.into_iter().map(|entry| (entry.key, entry.value)).collect();
        let start = Instant::now();
        while self.state != truth {
            assert!(
                start.elapsed() < DEADLINE,
                "watch is stuck at revision {}: {:?}",
                self.last,
                differences(&truth, &self.state)
            );
            if let Some(batch) = self.watch.recv_timeout(Duration::from_millis(100)).unwrap() {
                assert!(batch.revision > self.last, "{} after {}", batch.revision, self.last);
                self.last = batch.revision;
                self.apply(batch.events);
            }
        }
        assert_eq!(self.watch.try_recv(), Ok(None), "unexpected extra batch");
    }

    /// Applies watch events until the watch fails, and returns the error.
    pub(crate) fn wait_for_error(&mut self) -> Error {
        let start = Instant::now();
        loop {
            assert!(start.elapsed() < DEADLINE, "watch did not fail in time");
            match self.watch.recv_timeout(Duration::from_millis(100)) {
                Ok(Some(batch)) => self.apply(batch.events),
                Ok(None) => {}
                Err(error) => return error,
            }
        }
    }

    pub(crate) fn is_disconnected(&self) -> bool {
        self.watch.disconnected_since().is_some()
    }
}

fn differences(truth: &BTreeMap<String, Vec<u8>>, state: &BTreeMap<String, Vec<u8>>) -> Vec<String> {
    let missing = truth.keys().filter(|key| !state.contains_key(*key)).map(|key| format!("-{key}"));
    let other = state.keys().filter(|key| !truth.contains_key(*key)).map(|key| format!("+{key}"));
    missing.chain(other).take(20).collect()
}

/// Asserts that every applied write is in the store and that no failed write is.
pub(crate) fn check(store: &dyn Store, written: &Written) {
    let (entries, _) = retry(|| store.list("load/"));
    let present: std::collections::BTreeSet<String> = entries.into_iter().map(|entry| entry.key).collect();
    for (key, expected) in &written.present {
        assert_eq!(present.contains(key), *expected, "{key}: {} errors, {} unknown", written.errors, written.unknown);
    }
}

/// Asserts that reads and writes give up during an outage, with an error that contains `address`.
///
/// The caller ends the outage only afterward, so a request without a deadline would never return.
pub(crate) fn assert_requests_fail(store: &dyn Store, address: &str) {
    let read = || store.get("x").map(drop);
    let write = || store.commit(Txn::new().put("x", "")).map(drop);
    for operation in [&read as &dyn Fn() -> Result<(), Error>, &write] {
        let error = operation().unwrap_err();
        assert!(error.to_string().contains(address), "{error}");
        assert!(matches!(error, Error::Unavailable { .. } | Error::Unknown { .. }), "{error}");
    }
}

pub(crate) fn is_reachable(store: &dyn Store) -> bool {
    store.health().reachable
}
