//! The report that the DNS server (`trunkline dns`) sends to the daemon whenever its counters have changed.
//!
//! The report has a fixed size, so that an unprivileged process cannot inflate the daemon's metrics.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The upper bounds of the latency buckets, in seconds. Resolvers usually give up after 5 seconds.
pub const LATENCY_BUCKETS: [f64; 11] = [0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0];

/// The DNS server's counters since it started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The queries that the server handled by itself.
    pub local: Outcomes,
    /// The queries that the server forwarded.
    pub forwarded: Outcomes,
    /// The time that forwarded queries took.
    pub latency: Latency,
    /// The number of queries and connections that exceeded a client's quota.
    pub throttled: u64,
    /// The number of queries sent to upstream servers. One forwarded query can go to several.
    pub upstream_queries: u64,
    /// The number of those queries that got an error, or no response in time.
    pub upstream_failures: u64,
    /// The upstream servers that have stopped responding.
    pub unresponsive: Vec<SocketAddr>,
}

impl Report {
    /// The maximum length of [`Self::unresponsive`].
    pub const MAX_SERVERS: usize = 16;
}

/// Numbers of queries, by the response that the client got.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcomes {
    /// The response had records.
    pub answer: u64,
    /// The name exists, but has no records of the requested type.
    pub nodata: u64,
    /// The name does not exist.
    pub nxdomain: u64,
    /// The client must repeat the query over TCP.
    pub truncated: u64,
    /// The response was an error, such as SERVFAIL or REFUSED.
    pub failure: u64,
    /// No response was sent.
    pub dropped: u64,
}

/// A histogram of durations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Latency {
    /// The number of durations in each of the [`LATENCY_BUCKETS`] (not cumulative), and then the number above them.
    pub buckets: [u64; LATENCY_BUCKETS.len() + 1],
    /// The sum of all durations, in microseconds.
    pub sum_micros: u64,
}

impl Latency {
    /// Adds a duration.
    pub fn observe(&mut self, duration: Duration) {
        let bucket = LATENCY_BUCKETS.partition_point(|bound| *bound < duration.as_secs_f64());
        self.buckets[bucket] += 1;

        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.sum_micros = self.sum_micros.saturating_add(micros);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_bounds_are_inclusive() {
        let mut latency = Latency::default();
        for millis in [1, 2, 5000, 9000] {
            latency.observe(Duration::from_millis(millis));
        }
        assert_eq!(latency, Latency { buckets: [1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1], sum_micros: 14_003_000 });
    }
}
