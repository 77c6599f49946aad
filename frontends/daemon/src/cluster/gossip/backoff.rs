//! Limits how often this host exchanges its full state with hosts that are missing from the gossip cluster.
//!
//! Under overload, many live hosts appear to have failed. Joining each of them would add load and cause more failures.
//! One successful exchange carries the whole member list, so a few attempts at a time are enough.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

/// Maximum number of hosts to join at a time.
const MAX_JOINS: usize = 3;
/// Shortest and longest average delay between rounds of joins.
const DELAYS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(32));

/// The schedule of join attempts.
#[derive(Debug, Default)]
pub(super) struct JoinBackoff {
    delay: Duration,
    next_round: Option<Instant>,
    /// The hosts that were missing at the last call, each with the number of attempts to join it.
    attempts: BTreeMap<String, u32>,
}

impl JoinBackoff {
    /// Returns the `missing` hosts to join now, starting with those that were tried least often.
    ///
    /// A host must be missing in two consecutive calls, because it usually joins by itself. That does not apply if this
    /// host `is_alone`.
    pub(super) fn choose(&mut self, now: Instant, missing: BTreeSet<String>, is_alone: bool) -> Vec<String> {
        let earlier = std::mem::take(&mut self.attempts);
        self.attempts =
            missing.iter().map(|host| (host.clone(), earlier.get(host).copied().unwrap_or_default())).collect();
        if missing.is_empty() {
            // Recover gradually, because an overloaded cluster can look complete for a moment.
            self.delay /= 2;
        }

        let mut chosen: Vec<_> = missing.into_iter().filter(|host| is_alone || earlier.contains_key(host)).collect();
        if chosen.is_empty() || self.next_round.is_some_and(|next| now < next) {
            return Vec::new();
        }

        // Break ties at random, so that hosts do not all join the same one.
        let random = RandomState::new();
        chosen.sort_by_cached_key(|host| (earlier.get(host).copied().unwrap_or_default(), random.hash_one(host)));
        chosen.truncate(MAX_JOINS);
        for host in &chosen {
            *self.attempts.entry(host.clone()).or_default() += 1;
        }

        self.delay = (self.delay * 2).clamp(DELAYS.0, DELAYS.1);
        self.next_round = Some(now + store::jitter(self.delay));
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(count: u16) -> BTreeSet<String> {
        (0..count).map(|port| format!("192.0.2.1:{port}")).collect()
    }

    /// Calls `choose` once per simulated second for ten minutes, and returns all attempts.
    fn attempts(missing: impl Fn(u64) -> BTreeSet<String>) -> Vec<String> {
        let mut backoff = JoinBackoff::default();
        let start = Instant::now();
        let rounds = (0..600).map(|at| backoff.choose(start + Duration::from_secs(at), missing(at), false));
        rounds.inspect(|round| assert!(round.len() <= MAX_JOINS)).flatten().collect()
    }

    #[test]
    fn attempts_do_not_grow_with_missing_hosts() {
        for count in [3, 60] {
            let constant = attempts(|_| hosts(count));
            let flapping = attempts(|at| hosts(if at % 10 == 0 { 0 } else { count }));
            assert!((36..=130).contains(&constant.len()), "{} attempts", constant.len());
            assert!(flapping.len() <= 400, "{} attempts", flapping.len());
        }
    }

    #[test]
    fn every_missing_host_is_tried() {
        assert_eq!(BTreeSet::from_iter(attempts(|_| hosts(30))), hosts(30));
    }

    #[test]
    fn only_a_lone_host_joins_immediately() {
        for (is_alone, expected) in [(true, 2), (false, 0)] {
            assert_eq!(JoinBackoff::default().choose(Instant::now(), hosts(2), is_alone).len(), expected);
        }
    }
}
