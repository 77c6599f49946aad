//! Handling of two members that claim the same name.

use std::net::SocketAddr;
use std::time::Duration;

use crate::event::Event;
use crate::serf::Serf;

/// Minimum interval between [`Event::NameTaken`] events.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

impl Serf {
    /// Emits a rate-limited event when another member claims the local name.
    ///
    /// Serf holds a vote and shuts down the loser. This implementation only reports the conflict, because forged votes
    /// would let an attacker shut down any host.
    pub(crate) fn report_name_conflict(&mut self, now: Duration, address: SocketAddr) {
        if self.last_conflict_report.is_none_or(|reported| now.saturating_sub(reported) >= REPORT_INTERVAL) {
            self.last_conflict_report = Some(now);
            self.events.push_back(Event::NameTaken { address });
        }
    }
}
