//! The engine's threads, and their end.

use crate::Error;
use kernel::CloseGuard;
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// The threads that work for an engine.
#[derive(Debug)]
pub(crate) struct Threads {
    pub(crate) signal: Arc<Signal>,
    running: Mutex<Running>,
}

/// What wakes up threads that wait for their next turn. They have it without the engine, which must not live on for
/// those who wait.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    state: Mutex<SignalState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct SignalState {
    /// The threads are to end.
    stopping: bool,
    /// How often they were woken up.
    wakes: u64,
}

impl Signal {
    fn change(&self, change: impl FnOnce(&mut SignalState)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }

    /// Something was asked for that need not wait for a thread's next turn.
    pub(crate) fn wake(&self) {
        self.change(|state| state.wakes += 1);
    }

    /// How often the threads were woken up: for one that is about to look what there is to do, and to wait then.
    pub(crate) fn wakes(&self) -> u64 {
        self.state.lock().wakes
    }

    /// Waits so long, or until somebody has woken the threads up more often than `wakes`. False: they are to end.
    pub(crate) fn wait(&self, wakes: u64, most: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| !state.stopping && state.wakes == wakes, most);
        !state.stopping
    }
}

#[derive(Debug)]
struct Running {
    /// Ends the kernel's events, which one of them waits for.
    hearing: Option<CloseGuard>,
    handles: Vec<JoinHandle<()>>,
}

impl Threads {
    pub(crate) fn new(hearing: CloseGuard) -> Self {
        let running = Running { hearing: Some(hearing), handles: Vec::new() };
        Self { signal: Arc::default(), running: Mutex::new(running) }
    }

    /// Whether they are to end: each looks now and then.
    pub(crate) fn is_stopping(&self) -> bool {
        self.signal.state.lock().stopping
    }

    /// Tells them to end.
    pub(crate) fn stop(&self) {
        self.signal.change(|state| state.stopping = true);
        drop(self.running.lock().hearing.take());
    }

    /// Waits for their end.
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
        let started = std::thread::Builder::new().name(name.to_owned()).spawn(work);
        let handle = started.map_err(|error| Error::Internal(format!("failed to start thread {name}: {error}")))?;
        self.running.lock().handles.push(handle);
        Ok(())
    }
}
