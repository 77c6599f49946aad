//! Lets the demos that keep running clean up before they exit.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

/// Records Ctrl-C, SIGTERM or a closed terminal, which no longer end the process.
pub(super) struct StopSignal(Arc<AtomicBool>);

impl StopSignal {
    /// How long to sleep between two calls of [`Self::is_received`].
    pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

    pub(super) fn register() -> io::Result<Self> {
        let flag = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, Arc::clone(&flag))?;
        }
        Ok(Self(flag))
    }

    pub(super) fn is_received(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
