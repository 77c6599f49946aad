//! Group commit for the embedded store.
//!
//! Each durable commit costs a disk flush regardless of its size, so transactions that arrive during one commit are
//! batched into the next. They are evaluated in order, with the same result as separate commits.
//!
//! Only the writer thread commits, which lets a commit overlap the submitter's own work.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ::redb::Database;

use super::Shared;
use super::apply::{self, Applied};
use super::file::{self, Opener};
use super::queue::{Queue, Wakeup};
use super::reopen::Handle;
use crate::{LeaseId, Responder, Txn};

/// Delay before another attempt to reopen a failed store or to delete the keys of an expired lease.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A queued write and the channel for its result.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) work: Work,
    /// Receives the result. `None` for a lease expiration, which has no caller.
    pub(super) responder: Option<Responder>,
}

#[derive(Debug)]
pub(super) enum Work {
    Txn(Txn),
    /// Deletes the keys of a lease that is marked as expiring.
    ExpireLease(LeaseId),
}

pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) reopen: Opener,
}

/// A failed attempt to commit a batch.
pub(super) struct Failure {
    pub(super) reason: String,
    /// The batch's results, if it failed late enough that it may still have been persisted.
    pub(super) uncertain: Option<Applied>,
}

impl Writer {
    /// Runs the writer thread until `queue` is closed and drained.
    pub(super) fn run(mut self, queue: &Queue) {
        while queue.sleep(self.sleep_timeout()) == Wakeup::Work {
            let due = self.shared.leases.due(Instant::now());
            let mut jobs: Vec<Job> =
                due.into_iter().map(|lease| Job { work: Work::ExpireLease(lease), responder: None }).collect();
            jobs.extend(queue.take());
            if jobs.is_empty() {
                self.reopen_if_closed();
            } else {
                self.commit(jobs);
            }
        }
        self.close();
    }

    fn close(&self) {
        self.shared.history.close();
        let handle = std::mem::replace(&mut *self.shared.database.write(), Handle::failed("the store is closed"));
        let Handle::Open(database) = handle else { return };

        if let Err(error) = database.close() {
            // No data is lost, because every commit was already durable.
            tracing::warn!(store = self.shared.name, %error, "failed to close the store");
        }
    }

    fn sleep_timeout(&self) -> Duration {
        const MAX_SLEEP: Duration = Duration::from_hours(1);
        let next = self.shared.leases.next_deadline();
        let until = next.map_or(MAX_SLEEP, |at| at.saturating_duration_since(Instant::now()));
        if self.shared.database.read().writable().is_ok() { until } else { until.min(RETRY_DELAY) }
    }

    /// Commits a batch and sends each job its result.
    fn commit(&mut self, jobs: Vec<Job>) {
        let (works, responders): (Vec<Work>, Vec<Option<Responder>>) =
            jobs.into_iter().map(|job| (job.work, job.responder)).unzip();
        let expiring: Vec<LeaseId> = works
            .iter()
            .filter_map(|work| if let Work::ExpireLease(lease) = work { Some(*lease) } else { None })
            .collect();

        self.reopen_if_closed();
        let written = match self.write(works) {
            Ok(applied) => Ok(applied),
            Err(failure) => self.resolve_failure(failure),
        };

        match written {
            Ok(applied) => {
                self.shared.leases.remove(&expiring);
                // Publish before responding, so that a caller's change is already in its watches when `wait` returns.
                self.shared.history.publish(applied.batches);
                for (responder, outcome) in responders.into_iter().zip(applied.results) {
                    if let Some(responder) = responder {
                        responder.send(outcome);
                    }
                }
            }
            Err(error) => {
                self.shared.leases.postpone(&expiring, Instant::now() + RETRY_DELAY);
                tracing::warn!(store = self.shared.name, %error, transactions = responders.len(), "failed to commit");
                for responder in responders.into_iter().flatten() {
                    responder.send(Err(error.clone()));
                }
            }
        }
    }

    fn write(&self, works: Vec<Work>) -> Result<Applied, Failure> {
        let failure = |reason| Failure { reason, uncertain: None };
        let handle = self.shared.database.read();
        let database = handle.writable().map_err(failure)?;
        file::catch_panic(|| self.write_to(database, works)).map_err(failure)?
    }

    fn write_to(&self, database: &Database, works: Vec<Work>) -> Result<Applied, Failure> {
        let not_applied = |error: ::redb::Error| Failure { reason: error.to_string(), uncertain: None };
        let txn = database.begin_write().map_err(|error| not_applied(error.into()))?;
        let applied = apply::apply(&txn, works, &self.shared.leases).map_err(not_applied)?;
        if applied.batches.is_empty() {
            // Every transaction was rejected or changed nothing, so there is nothing to persist.
            txn.abort().map_err(|error| not_applied(error.into()))?;
            return Ok(applied);
        }

        if let Err(error) = txn.commit() {
            return Err(Failure { reason: error.to_string(), uncertain: Some(applied) });
        }

        self.count(&applied);
        Ok(applied)
    }

    pub(super) fn count(&self, applied: &Applied) {
        let mut stats = self.shared.stats.lock();
        let carried = applied.batches.len() as u64;
        stats.commits += 1;
        stats.transactions += carried;
        stats.largest = stats.largest.max(carried);
    }
}
