//! Queries upstream servers in order, so that a container gets the response that the host's resolver would get.
//!
//! The host waits for each server until its timeout expires. The container uses the same timeout for the whole query,
//! so the next server must be asked earlier. The earlier queries stay open, and a later server's negative response is
//! held back while an earlier server can still answer, because only that server may know a private name.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dns_core::{Outcome, outcome};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::exchange::Target;
use crate::health::Health;
use crate::host::HostResolver;
use crate::stats::Stats;

/// Time that a server gets to respond while it is considered down. It is still asked, so it recovers immediately.
const DOWN_SERVER_DELAY: Duration = Duration::from_millis(100);

/// Time by which a held response precedes the client's timeout.
const CLIENT_MARGIN: Duration = Duration::from_millis(400);

/// The servers to ask for one query, and how long to wait for them.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The servers, each with the state of the servers on its path. A container has its own routes and firewall.
    targets: Vec<(Target, Arc<Health>)>,
    /// The number of leading targets whose negative responses count. The others can only supply an answer.
    trusted: usize,
    /// The resolver's timeout for one attempt.
    timeout: Duration,
    /// Time after which a query to one server is abandoned.
    max_wait: Duration,
}

impl Plan {
    pub(crate) fn new(targets: Vec<(Target, Arc<Health>)>, trusted: usize, host: &HostResolver) -> Self {
        // Give up shortly before the client does, so that it gets an error instead of a timeout.
        let max_wait = host.timeout.max(host.timeout * host.attempts * 4 / 5);
        Self { targets, trusted, timeout: host.timeout, max_wait }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }
}

/// What a forwarded query must do next.
enum Step {
    /// Respond with the negative response, because no earlier target outranks it.
    ReturnNegative,
    AskNext,
    /// Wait for a response, but no longer than the deadline if there is one.
    Wait(Option<Instant>),
}

/// The state of one forwarded query.
struct Failover<'a> {
    plan: &'a Plan,
    query: Arc<[u8]>,
    /// The open queries. Each returns the index of its target, and the response if there was one.
    queries: JoinSet<(usize, Option<Vec<u8>>)>,
    /// The number of targets that have been queried.
    asked: usize,
    /// The time until which each target that has not responded outranks later ones, by the target's index.
    outranks_until: BTreeMap<usize, Instant>,
    /// The time at which to query the next target.
    next_at: Instant,
    /// The most preferred negative response so far, with the index of its target.
    negative: Option<(usize, Vec<u8>)>,
    /// The latest error response, such as REFUSED.
    failure: Option<Vec<u8>>,
    /// The number of targets that sent an error response or none.
    failures: usize,
}

/// Forwards `query`. Returns `None` if no server responds.
pub(crate) async fn forward(plan: &Plan, stats: &Stats, query: Arc<[u8]>) -> Option<Vec<u8>> {
    let mut failover = Failover {
        plan,
        query,
        queries: JoinSet::new(),
        asked: 0,
        outranks_until: BTreeMap::new(),
        next_at: Instant::now(),
        negative: None,
        failure: None,
        failures: 0,
    };
    let response = failover.run().await;

    // A target that is still open was too slow, unless it was the last one asked.
    let last_asked = failover.asked.saturating_sub(1);
    let too_slow = failover.outranks_until.range(..last_asked).count();
    stats.count_upstream(failover.asked, failover.failures + too_slow);
    response
}

impl Failover<'_> {
    async fn run(&mut self) -> Option<Vec<u8>> {
        loop {
            let now = Instant::now();
            match self.next_step(now) {
                Step::ReturnNegative => return self.negative.take().map(|(_, response)| response),
                Step::AskNext => self.ask_next(now),
                Step::Wait(deadline) => tokio::select! {
                    Some(Ok((index, response))) = self.queries.join_next() => {
                        if let Some(answer) = self.record(index, response) {
                            return Some(answer);
                        }
                    }
                    () = sleep_until(deadline.unwrap_or(now)), if deadline.is_some() => {}
                    else => return self.failure.take(),
                },
            }
        }
    }

    fn next_step(&self, now: Instant) -> Step {
        if let Some((index, _)) = &self.negative {
            let held_until = self.outranks_until.range(..*index).map(|(_, until)| *until).max();
            return match held_until {
                Some(until) if until > now => Step::Wait(Some(until)),
                _ => Step::ReturnNegative,
            };
        }

        if self.asked == self.plan.targets.len() {
            Step::Wait(None)
        } else if self.next_at > now {
            Step::Wait(Some(self.next_at))
        } else {
            Step::AskNext
        }
    }

    fn ask_next(&mut self, now: Instant) {
        let plan = self.plan;
        let index = self.asked;
        if let Some(previous) = index.checked_sub(1)
            && self.outranks_until.contains_key(&previous)
        {
            let (target, health) = &plan.targets[previous];
            health.probe(target, plan.timeout);
        }

        let (target, health) = plan.targets[index].clone();
        // These delays let a third server answer within one timeout.
        let (delay, outranks_for) = if health.is_down(target.address) {
            (DOWN_SERVER_DELAY, DOWN_SERVER_DELAY)
        } else if index == 0 {
            (plan.timeout / 2, plan.timeout.saturating_sub(CLIENT_MARGIN))
        } else {
            (plan.timeout / 4, (plan.timeout / 2).saturating_sub(CLIENT_MARGIN))
        };
        self.next_at = now + delay;
        self.outranks_until.insert(index, now + outranks_for);
        self.asked += 1;

        let query = Arc::clone(&self.query);
        let max_wait = plan.max_wait;
        self.queries.spawn(async move {
            let result = timeout(max_wait, target.query(&query)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
            if let Err(error) = &result {
                tracing::debug!(server = %target.address, %error, "upstream DNS query failed");
            }
            (index, result.ok())
        });
    }

    /// Records the result of a query. Returns the response if the client can have it immediately.
    fn record(&mut self, index: usize, response: Option<Vec<u8>>) -> Option<Vec<u8>> {
        self.outranks_until.remove(&index);
        if index + 1 == self.asked {
            self.next_at = Instant::now();
        }

        let (target, health) = &self.plan.targets[index];
        let Some(response) = response else {
            self.failures += 1;
            health.probe(target, self.plan.timeout);
            return None;
        };

        health.record_response(target.address);
        match outcome(&response) {
            Outcome::Answer | Outcome::Truncated => return Some(response),
            Outcome::Failure => {
                self.failure = Some(response);
                self.failures += 1;
            }
            Outcome::NoData | Outcome::NxDomain => {
                if index < self.plan.trusted && self.negative.as_ref().is_none_or(|(best, _)| index < *best) {
                    self.negative = Some((index, response));
                }
            }
        }
        None
    }
}
