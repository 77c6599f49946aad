//! DHCPv4 lease state and renewal scheduling.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use model::{EndpointId, FindingCode, Lease, Network, Problem, Timestamp};
use serde::{Deserialize, Serialize};

/// Maximum sleep time of the renewal thread, so that it notices changes to the system clock.
pub(super) const MAX_SLEEP: Duration = Duration::from_secs(60);
/// Minimum delay between renewal attempts.
const MIN_RETRY_MS: u64 = 10_000;
/// Delay between renewal attempts for a lease that has expired or was rejected.
const EXPIRED_RETRY_MS: u64 = 60_000;

/// A lease as saved in the local store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseRecord {
    #[serde(flatten)]
    pub(crate) lease: Lease,
    /// The previous lease, kept until the endpoint has been fully renumbered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) before: Option<Lease>,
}

/// An endpoint's current lease and its renewal state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HeldLease {
    pub(crate) lease: Lease,
    /// The previous lease, kept until the endpoint has been fully renumbered.
    pub(crate) before: Option<Lease>,
    /// The time of the next renewal attempt, or `None` for an infinite lease.
    pub(crate) next: Option<Timestamp>,
    /// The problem to report if the lease has expired or its renewal was rejected.
    pub(crate) problem: Option<Problem>,
    /// The host name to send. It differs from the lease's until the server has acknowledged a new name.
    pub(crate) hostname: Option<String>,
    /// When the LAN may have changed, if no server has confirmed the lease since.
    pub(crate) doubted_since: Option<Timestamp>,
}

/// An address that Docker was given for its next endpoint on a network.
#[derive(Debug, Clone)]
pub(crate) struct Advance {
    pub(crate) network: Network,
    pub(crate) address: Ipv4Addr,
    /// Whether the user chose the address.
    pub(crate) is_requested: bool,
    /// The lease and the ID that it is saved under. It is `None` if the user requested an address in a known subnet,
    /// which is leased only when Docker creates the endpoint.
    pub(crate) lease: Option<(EndpointId, HeldLease)>,
    pub(crate) since: Instant,
}

impl HeldLease {
    pub(crate) fn new(lease: Lease) -> Self {
        let earliest = Timestamp(lease.since.0.saturating_add(MIN_RETRY_MS));
        let next = lease.renew_at().map(|at| at.max(earliest));
        Self { hostname: lease.client.hostname.clone(), lease, before: None, next, problem: None, doubted_since: None }
    }

    /// Creates a lease that replaces `before`. It is due immediately, so that the renumbering gets completed.
    pub(crate) fn replacing(before: Lease, lease: Lease) -> Self {
        Self { next: Some(lease.since), before: Some(before), ..Self::new(lease) }
    }

    /// Returns the problem to report for an endpoint that has `requested` an address or not.
    pub(super) fn problem_for(self, requested: Option<Ipv4Addr>) -> Option<Problem> {
        if self.problem.is_some() {
            return self.problem;
        }

        let requested = requested?;
        let address = self.lease.address.addr();
        if requested == address {
            return None;
        }

        let server = self.lease.server;
        let reason = format!("DHCP server {server} replaced the requested address {requested} with {address}");
        Some(Problem::new(FindingCode::DhcpAddressRefused, reason))
    }

    /// Brings the next renewal forward to shortly after `now`.
    pub(crate) fn renew_soon(&mut self, now: Timestamp) {
        let soon = Timestamp(now.0.saturating_add(MIN_RETRY_MS));
        self.next = Some(self.next.map_or(soon, |next| next.min(soon)));
    }

    /// Schedules a confirmation. A lease that was just granted waits briefly, so that a flapping link causes no flood.
    pub(super) fn doubt(&mut self, now: Timestamp) {
        let at = now.max(Timestamp(self.lease.since.min(now).0.saturating_add(MIN_RETRY_MS)));
        self.next = Some(self.next.map_or(at, |next| next.min(at)));
        self.doubted_since = Some(now);
    }

    /// Returns whether it is time to renew. That is also the case if the clock was set back, which leaves the renewal
    /// further away than it is ever scheduled.
    pub(crate) fn is_due(&self, now: Timestamp) -> bool {
        self.next.is_some_and(|next| next <= now || next.0 - now.0 > self.max_delay_ms())
    }

    /// Returns the time until the lease is due, which is [`Duration::MAX`] if it is infinite.
    pub(super) fn delay(&self, now: Timestamp) -> Duration {
        if self.is_due(now) {
            return Duration::ZERO;
        }
        self.next.map_or(Duration::MAX, |next| Duration::from_millis(next.0 - now.0))
    }

    fn max_delay_ms(&self) -> u64 {
        (u64::from(self.lease.renew_after) * 1000).max(EXPIRED_RETRY_MS)
    }

    /// Returns whether the lease was resumed without a server, and no server has confirmed it yet.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.lease.renew_after == 0
    }

    /// Returns whether 87.5% of the lease time has passed, after which any server may reply (T2, RFC 2131 section
    /// 4.4.5).
    pub(crate) fn should_rebind(&self, now: Timestamp) -> bool {
        let rebind_at = self.lease.since.0.saturating_add(u64::from(self.lease.seconds) * 875);
        self.lease.expires_at().is_some() && now.0 >= rebind_at
    }

    /// Schedules a retry after a failed renewal.
    ///
    /// The delay is half the remaining lease time (RFC 2131 section 4.4.5), or fixed if the lease is no longer valid.
    pub(crate) fn postpone(&mut self, now: Timestamp) {
        let left = self.lease.expires_at().map_or(0, |end| end.0.saturating_sub(now.0));
        let delay = if left == 0 || self.problem.is_some() { EXPIRED_RETRY_MS } else { (left / 2).max(MIN_RETRY_MS) };
        let limit = if self.is_unconfirmed() {
            MIN_RETRY_MS
        } else if let Some(since) = self.doubted_since {
            (now.0.saturating_sub(since.0) / 4).clamp(MIN_RETRY_MS, EXPIRED_RETRY_MS)
        } else if self.hostname == self.lease.client.hostname {
            self.max_delay_ms()
        } else {
            EXPIRED_RETRY_MS
        };
        self.next = Some(Timestamp(now.0.saturating_add(delay.min(limit))));
    }
}

#[cfg(test)]
mod tests {
    use model::{LeaseClient, MacAddr};

    use super::*;

    fn lease(seconds: u32) -> Lease {
        let mac = MacAddr([2, 0, 0, 0, 0, 1]);
        Lease {
            client: LeaseClient::new(mac, mac),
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
    fn retry_delay_shrinks_as_expiry_approaches() {
        let mut held = HeldLease::new(lease(120));
        let mut attempts = Vec::new();
        while attempts.len() < 6 {
            let now = held.next.unwrap();
            assert!(held.is_due(now));
            assert!(!held.is_due(Timestamp(now.0 - 1)));
            attempts.push(((now.0 - 1_000_000) / 1000, held.should_rebind(now)));
            held.postpone(now);
        }
        assert_eq!(attempts, [(60, false), (90, false), (105, true), (115, true), (125, true), (185, true)]);
    }

    #[test]
    fn lease_is_due_once_after_clock_is_set_back() {
        let mut held = HeldLease::new(lease(3600));
        assert!(!held.is_due(held.lease.since));
        assert_eq!(held.delay(Timestamp(0)), Duration::ZERO);
        held.postpone(Timestamp(0));
        assert!(!held.is_due(Timestamp(0)));
        assert!(held.is_due(Timestamp(1_800_000)));
    }

    #[test]
    fn very_short_and_infinite_leases_do_not_cause_rapid_renewals() {
        assert_eq!(HeldLease::new(lease(1)).next, Some(Timestamp(1_010_000)));
        let held = HeldLease::new(lease(Lease::FOREVER));
        assert!(held.next.is_none());
        assert!(!held.should_rebind(Timestamp(u64::MAX)));
    }
}
