//! Counts queries for the daemon's metrics.

use std::time::Duration;

use dns_core::{Outcome, outcome};
use model::traffic::dns::{Outcomes, Report};
use parking_lot::Mutex;

/// The counters since the server started.
#[derive(Debug, Default)]
pub(crate) struct Stats(Mutex<Report>);

impl Stats {
    pub(crate) fn report(&self) -> Report {
        self.0.lock().clone()
    }

    /// Counts a query that was not forwarded.
    pub(crate) fn count_local(&self, response: Option<&[u8]>) {
        count(&mut self.0.lock().local, response);
    }

    /// Counts a forwarded query that took `duration`.
    pub(crate) fn count_forwarded(&self, response: Option<&[u8]>, duration: Duration) {
        let mut report = self.0.lock();
        count(&mut report.forwarded, response);
        report.latency.observe(duration);
    }

    /// Counts a query or connection that exceeded a quota.
    pub(crate) fn count_throttled(&self) {
        self.0.lock().throttled += 1;
    }

    /// Counts the upstream servers that one query was sent to, and those of them that failed.
    pub(crate) fn count_upstream(&self, queries: usize, failures: usize) {
        let mut report = self.0.lock();
        report.upstream_queries += queries as u64;
        report.upstream_failures += failures as u64;
    }
}

fn count(outcomes: &mut Outcomes, response: Option<&[u8]>) {
    let counter = match response.map(outcome) {
        Some(Outcome::Answer) => &mut outcomes.answer,
        Some(Outcome::NoData) => &mut outcomes.nodata,
        Some(Outcome::NxDomain) => &mut outcomes.nxdomain,
        Some(Outcome::Truncated) => &mut outcomes.truncated,
        Some(Outcome::Failure) => &mut outcomes.failure,
        None => &mut outcomes.dropped,
    };
    *counter += 1;
}
