//! Starts, wakes and stops the engine's background threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use kernel::CloseGuard;
use parking_lot::{Condvar, Mutex};

use crate::Error;

/// The engine's background threads and their shutdown signal.
#[derive(Debug)]
pub(crate) struct Threads {
    pub(crate) signal: Arc<Signal>,
    running: Mutex<Running>,
}

/// Wakes periodic background threads early, for new work or for shutdown.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    state: Mutex<SignalState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct SignalState {
    stopping: bool,
    /// Number of calls to [`Signal::wake`] so far.
    wakes: u64,
}

impl Signal {
    fn change(&self, change: impl FnOnce(&mut SignalState)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }

    /// Wakes all waiting threads so that they check for work immediately.
    pub(crate) fn wake(&self) {
        self.change(|state| state.wakes += 1);
    }

    /// Returns the wakeup count. Read it before checking for work and pass it to [`Self::wait`] to avoid a lost wakeup.
    pub(crate) fn wakes(&self) -> u64 {
        self.state.lock().wakes
    }

    /// Blocks until `timeout` elapses or the wakeup count differs from `wakes`. Returns `false` on shutdown.
    pub(crate) fn wait(&self, wakes: u64, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| !state.stopping && state.wakes == wakes, timeout);
        !state.stopping
    }
}

#[derive(Debug)]
struct Running {
    /// Closes the kernel event stream when dropped, which unblocks the thread that reads it.
    kernel_events: Option<CloseGuard>,
    handles: Vec<JoinHandle<()>>,
}

impl Threads {
    pub(crate) fn new(kernel_events: CloseGuard) -> Self {
        let running = Running { kernel_events: Some(kernel_events), handles: Vec::new() };
        Self { signal: Arc::default(), running: Mutex::new(running) }
    }

    /// Returns whether shutdown was requested. Background threads poll this.
    pub(crate) fn is_stopping(&self) -> bool {
        self.signal.state.lock().stopping
    }

    /// Signals all threads to exit, without waiting for them.
    pub(crate) fn stop(&self) {
        self.signal.change(|state| state.stopping = true);
        drop(self.running.lock().kernel_events.take());
    }

    /// Waits for all threads to exit.
    pub(crate) fn join(&self) {
        let threads = std::mem::take(&mut self.running.lock().handles);
        for thread in threads {
            let name = thread.thread().name().unwrap_or_default().to_owned();
            if thread.join().is_err() {
                tracing::error!(name, "background thread panicked");
            }
        }
    }

    /// Starts a named thread that [`Self::join`] waits for.
    pub(crate) fn spawn(&self, name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Error> {
        let handle = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(work)
            .map_err(|error| Error::Internal(format!("failed to start thread {name}: {error}")))?;
        self.running.lock().handles.push(handle);
        Ok(())
    }
}

/// Calls `work` for all `items` at once, and returns the results in the same order. An item whose thread cannot be
/// started or panics yields `None`.
pub(crate) fn concurrently<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<Option<R>> {
    let name = std::thread::current().name().unwrap_or_default().to_owned();
    let work = &work;
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for item in items {
            threads.push(std::thread::Builder::new().name(name.clone()).spawn_scoped(scope, move || work(item)));
        }
        threads.into_iter().map(|thread| thread.ok()?.join().ok()).collect()
    })
}

/// Calls `work` for `items` in order, on at most `limit` threads, until a call returns something.
pub(crate) fn find_concurrently<T: Sync, R: Send>(
    items: &[T],
    limit: usize,
    work: impl Fn(&T) -> Option<R> + Sync,
) -> Option<R> {
    let next = AtomicUsize::new(0);
    let results = concurrently(&items[..items.len().min(limit)], |_| {
        while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Some(found) = work(item) {
                next.store(items.len(), Ordering::Relaxed);
                return Some(found);
            }
        }
        None
    });
    results.into_iter().find_map(Option::flatten)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn search_covers_all_items_with_few_threads() {
        let items: Vec<u32> = (0..200).collect();
        let calls = Mutex::new(Vec::new());
        let found = find_concurrently(&items, 4, |item| {
            calls.lock().push(std::thread::current().id());
            (*item == 199).then_some(*item)
        });
        assert_eq!(found, Some(199));

        let calls = calls.into_inner();
        assert_eq!(calls.len(), items.len());
        assert!(calls.into_iter().collect::<HashSet<_>>().len() <= 4);
    }
}
