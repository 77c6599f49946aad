//! Lifeguard's dynamic suspicion timeout, which shrinks as other nodes confirm the suspicion.

use std::time::Duration;

/// Tracks the timeout and independent confirmations for a suspect node.
#[derive(Debug, Clone)]
pub(crate) struct Suspicion {
    start: Duration,
    min: Duration,
    max: Duration,
    /// Number of confirmations that reduces the timeout to the minimum.
    expected: usize,
    /// Names of the node that raised the suspicion and the nodes that confirmed it.
    from: Vec<Box<str>>,
}

impl Suspicion {
    /// Starts a suspicion raised by the node `from`. If `expected` is 0, the minimum timeout applies immediately.
    pub(crate) fn new(now: Duration, from: &str, expected: usize, min: Duration, max: Duration) -> Self {
        Self { start: now, min, max, expected, from: vec![from.into()] }
    }

    /// Records a confirmation. Returns `false` if it is a duplicate or enough have already been received.
    pub(crate) fn confirm(&mut self, from: &str) -> bool {
        let is_new = self.from.len() <= self.expected && self.from.iter().all(|known| **known != *from);
        if is_new {
            self.from.push(from.into());
        }
        is_new
    }

    /// Returns the time at which the suspect is declared dead.
    pub(crate) fn deadline(&self) -> Duration {
        let confirmed = self.from.len() - 1;
        if self.expected == 0 {
            return self.start + self.min;
        }
        self.start + timeout(confirmed, self.expected, self.min, self.max)
    }
}

/// Computes max − ln(confirmed + 1) / ln(expected + 1) · (max − min), in whole milliseconds and at least `min`.
fn timeout(confirmed: usize, expected: usize, min: Duration, max: Duration) -> Duration {
    let fraction = (confirmed as f64 + 1.0).ln() / (expected as f64 + 1.0).ln();
    let raw = max.as_secs_f64() - fraction * (max.as_secs_f64() - min.as_secs_f64());
    Duration::from_millis((1000.0 * raw).max(0.0) as u64).max(min)
}

/// Returns the minimum suspicion timeout for a cluster of the given size.
pub(crate) fn min_timeout(factor: u32, members: usize, interval: Duration) -> Duration {
    let scale = (members.max(1) as f64).log10().max(1.0);
    interval.mul_f64(f64::from(factor) * scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Uses the cases from memberlist's `TestSuspicion_remainingSuspicionTime`.
    #[test]
    fn timeout_matches_memberlist() {
        for (confirmed, elapsed, remaining) in
            [(0, 0, 30_000), (1, 2000, 14_000), (2, 3000, 4810), (3, 4000, -2000), (4, 5000, -3000)]
        {
            let left = timeout(confirmed, 3, s(2), s(30)).as_millis() as i64 - elapsed;
            assert_eq!(left, remaining, "{confirmed} confirmations");
        }
    }

    /// Uses the cases from memberlist's `TestSuspicionTimeout`.
    #[test]
    fn min_timeout_matches_memberlist() {
        for (members, milliseconds) in [(5, 1000), (10, 1000), (50, 1698), (100, 2000), (500, 2698), (1000, 3000)] {
            assert_eq!(min_timeout(3, members, s(1)).as_millis() / 3, milliseconds, "{members} members");
        }
    }

    #[test]
    fn duplicate_confirmations_are_ignored() {
        let mut suspicion = Suspicion::new(s(10), "me", 2, s(4), s(24));
        assert_eq!(suspicion.deadline(), s(34));
        assert!(!suspicion.confirm("me"));
        assert!(suspicion.confirm("a"));
        assert!(!suspicion.confirm("a"));
        assert!(suspicion.deadline() < s(34));
        assert!(suspicion.confirm("b"));
        assert!(!suspicion.confirm("c"));
        assert_eq!(suspicion.deadline(), s(14));
        assert_eq!(Suspicion::new(s(1), "me", 0, s(4), s(24)).deadline(), s(5));
    }
}
