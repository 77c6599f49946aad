//! A lease of this host's, and when its server is to be asked for more time.

use model::{Lease, Problem, Timestamp};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long the thread waits at most, for the clock may be set.
pub(super) const MINUTE: Duration = Duration::from_secs(60);
/// The shortest time between two questions, and the longest after the lease has ended, in milliseconds.
const LEAST: u64 = 10_000;
const MOST: u64 = 60_000;

/// The record of a lease in the host's own store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseRecord {
    #[serde(flatten)]
    pub(crate) lease: Lease,
    /// The one before, with another address, as long as anything of the endpoint may still have that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) before: Option<Lease>,
}

/// The lease of an endpoint's address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HeldLease {
    pub(crate) lease: Lease,
    /// As in [`LeaseRecord`].
    pub(crate) before: Option<Lease>,
    /// When the server is to be asked next; none: the lease does not end.
    pub(crate) next: Option<Timestamp>,
    /// Why the endpoint's address may not be its own any more.
    pub(crate) trouble: Option<Problem>,
}

impl HeldLease {
    pub(crate) fn new(lease: Lease) -> Self {
        let next = lease.renew_at().map(|at| at.max(Timestamp(lease.since.0.saturating_add(LEAST))));
        Self { lease, before: None, next, trouble: None }
    }

    /// One whose address the endpoint is still to get: at once.
    pub(crate) fn replacing(before: Lease, lease: Lease) -> Self {
        Self { next: Some(lease.since), before: Some(before), ..Self::new(lease) }
    }

    pub(crate) fn is_due(&self, now: Timestamp) -> bool {
        self.next.is_some_and(|next| next <= now)
    }

    /// Whether seven eighths of its time are over: any server counts from then on (RFC 2131 section 4.4.5, T2).
    pub(crate) fn is_late(&self, now: Timestamp) -> bool {
        let late = self.lease.since.0.saturating_add(u64::from(self.lease.seconds) * 875);
        self.lease.expires_at().is_some() && now.0 >= late
    }

    /// Notes that there is no more time for now: the next question comes after half of what is left, as RFC 2131
    /// section 4.4.5 has it, and soon if the address may be another's.
    pub(crate) fn postpone(&mut self, now: Timestamp) {
        let left = self.lease.expires_at().map_or(0, |end| end.0.saturating_sub(now.0));
        let pause = if left == 0 || self.trouble.is_some() { MOST } else { (left / 2).max(LEAST) };
        self.next = Some(Timestamp(now.0.saturating_add(pause)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{LeaseClient, MacAddr};

    fn lease(seconds: u32) -> Lease {
        let mac = MacAddr([2, 0, 0, 0, 0, 1]);
        Lease {
            client: LeaseClient { mac, id: mac, hostname: None },
            address: "10.0.0.9/24".parse().unwrap(),
            server: [10, 0, 0, 1].into(),
            since: Timestamp(1_000_000),
            seconds,
            renew_after: seconds / 2,
            gateway: None,
            routes: Vec::new(),
            mtu: None,
            dns: Vec::new(),
            search: Vec::new(),
        }
    }

    #[test]
    fn questions_come_closer_towards_the_end() {
        let mut held = HeldLease::new(lease(120));
        let mut asked = Vec::new();
        while asked.len() < 6 {
            let now = held.next.unwrap();
            assert!(held.is_due(now) && !held.is_due(Timestamp(now.0 - 1)));
            asked.push(((now.0 - 1_000_000) / 1000, held.is_late(now)));
            held.postpone(now);
        }
        assert_eq!(asked, [(60, false), (90, false), (105, true), (115, true), (125, true), (185, true)]);
    }

    #[test]
    fn neither_a_second_nor_eternity_makes_haste() {
        assert_eq!(HeldLease::new(lease(1)).next, Some(Timestamp(1_010_000)));
        let held = HeldLease::new(lease(Lease::FOREVER));
        assert!(held.next.is_none() && !held.is_late(Timestamp(u64::MAX)));
    }
}
