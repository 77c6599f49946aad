//! The limits that apply to all connections of one client together.
//!
//! A connection that the client has lost keeps its watches until a ping fails. A host uses one connection at a time, so
//! the one that reaches a limit on watches closes the others.

use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

use super::session;
use crate::etcd::grpc::Status;

const MAX_CONNECTIONS: usize = 4;
const MAX_REVIEWS: usize = 16;
/// A host has two watches, for the engine and the directory.
const MAX_WATCHES: usize = 8;
/// The number of prefixes in all watches. A host needs about five for each network that it uses.
const MAX_PREFIXES: usize = 32_768;
/// The bytes that a client can write at once, which is enough to attach about 10,000 containers.
const BURST_BYTES: u64 = 32 << 20;
const BYTES_PER_SECOND: u64 = 16 << 10;
/// The size of etcd's data at which budgets stop growing. It is a quarter of etcd's default quota.
const CROWDED_BYTES: u64 = 512 << 20;
/// The total size of the large watch responses that are held for a client. One that exceeds it is held alone.
const RESPONSE_BYTES: u32 = 64 << 20;
/// Responses up to this size never wait. The number of watches limits them.
const SMALL_RESPONSE_BYTES: u32 = 512 << 10;

pub(super) struct Account {
    /// Oldest first.
    connections: Mutex<Vec<Weak<TcpStream>>>,
    pub(super) reviews: Arc<Semaphore>,
    pub(super) listing: Mutex<()>,
    watches: Arc<Semaphore>,
    prefixes: Arc<Semaphore>,
    responses: Arc<Semaphore>,
    pub(super) budget: Mutex<Budget>,
}

impl Default for Account {
    fn default() -> Self {
        Self {
            connections: Mutex::default(),
            reviews: Arc::new(Semaphore::new(MAX_REVIEWS)),
            listing: Mutex::default(),
            watches: Arc::new(Semaphore::new(MAX_WATCHES)),
            prefixes: Arc::new(Semaphore::new(MAX_PREFIXES)),
            responses: Arc::new(Semaphore::new(RESPONSE_BYTES as usize)),
            budget: Mutex::new(Budget { bytes: BURST_BYTES, refilled: Instant::now() }),
        }
    }
}

impl Account {
    /// Counts a watch of the connection `own` until the result is dropped.
    pub(super) fn add_watch(&self, own: &Weak<TcpStream>) -> Result<OwnedSemaphorePermit, Status> {
        self.take(&self.watches, own, "this host has too many watches")
    }

    /// Counts a prefix that the connection `own` watches until the result is dropped.
    pub(super) fn add_prefix(&self, own: &Weak<TcpStream>) -> Result<OwnedSemaphorePermit, Status> {
        self.take(&self.prefixes, own, "this host watches too many prefixes")
    }

    /// Takes one of `slots`. A failure is final only if no other connection can release one.
    fn take(
        &self,
        slots: &Arc<Semaphore>,
        own: &Weak<TcpStream>,
        reason: &str,
    ) -> Result<OwnedSemaphorePermit, Status> {
        // This comes first, because a connection can end right after it has caused a failure.
        let others = self.other_connections(own);
        if let Ok(permit) = Arc::clone(slots).try_acquire_owned() {
            return Ok(permit);
        }
        if others.is_empty() {
            return Err(session::denied(reason));
        }

        close(&others);
        Err(session::unavailable(reason))
    }

    fn other_connections(&self, own: &Weak<TcpStream>) -> Vec<Arc<TcpStream>> {
        self.connections.lock().iter().filter(|other| !other.ptr_eq(own)).filter_map(Weak::upgrade).collect()
    }

    /// Waits until there is room for a response of `bytes`, and counts it until the result is dropped.
    pub(super) async fn reserve(
        &self,
        own: &Weak<TcpStream>,
        bytes: u32,
    ) -> Result<Option<OwnedSemaphorePermit>, AcquireError> {
        if bytes <= SMALL_RESPONSE_BYTES {
            return Ok(None);
        }

        let bytes = bytes.min(RESPONSE_BYTES);
        if let Ok(permit) = Arc::clone(&self.responses).try_acquire_many_owned(bytes) {
            return Ok(Some(permit));
        }

        close(&self.other_connections(own));
        Arc::clone(&self.responses).acquire_many_owned(bytes).await.map(Some)
    }

    /// Counts a connection until the result is dropped. If there is no room, closes the oldest one, which the client
    /// has probably lost.
    pub(super) fn add_connection(&self, socket: TcpStream) -> Arc<TcpStream> {
        let mut connections = self.connections.lock();
        connections.retain(|socket| socket.strong_count() > 0);
        if connections.len() >= MAX_CONNECTIONS
            && let Some(oldest) = connections.remove(0).upgrade()
        {
            close(&[oldest]);
        }

        let socket = Arc::new(socket);
        connections.push(Arc::downgrade(&socket));
        socket
    }
}

fn close(connections: &[Arc<TcpStream>]) {
    for socket in connections {
        let _ = socket.shutdown(Shutdown::Both);
    }
}

/// A token bucket for writes, which is not refilled while the store is crowded. A client that tries to fill the store
/// therefore stops far below the quota, while the others still have their budgets.
pub(super) struct Budget {
    bytes: u64,
    refilled: Instant,
}

impl Budget {
    /// Returns whether a refill is worth the request for the size of the store.
    pub(super) fn needs_refill(&self, now: Instant) -> bool {
        self.bytes < BURST_BYTES / 2 && now.duration_since(self.refilled) >= Duration::from_secs(1)
    }

    pub(super) fn refill(&mut self, now: Instant, store_bytes: u64) {
        if store_bytes < CROWDED_BYTES {
            let earned = now.duration_since(self.refilled).as_secs().saturating_mul(BYTES_PER_SECOND);
            self.bytes = self.bytes.saturating_add(earned).min(BURST_BYTES);
        }
        self.refilled = now;
    }

    /// Takes `bytes` from the budget, and returns whether it had them.
    pub(super) fn spend(&mut self, bytes: u64) -> bool {
        let Some(rest) = self.bytes.checked_sub(bytes) else { return false };
        self.bytes = rest;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn try_reserve(account: &Account, bytes: u32) -> Poll<Option<OwnedSemaphorePermit>> {
        let own = Weak::new();
        let reservation = std::pin::pin!(account.reserve(&own, bytes));
        reservation.poll(&mut Context::from_waker(Waker::noop())).map(Result::unwrap)
    }

    #[test]
    fn only_large_responses_wait_for_memory() {
        let account = Account::default();
        let largest = try_reserve(&account, u32::MAX);
        assert!(largest.is_ready());
        assert!(try_reserve(&account, SMALL_RESPONSE_BYTES).is_ready());
        assert!(try_reserve(&account, SMALL_RESPONSE_BYTES + 1).is_pending());

        drop(largest);
        assert!(try_reserve(&account, RESPONSE_BYTES).is_ready());
    }

    #[test]
    fn response_that_must_wait_closes_the_other_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let account = Account::default();
        let other = account.add_connection(TcpStream::connect(listener.local_addr().unwrap()).unwrap());

        let _unread = try_reserve(&account, RESPONSE_BYTES);
        other.as_ref().write_all(b"open").unwrap();

        assert!(try_reserve(&account, RESPONSE_BYTES).is_pending());
        other.as_ref().write_all(b"closed").unwrap_err();
    }

    #[test]
    fn budget_grows_up_to_the_burst_unless_the_store_is_crowded() {
        for (seconds, store_bytes, expected) in
            [(2, 0, 2 * BYTES_PER_SECOND), (86_400, CROWDED_BYTES - 1, BURST_BYTES), (86_400, CROWDED_BYTES, 0)]
        {
            let mut budget = Budget { bytes: 0, refilled: Instant::now() };
            let later = budget.refilled + Duration::from_secs(seconds);
            assert!(budget.needs_refill(later));

            budget.refill(later, store_bytes);
            assert!(budget.spend(expected));
            assert!(!budget.spend(1));
        }
    }
}
