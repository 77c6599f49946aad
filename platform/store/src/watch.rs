//! Watches, which stream the changes under a key prefix.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::Error;

/// A change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The key that changed.
    pub key: String,
    /// Whether the key was set or deleted.
    pub kind: EventKind,
    /// The revision of the transaction that made the change.
    pub revision: u64,
}

/// The type of change made to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// The key was set to this value.
    Put(Vec<u8>),
    /// The key was deleted or its lease expired.
    Delete,
}

/// The changes that one transaction made under a watched prefix, in order. Backends without
/// [`every_change`](crate::Capabilities::every_change) may combine several transactions in one batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The revision from which to resume the watch after this batch.
    pub revision: u64,
    /// The changes in this batch. Never empty.
    pub events: Vec<Event>,
}

/// The backend-specific source of batches for a [`Watch`].
pub trait Feed: Send {
    /// Waits for the next batch. Returns `Ok(None)` if `timeout` elapses. A timeout of `None` waits indefinitely.
    fn next(&mut self, timeout: Option<Duration>) -> Result<Option<Batch>, Error>;

    /// Returns when the feed lost its connection, or `None` if it is connected.
    fn disconnected_since(&self) -> Option<Instant> {
        None
    }

    /// Returns a handle for adding prefixes, if the backend supports that. See [`Watch::scope`].
    fn scope(&self) -> Option<Arc<dyn Scope>> {
        None
    }
}

/// The set of prefixes covered by a watch. It can be extended while another thread reads the watch.
pub trait Scope: fmt::Debug + Send + Sync {
    /// Extends the watch to changes under `prefix` after revision `after`, which comes from a
    /// [`list`](crate::Store::list). Prefixes must not overlap, or the watch may fail or repeat changes.
    fn add(&self, prefix: &str, after: u64);
}

/// Receives the changes under a prefix in revision order. Dropping it cancels the watch.
///
/// Errors are permanent. [`Error::Compacted`] means that changes were discarded before they could be delivered, and
/// [`Error::Closed`] that the store was closed.
pub struct Watch {
    feed: Box<dyn Feed>,
    ended: Option<Error>,
}

impl Watch {
    /// Returns a handle for adding prefixes, or `None` if the backend lacks
    /// [`several_prefixes`](crate::Capabilities::several_prefixes).
    ///
    /// Revision order holds only per prefix: a newly added prefix can deliver changes older than ones already received.
    pub fn scope(&self) -> Option<Arc<dyn Scope>> {
        self.feed.scope()
    }

    /// Creates a watch that reads from `feed`.
    pub fn new(feed: impl Feed + 'static) -> Watch {
        Watch { feed: Box::new(feed), ended: None }
    }

    /// Blocks until the next batch arrives.
    ///
    /// # Errors
    /// Fails if the watch has ended, as when the store was closed.
    pub fn recv(&mut self) -> Result<Batch, Error> {
        loop {
            if let Some(batch) = self.next_within(None)? {
                return Ok(batch);
            }
        }
    }

    /// Waits for the next batch. Returns `None` if `timeout` elapses first.
    ///
    /// # Errors
    /// Fails if the watch has ended, as when the store was closed.
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<Batch>, Error> {
        self.next_within(Some(timeout))
    }

    /// Returns the next batch without blocking, or `None` if none is ready.
    ///
    /// # Errors
    /// Fails if the watch has ended, as when the store was closed.
    pub fn try_recv(&mut self) -> Result<Option<Batch>, Error> {
        self.next_within(Some(Duration::ZERO))
    }

    /// Returns when the watch lost its connection, or `None` if it is connected or has ended. A disconnected watch
    /// resumes automatically from its last revision.
    pub fn disconnected_since(&self) -> Option<Instant> {
        if self.ended.is_some() { None } else { self.feed.disconnected_since() }
    }

    fn next_within(&mut self, timeout: Option<Duration>) -> Result<Option<Batch>, Error> {
        if let Some(error) = &self.ended {
            return Err(error.clone());
        }

        let result = self.feed.next(timeout);
        if let Err(error) = &result {
            self.ended = Some(error.clone());
        }
        result
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("ended", &self.ended).finish_non_exhaustive()
    }
}
