//! Background threads that end with the engine that they serve.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::Error;

/// A running thread. Dropping this asks the thread to stop, and waits for it.
pub(crate) struct Worker(Option<(Sender<()>, JoinHandle<()>)>);

impl Worker {
    /// Starts `work`, which must return once [`wait_for_stop`] returns `true` for its argument.
    pub(crate) fn start(name: &str, work: impl FnOnce(&Receiver<()>) + Send + 'static) -> Result<Self, Error> {
        let (stop, stopped) = channel();
        let started = std::thread::Builder::new().name(name.into()).spawn(move || work(&stopped));
        let thread = started.map_err(|source| Error::Server { operation: "start a thread", source })?;
        Ok(Self(Some((stop, thread))))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let Some((stop, thread)) = self.0.take() else { return };
        drop(stop);
        if thread.join().is_err() {
            tracing::error!("background thread panicked");
        }
    }
}

/// Waits up to `wait` for a stop request, and returns whether there was one.
pub(crate) fn wait_for_stop(stopped: &Receiver<()>, wait: Duration) -> bool {
    !matches!(stopped.recv_timeout(wait), Err(RecvTimeoutError::Timeout))
}
