//! The in-memory event log behind `trunkline events`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use model::Timestamp;
use model::view::Event;
use parking_lot::{Condvar, Mutex};

use crate::system::Clock;

/// Number of events that the log buffers, and therefore the maximum lag of a subscriber.
///
/// This covers three events (network, sandbox, endpoint) for each of 1,000 concurrent requests, in about 2 MiB.
pub const EVENT_LOG_CAPACITY: usize = 4096;

/// The type of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EventKind {
    /// The object type and action shown in `trunkline events` and in metrics.
    labels: (&'static str, &'static str),
    /// Whether the event needs an operator's attention.
    is_warning: bool,
}

impl EventKind {
    pub(crate) const ENDPOINT_RESERVE: Self = Self::info("endpoint", "reserve");
    pub(crate) const ENDPOINT_CONNECT: Self = Self::info("endpoint", "connect");
    pub(crate) const ENDPOINT_DISCONNECT: Self = Self::info("endpoint", "disconnect");
    /// The DHCP server assigned the endpoint a different address.
    pub(crate) const ENDPOINT_RENUMBER: Self = Self::info("endpoint", "renumber");
    /// A DHCP server refused an address that was requested for the endpoint.
    pub(crate) const ENDPOINT_REFUSED: Self = Self::warning("endpoint", "refused");
    /// Another device on the LAN uses the endpoint's address.
    pub(crate) const ENDPOINT_CONFLICT: Self = Self::warning("endpoint", "conflict");
    /// The endpoint's routes or MTU followed an update of its network.
    pub(crate) const ENDPOINT_UPDATE: Self = Self::info("endpoint", "update");
    pub(crate) const ENDPOINT_REPAIRED: Self = Self::info("endpoint", "repaired");
    pub(crate) const ENDPOINT_DEGRADED: Self = Self::warning("endpoint", "degraded");
    pub(crate) const ENDPOINT_READY: Self = Self::info("endpoint", "ready");
    /// The endpoint's record was rewritten after the store lost it.
    pub(crate) const ENDPOINT_ASSERT: Self = Self::info("endpoint", "assert");
    /// The record of an endpoint on a failed host was deleted, so that a local endpoint can take its addresses.
    pub(crate) const ENDPOINT_FAILOVER: Self = Self::info("endpoint", "failover");
    /// A background check found a problem.
    pub(crate) const FINDING_RAISE: Self = Self::warning("finding", "raise");
    /// A problem that a background check found no longer exists.
    pub(crate) const FINDING_CLEAR: Self = Self::info("finding", "clear");
    pub(crate) const HOST_REGISTER: Self = Self::info("host", "register");
    pub(crate) const HOST_UNKNOWN: Self = Self::info("host", "unknown");
    pub(crate) const HOST_STOP: Self = Self::info("host", "stop");
    pub(crate) const HOST_FAILED: Self = Self::warning("host", "failed");
    pub(crate) const HOST_RELEASED: Self = Self::info("host", "released");
    pub(crate) const HOST_REMOVE: Self = Self::info("host", "remove");
    pub(crate) const NETWORK_CREATE: Self = Self::info("network", "create");
    pub(crate) const NETWORK_UPDATE: Self = Self::info("network", "update");
    /// The network was mapped to a container runtime's network.
    pub(crate) const NETWORK_BIND: Self = Self::info("network", "bind");
    /// The network took the name of the container runtime's network.
    pub(crate) const NETWORK_RENAME: Self = Self::info("network", "rename");
    pub(crate) const NETWORK_DEGRADED: Self = Self::warning("network", "degraded");
    pub(crate) const NETWORK_READY: Self = Self::info("network", "ready");
    pub(crate) const NETWORK_ASSERT: Self = Self::info("network", "assert");
    pub(crate) const NETWORK_REMOVE: Self = Self::info("network", "remove");
    /// A policy was created or updated through this host.
    pub(crate) const POLICY_APPLY: Self = Self::info("policy", "apply");
    pub(crate) const POLICY_REMOVE: Self = Self::info("policy", "remove");
    pub(crate) const SANDBOX_START: Self = Self::info("sandbox", "start");
    pub(crate) const SANDBOX_EXIT: Self = Self::info("sandbox", "exit");
    pub(crate) const SANDBOX_REMOVE: Self = Self::info("sandbox", "remove");
    pub(crate) const STORE_UNREACHABLE: Self = Self::warning("store", "unreachable");
    pub(crate) const STORE_REACHABLE: Self = Self::info("store", "reachable");
    pub(crate) const STORE_FULL: Self = Self::warning("store", "full");
    /// The store was restored or replaced, and this host is rewriting its records.
    pub(crate) const STORE_RESTORED: Self = Self::warning("store", "restored");
    /// A restored copy has replaced the store that this host is connected to.
    pub(crate) const STORE_STALE: Self = Self::warning("store", "stale");

    const fn info(object: &'static str, action: &'static str) -> Self {
        Self { labels: (object, action), is_warning: false }
    }

    const fn warning(object: &'static str, action: &'static str) -> Self {
        Self { labels: (object, action), is_warning: true }
    }
}

/// A ring buffer of recent events that subscribers read from.
#[derive(Debug, Default)]
pub(crate) struct EventLog(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    clock: Clock,
    inner: Mutex<Inner>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Inner {
    counts: BTreeMap<(&'static str, &'static str), u64>,
    past: VecDeque<Arc<Event>>,
    /// Total number of events published, including those evicted from the buffer.
    published: u64,
    /// Number of subscribers blocked waiting for an event.
    waiting: usize,
    closed: bool,
}

/// A cursor into the event log.
///
/// Subscribers have no queue, so a slow one neither blocks the engine nor uses more memory. One that falls too far
/// behind receives [`RecvResult::Lagged`].
#[derive(Debug)]
pub struct EventSubscriber {
    log: Arc<Shared>,
    /// Zero-based sequence number of the next event to return.
    next: u64,
}

/// The result of [`EventSubscriber::next`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecvResult {
    /// The next event.
    Event(Arc<Event>),
    /// No event occurred before the timeout.
    Timeout,
    /// The subscriber fell more than [`EVENT_LOG_CAPACITY`] events behind and missed events.
    Lagged,
    /// The engine stopped.
    Closed,
}

impl Inner {
    fn since(&self, since: Timestamp) -> Vec<Arc<Event>> {
        self.past.iter().filter(|e| e.time >= since).cloned().collect()
    }
}

impl EventLog {
    pub(crate) fn new(clock: Clock) -> Self {
        Self(Arc::new(Shared { clock, ..Shared::default() }))
    }

    /// Appends an event and wakes the subscribers.
    pub(crate) fn push(&self, kind: EventKind, event: Event) {
        let mut inner = self.0.inner.lock();
        *inner.counts.entry(kind.labels).or_default() += 1;
        if inner.past.len() == EVENT_LOG_CAPACITY {
            inner.past.pop_front();
        }
        inner.past.push_back(Arc::new(event));
        inner.published += 1;

        if inner.waiting > 0 {
            self.0.changed.notify_all();
        }
    }

    /// Returns the number of events since startup, keyed by object type and action.
    pub(crate) fn counts(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        self.0.inner.lock().counts.clone()
    }

    /// Returns the buffered events that occurred at or after `since`.
    pub(crate) fn since(&self, since: Timestamp) -> Vec<Arc<Event>> {
        self.0.inner.lock().since(since)
    }

    /// Subscribes to future events. If `since` is set, also returns the buffered events from that time on.
    pub(crate) fn subscribe(&self, since: Option<Timestamp>) -> (Vec<Arc<Event>>, EventSubscriber) {
        let inner = self.0.inner.lock();
        let past = since.map(|since| inner.since(since)).unwrap_or_default();
        (past, EventSubscriber { log: Arc::clone(&self.0), next: inner.published })
    }

    /// Ends all subscriptions. Subscribers can still read the buffered events.
    pub(crate) fn close(&self) {
        self.0.inner.lock().closed = true;
        self.0.changed.notify_all();
    }

    /// Logs an event and publishes it to subscribers.
    pub(crate) fn emit(&self, kind: EventKind, id: &str, name: &str, attributes: &[(&str, String)]) {
        let (object, action) = kind.labels;
        let attributes: BTreeMap<_, _> = attributes.iter().map(|(k, v)| ((*k).to_owned(), v.clone())).collect();

        let short = id.get(..12).unwrap_or(id);
        // Quoting escapes control characters in the values.
        let details = || attributes.iter().map(|(key, value)| format!(" {key}={value:?}")).collect::<String>();
        if kind.is_warning {
            tracing::warn!(object, action, id = short, name, "event{}", details());
        } else {
            tracing::info!(object, action, id = short, name, "event{}", details());
        }

        let event = Event {
            time: self.0.clock.now(),
            object: object.into(),
            action: action.into(),
            id: id.into(),
            name: name.into(),
            attributes,
        };
        self.push(kind, event);
    }
}

impl EventSubscriber {
    /// Waits up to `timeout` for the next event.
    pub fn next(&mut self, timeout: Duration) -> RecvResult {
        let mut inner = self.log.inner.lock();
        if self.next == inner.published && !inner.closed {
            inner.waiting += 1;
            self.log.changed.wait_while_for(&mut inner, |inner| inner.published == self.next && !inner.closed, timeout);
            inner.waiting -= 1;
        }

        let oldest = inner.published - inner.past.len() as u64;
        let Some(index) = self.next.checked_sub(oldest) else { return RecvResult::Lagged };
        match inner.past.get(index as usize) {
            Some(event) => {
                self.next += 1;
                RecvResult::Event(Arc::clone(event))
            }
            None if inner.closed => RecvResult::Closed,
            None => RecvResult::Timeout,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(log: &EventLog, n: u64) {
        let event = Event {
            time: Timestamp(n),
            object: "network".into(),
            action: "create".into(),
            id: String::new(),
            name: n.to_string(),
            attributes: BTreeMap::new(),
        };
        log.push(EventKind::NETWORK_CREATE, event);
    }

    /// Reads all pending events. Returns their timestamps and the first result that was not an event.
    fn drain(subscriber: &mut EventSubscriber) -> (Vec<u64>, RecvResult) {
        let mut times = Vec::new();
        loop {
            match subscriber.next(Duration::ZERO) {
                RecvResult::Event(event) => times.push(event.time.0),
                other => return (times, other),
            }
        }
    }

    #[test]
    fn subscription_continues_after_history_without_gap() {
        let log = EventLog::default();
        for n in 0..3 {
            push(&log, n);
        }
        let (past, mut subscriber) = log.subscribe(Some(Timestamp(1)));
        let (none, mut later) = log.subscribe(None);
        assert_eq!(past.iter().map(|e| e.time.0).collect::<Vec<_>>(), [1, 2]);
        assert!(none.is_empty());
        for n in 3..5 {
            push(&log, n);
        }
        assert_eq!(drain(&mut subscriber), (vec![3, 4], RecvResult::Timeout));
        push(&log, 5);
        log.close();
        assert_eq!(drain(&mut subscriber), (vec![5], RecvResult::Closed));
        assert_eq!(drain(&mut later), (vec![3, 4, 5], RecvResult::Closed));
        assert_eq!(log.counts(), [(("network", "create"), 6)].into());
    }

    #[test]
    fn subscriber_misses_events_only_beyond_log_capacity() {
        let log = EventLog::default();
        let capacity = EVENT_LOG_CAPACITY as u64;
        let mut quick = log.subscribe(None).1;
        let mut slow = log.subscribe(None).1;
        let mut slower = log.subscribe(None).1;
        assert_eq!(slower.next(Duration::ZERO), RecvResult::Timeout);
        let mut received = Vec::new();
        for n in 0..3 * capacity {
            push(&log, n);
            received.extend(drain(&mut quick).0);
            if n == capacity - 1 {
                assert_eq!(drain(&mut slow), ((0..capacity).collect(), RecvResult::Timeout));
            }
        }
        assert_eq!(received, (0..3 * capacity).collect::<Vec<_>>(), "slow subscribers must not affect a fast one");
        assert_eq!(drain(&mut slow), (vec![], RecvResult::Lagged));
        assert_eq!(drain(&mut slower), (vec![], RecvResult::Lagged));
        assert_eq!(log.since(Timestamp(0)).len(), EVENT_LOG_CAPACITY);
        // Lagging subscribers must not keep an evicted event alive.
        let weak = Arc::downgrade(&log.since(Timestamp(0))[0]);
        push(&log, 3 * capacity);
        assert!(weak.upgrade().is_none());
    }

    #[test]
    fn blocked_subscriber_wakes_on_event_and_on_close() {
        let log = EventLog::default();
        let (_, mut subscriber) = log.subscribe(None);
        let waiting = std::thread::spawn(move || {
            let first = subscriber.next(Duration::from_hours(1));
            (first, subscriber.next(Duration::from_hours(1)))
        });
        let asleep = || log.0.inner.lock().waiting == 1;
        while !asleep() {
            std::thread::yield_now();
        }
        push(&log, 7);
        while !asleep() {
            std::thread::yield_now();
        }
        log.close();
        let (first, then) = waiting.join().unwrap();
        assert!(matches!(first, RecvResult::Event(event) if event.time == Timestamp(7)));
        assert_eq!(then, RecvResult::Closed);
    }
}
