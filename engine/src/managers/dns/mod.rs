//! Connects the DNS server to networks and streams endpoint names to it.

pub(crate) mod check;
mod hooks;
pub(crate) mod link;
pub(crate) mod names;

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Owns the DNS server's interfaces and tracks whether the server is subscribed.
#[derive(Debug)]
pub(crate) struct DnsManager {
    subscribers: Mutex<Subscribers>,
}

#[derive(Debug)]
struct Subscribers {
    count: usize,
    /// When the latest subscriber disconnected, or when the daemon started.
    last_seen: Instant,
}

impl Default for DnsManager {
    fn default() -> Self {
        Self { subscribers: Mutex::new(Subscribers { count: 0, last_seen: Instant::now() }) }
    }
}

impl DnsManager {
    /// Returns whether there has been no subscriber for longer than `duration`.
    fn is_unsubscribed_for(&self, duration: Duration) -> bool {
        let subscribers = self.subscribers.lock();
        subscribers.count == 0 && subscribers.last_seen.elapsed() > duration
    }
}
