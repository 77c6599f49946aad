//! The queue of pending writes.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::writer::Job;

/// Maximum number of jobs per commit, which bounds the latency of its first job.
const MAX_BATCH_SIZE: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    /// Wakes the writer thread, which is the only waiter.
    wake: Condvar,
}

#[derive(Debug, Default)]
struct State {
    jobs: VecDeque<Job>,
    /// Set when the writer must recompute its deadlines.
    nudged: bool,
    closed: bool,
}

/// The reason the writer thread woke up.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Wakeup {
    /// Jobs are queued, or a deadline has passed or changed.
    Work,
    /// The queue is closed and empty.
    Shutdown,
}

impl Queue {
    /// Queues a job. Returns `false` if the queue is closed.
    pub(super) fn push(&self, job: Job) -> bool {
        let mut state = self.state.lock();
        if state.closed {
            return false;
        }

        state.jobs.push_back(job);
        drop(state);
        self.wake.notify_one();
        true
    }

    /// Wakes the writer so that it recomputes its deadlines.
    pub(super) fn nudge(&self) {
        self.state.lock().nudged = true;
        self.wake.notify_one();
    }

    /// Stops accepting jobs. Jobs already queued are still committed.
    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        self.wake.notify_one();
    }

    /// Removes and returns the jobs for the next commit.
    pub(super) fn take(&self) -> Vec<Job> {
        let mut state = self.state.lock();
        let count = state.jobs.len().min(MAX_BATCH_SIZE);
        state.jobs.drain(..count).collect()
    }

    /// Blocks until there is work or `timeout` elapses.
    pub(super) fn sleep(&self, timeout: Duration) -> Wakeup {
        let mut state = self.state.lock();
        self.wake.wait_while_for(&mut state, |state| state.jobs.is_empty() && !state.nudged && !state.closed, timeout);
        state.nudged = false;
        if state.closed && state.jobs.is_empty() { Wakeup::Shutdown } else { Wakeup::Work }
    }
}
