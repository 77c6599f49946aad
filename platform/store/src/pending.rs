//! Handles for transactions in progress.

use std::fmt;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use crate::{Commit, Error};

/// A handle to a submitted transaction. Dropping it does not cancel the transaction.
#[must_use = "call `wait` to find out whether the transaction was committed"]
pub struct Pending(State);

enum State {
    Ready(Result<Commit, Error>),
    Waiting(Receiver<Result<Commit, Error>>),
    Deferred(Box<dyn FnOnce() -> Result<Commit, Error> + Send>),
}

impl Pending {
    /// Creates a handle that is already complete.
    pub fn ready(outcome: Result<Commit, Error>) -> Pending {
        Pending(State::Ready(outcome))
    }

    /// Creates a handle, and the [`Responder`] with which another thread completes it.
    pub fn channel() -> (Responder, Pending) {
        let (sender, receiver) = sync_channel(1);
        (Responder(sender), Pending(State::Waiting(receiver)))
    }

    /// Applies `f` to the result when [`wait`](Self::wait) is called.
    pub fn then(self, f: impl FnOnce(Result<Commit, Error>) -> Result<Commit, Error> + Send + 'static) -> Pending {
        Pending(State::Deferred(Box::new(move || f(self.wait()))))
    }

    /// Blocks until the transaction is durable or has failed.
    pub fn wait(self) -> Result<Commit, Error> {
        match self.0 {
            State::Ready(outcome) => outcome,
            State::Waiting(receiver) => receiver.recv().unwrap_or_else(|_| {
                Err(Error::Unknown {
                    operation: "commit",
                    object: "transaction".to_owned(),
                    reason: "the store shut down before responding".to_owned(),
                })
            }),
            State::Deferred(f) => f(),
        }
    }
}

impl fmt::Debug for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match &self.0 {
            State::Ready(outcome) => return f.debug_tuple("Pending").field(outcome).finish(),
            State::Waiting(_) => "waiting",
            State::Deferred(_) => "deferred",
        };
        f.debug_tuple("Pending").field(&state).finish()
    }
}

/// The sending half of a [`Pending`].
#[derive(Debug)]
pub struct Responder(SyncSender<Result<Commit, Error>>);

impl Responder {
    /// Delivers the result without blocking. The result is discarded if the [`Pending`] was dropped.
    pub fn send(self, outcome: Result<Commit, Error>) {
        let _ = self.0.try_send(outcome);
    }
}
