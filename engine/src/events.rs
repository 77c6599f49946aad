//! The in-memory event log behind `trunkline events`.

use crate::system::now;
use model::Timestamp;
use model::view::Event;
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Number of events that the log buffers, and therefore the maximum lag of a subscriber.
///
/// This covers three events (network, sandbox, endpoint) for each of 1,000 concurrent requests, in about 2 MiB.
pub const EVENT_LOG_CAPACITY: usize = 4096;

/// The type of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EventKind {
    EndpointReserve,
    EndpointConnect,
    EndpointDisconnect,
    /// The DHCP server assigned the endpoint a different address.
    EndpointRenumber,
    /// Another device on the LAN uses the endpoint's address.
    EndpointConflict,
    /// The endpoint's routes or MTU followed an update of its network.
    EndpointUpdate,
    EndpointRepaired,
    EndpointDegraded,
    EndpointReady,
    /// The endpoint's record was rewritten after the store lost it.
    EndpointAssert,
    /// The record of an endpoint on a failed host was deleted, so that a local endpoint can take its addresses.
    EndpointFailover,
    /// A background check found a problem.
    FindingRaise,
    /// A problem that a background check found no longer exists.
    FindingClear,
    HostRegister,
    HostUnknown,
    HostFailed,
    HostReleased,
    HostRemove,
    NetworkCreate,
    NetworkUpdate,
    /// The network was mapped to a container runtime's network.
    NetworkBind,
    /// The network took the name of the container runtime's network.
    NetworkRename,
    NetworkDegraded,
    NetworkReady,
    NetworkAssert,
    NetworkRemove,
    /// A policy was created or updated through this host.
    PolicyApply,
    PolicyRemove,
    SandboxStart,
    SandboxExit,
    SandboxRemove,
    StoreUnreachable,
    StoreReachable,
    StoreFull,
    /// The store was restored or replaced, and this host is rewriting its records.
    StoreRestored,
    /// A restored copy has replaced the store that this host is connected to.
    StoreStale,
}

impl EventKind {
    /// Returns the object type and action shown in `trunkline events` and in metrics.
    pub(crate) fn labels(self) -> (&'static str, &'static str) {
        match self {
            Self::EndpointReserve => ("endpoint", "reserve"),
            Self::EndpointConnect => ("endpoint", "connect"),
            Self::EndpointDisconnect => ("endpoint", "disconnect"),
            Self::EndpointRenumber => ("endpoint", "renumber"),
            Self::EndpointConflict => ("endpoint", "conflict"),
            Self::EndpointUpdate => ("endpoint", "update"),
            Self::EndpointRepaired => ("endpoint", "repaired"),
            Self::EndpointDegraded => ("endpoint", "degraded"),
            Self::EndpointReady => ("endpoint", "ready"),
            Self::EndpointAssert => ("endpoint", "assert"),
            Self::EndpointFailover => ("endpoint", "failover"),
            Self::FindingRaise => ("finding", "raise"),
            Self::FindingClear => ("finding", "clear"),
            Self::HostRegister => ("host", "register"),
            Self::HostUnknown => ("host", "unknown"),
            Self::HostFailed => ("host", "failed"),
            Self::HostReleased => ("host", "released"),
            Self::HostRemove => ("host", "remove"),
            Self::NetworkCreate => ("network", "create"),
            Self::NetworkRename => ("network", "rename"),
            Self::NetworkUpdate => ("network", "update"),
            Self::NetworkBind => ("network", "bind"),
            Self::NetworkDegraded => ("network", "degraded"),
            Self::NetworkReady => ("network", "ready"),
            Self::NetworkAssert => ("network", "assert"),
            Self::NetworkRemove => ("network", "remove"),
            Self::PolicyApply => ("policy", "apply"),
            Self::PolicyRemove => ("policy", "remove"),
            Self::SandboxStart => ("sandbox", "start"),
            Self::SandboxExit => ("sandbox", "exit"),
            Self::SandboxRemove => ("sandbox", "remove"),
            Self::StoreUnreachable => ("store", "unreachable"),
            Self::StoreReachable => ("store", "reachable"),
            Self::StoreFull => ("store", "full"),
            Self::StoreRestored => ("store", "restored"),
            Self::StoreStale => ("store", "stale"),
        }
    }

    /// Returns whether the event needs an operator's attention.
    pub(crate) fn is_warning(self) -> bool {
        matches!(
            self,
            Self::EndpointConflict
                | Self::EndpointDegraded
                | Self::NetworkDegraded
                | Self::FindingRaise
                | Self::HostFailed
                | Self::StoreUnreachable
                | Self::StoreFull
                | Self::StoreRestored
                | Self::StoreStale
        )
    }
}

/// A ring buffer of recent events that subscribers read from.
#[derive(Debug, Default)]
pub(crate) struct EventLog(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    inner: Mutex<Inner>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Inner {
    counts: BTreeMap<EventKind, u64>,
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
    /// Appends an event and wakes the subscribers.
    pub(crate) fn push(&self, kind: EventKind, event: Event) {
        let mut inner = self.0.inner.lock();
        *inner.counts.entry(kind).or_default() += 1;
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
        self.0.inner.lock().counts.iter().map(|(kind, count)| (kind.labels(), *count)).collect()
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
        let (object, action) = kind.labels();
        let attributes: BTreeMap<_, _> = attributes.iter().map(|(k, v)| ((*k).to_owned(), v.clone())).collect();
        let short = id.get(..12).unwrap_or(id);
        // Quoting escapes control characters in the values.
        let details = || attributes.iter().map(|(key, value)| format!(" {key}={value:?}")).collect::<String>();
        match kind.is_warning() {
            true => tracing::warn!(object, action, id = short, name, "event{}", details()),
            false => tracing::info!(object, action, id = short, name, "event{}", details()),
        }
        let (time, id, name) = (now(), id.into(), name.into());
        self.push(kind, Event { time, object: object.into(), action: action.into(), id, name, attributes });
    }
}

impl EventSubscriber {
    /// Waits up to `timeout` for the next event.
    pub fn next(&mut self, timeout: Duration) -> RecvResult {
        let mut inner = self.log.inner.lock();
        if self.next == inner.published && !inner.closed {
            inner.waiting += 1;
            let quiet = |inner: &mut Inner| inner.published == self.next && !inner.closed;
            self.log.changed.wait_while_for(&mut inner, quiet, timeout);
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
        log.push(EventKind::NetworkCreate, event);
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
        (0..3).for_each(|n| push(&log, n));
        let (past, mut subscriber) = log.subscribe(Some(Timestamp(1)));
        let (none, mut later) = log.subscribe(None);
        assert_eq!(past.iter().map(|e| e.time.0).collect::<Vec<_>>(), [1, 2]);
        assert!(none.is_empty());
        (3..5).for_each(|n| push(&log, n));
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
        let (mut quick, mut slow, mut slower) = (log.subscribe(None).1, log.subscribe(None).1, log.subscribe(None).1);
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
            let first = subscriber.next(Duration::from_secs(3600));
            (first, subscriber.next(Duration::from_secs(3600)))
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
