//! The lease of an IPv6 address, and when its server is to be asked for more time.

use model::{Lease6, Timestamp};

/// The shortest time between two questions, in milliseconds.
const LEAST: u64 = 10_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HeldLease6 {
    pub(crate) lease: Lease6,
    /// When the server is to be asked next.
    pub(crate) next: Timestamp,
    /// The index of the link that was given the address; none: an earlier process did so.
    pub(crate) link: Option<u32>,
}

impl HeldLease6 {
    pub(crate) fn new(lease: Lease6, link: Option<u32>) -> Self {
        let pause = u64::from(lease.renew_after) * 1000;
        let next = Timestamp(lease.since.0.saturating_add(pause.max(LEAST)));
        Self { lease, next, link }
    }

    /// There is no more time for now: the next question comes after half of what is left.
    pub(crate) fn postponed(self, now: Timestamp) -> Self {
        let left = self.lease.expires_at().0.saturating_sub(now.0);
        Self { next: Timestamp(now.0.saturating_add((left / 2).clamp(LEAST, 6 * LEAST))), ..self }
    }
}
