//! Fencing prevents a transaction whose response was lost from being applied later.
//!
//! A stalled server can hold a request in its buffers and apply it long after the caller has moved on. Every
//! transaction therefore requires that the client's current fence key does not exist. After a lost response, the client
//! creates that key before it sends any other request. From then on the transaction either has been applied or never
//! will be, and a read shows which. The key expires after an hour, when no buffer can still hold the request.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;

use crate::prefix;

/// Lifetime of a fence key.
pub(crate) const FENCE_TTL: Duration = Duration::from_hours(1);

/// The fencing state of one store client.
#[derive(Debug)]
pub(super) struct Fence {
    id: String,
    generation: AtomicU64,
    /// Total number of lost commit responses.
    lost: AtomicU64,
    /// Number of lost responses that are covered by a successfully written fence.
    fenced: AtomicU64,
    setting: Mutex<()>,
}

impl Fence {
    /// Creates the fencing state. `id` must be random so that no two clients share a fence key.
    pub(super) fn new(name: &str, id: u64) -> Fence {
        Fence {
            id: format!("{}{id:016x}", prefix::fence_prefix(name)),
            generation: AtomicU64::new(0),
            lost: AtomicU64::new(0),
            fenced: AtomicU64::new(0),
            setting: Mutex::new(()),
        }
    }

    /// The key that must not exist for a transaction to take effect, relative to the prefix.
    pub(super) fn key(&self) -> String {
        format!("{}/{}", self.id, self.generation.load(Ordering::Acquire))
    }

    /// Records that the response to a commit was lost.
    pub(super) fn record_lost_response(&self) {
        self.lost.fetch_add(1, Ordering::AcqRel);
    }

    /// Waits until a fence covers every response lost so far. The first caller writes the fence with `set`. If that
    /// fails or is canceled, the next caller tries.
    pub(super) async fn ensure_fenced<E, F: Future<Output = Result<(), E>>>(
        &self,
        set: impl FnOnce(String) -> F,
    ) -> Result<(), E> {
        let lost = self.lost.load(Ordering::Acquire);
        if self.fenced.load(Ordering::Acquire) >= lost {
            return Ok(());
        }

        let _setting = self.setting.lock().await;
        if self.fenced.load(Ordering::Acquire) >= lost {
            return Ok(());
        }

        let covered = self.lost.load(Ordering::Acquire);
        set(self.key()).await?;
        self.generation.fetch_add(1, Ordering::AcqRel);
        self.fenced.store(covered, Ordering::Release);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use tokio::sync::oneshot;

    use super::*;

    fn poll<F: Future>(future: std::pin::Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    /// A fake server that holds each fence request until the test completes it.
    #[derive(Default)]
    struct Server(RefCell<Vec<(String, oneshot::Sender<bool>)>>);

    impl Server {
        async fn set(&self, key: String) -> Result<(), ()> {
            let (sender, receiver) = oneshot::channel();
            self.0.borrow_mut().push((key, sender));
            if receiver.await == Ok(true) { Ok(()) } else { Err(()) }
        }

        fn pending(&self) -> usize {
            self.0.borrow().len()
        }

        fn respond(&self, set: bool) {
            let (_, sender) = self.0.borrow_mut().pop().unwrap();
            sender.send(set).unwrap();
        }
    }

    #[test]
    fn callers_wait_until_fence_is_written() {
        let fence = Fence::new("", 7);
        let server = Server::default();
        assert_eq!(
            poll(pin!(fence.ensure_fenced(|key| server.set(key)))),
            Poll::Ready(Ok(())),
            "no fence is needed before a response is lost"
        );
        let before = fence.key();
        fence.record_lost_response();
        fence.record_lost_response();
        let mut first = pin!(fence.ensure_fenced(|key| server.set(key)));
        let mut second = pin!(fence.ensure_fenced(|key| server.set(key)));
        assert!(poll(first.as_mut()).is_pending());
        assert!(poll(second.as_mut()).is_pending(), "must wait while the fence is being written");
        assert_eq!(server.0.borrow()[0].0, before);
        server.respond(true);
        assert_eq!(poll(first), Poll::Ready(Ok(())));
        assert_eq!(poll(second), Poll::Ready(Ok(())), "one fence must cover both callers");
        assert_eq!(server.pending(), 0);
        assert_ne!(fence.key(), before);
    }

    #[test]
    fn response_lost_during_fencing_requires_another_fence() {
        let fence = Fence::new("", 7);
        let server = Server::default();
        fence.record_lost_response();
        let mut first = pin!(fence.ensure_fenced(|key| server.set(key)));
        assert!(poll(first.as_mut()).is_pending());
        fence.record_lost_response();
        let mut second = pin!(fence.ensure_fenced(|key| server.set(key)));
        assert!(poll(second.as_mut()).is_pending());
        server.respond(true);
        assert_eq!(poll(first), Poll::Ready(Ok(())));
        assert!(poll(second.as_mut()).is_pending());
        server.respond(true);
        assert_eq!(poll(second), Poll::Ready(Ok(())));
    }

    #[test]
    fn next_caller_retries_failed_or_canceled_fence() {
        let fence = Fence::new("", 7);
        let server = Server::default();
        fence.record_lost_response();
        let mut failing = pin!(fence.ensure_fenced(|key| server.set(key)));
        assert!(poll(failing.as_mut()).is_pending());
        server.respond(false);
        assert_eq!(poll(failing), Poll::Ready(Err(())));
        {
            let mut canceled = Box::pin(fence.ensure_fenced(|key| server.set(key)));
            assert!(poll(canceled.as_mut()).is_pending());
        }
        let mut third = pin!(fence.ensure_fenced(|key| server.set(key)));
        assert!(poll(third.as_mut()).is_pending());
        server.respond(true);
        assert_eq!(poll(third), Poll::Ready(Ok(())));
    }
}
