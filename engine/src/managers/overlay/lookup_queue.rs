//! Collects the reasons to ask other hosts for their endpoints, until the `lookup` thread takes them.

use std::collections::BTreeSet;
use std::time::Duration;

use model::HostId;
use parking_lot::{Condvar, Mutex};

/// The lookups that were requested. Repeated requests merge, so the queue cannot grow.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Requests {
    /// Whether a local endpoint was attached or detached without the store.
    pub(crate) has_changes: bool,
    /// Whether the kernel has asked for an unknown peer.
    pub(crate) has_miss: bool,
    /// The hosts that have reported changes of their own.
    pub(crate) hosts: BTreeSet<HostId>,
    pub(crate) is_closed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct LookupQueue {
    /// No other lock is taken while this is held.
    requests: Mutex<Requests>,
    requested: Condvar,
}

impl LookupQueue {
    pub(crate) fn request(&self, add: impl FnOnce(&mut Requests)) {
        add(&mut self.requests.lock());
        self.requested.notify_one();
    }

    /// Waits up to `timeout` for a request, and takes all of them.
    pub(crate) fn take(&self, timeout: Duration) -> Requests {
        let mut requests = self.requests.lock();
        self.requested.wait_while_for(&mut requests, |requests| *requests == Requests::default(), timeout);
        std::mem::take(&mut requests)
    }
}
