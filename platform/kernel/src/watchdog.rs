//! Ends a server whose event loop has stopped, so that its supervisor starts another.
//!
//! systemd's watchdog does that for any hang, including a stopped process; see sd_notify(3). OpenRC and the Docker
//! plugin restart only a process that exits, so a thread also aborts this one.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use sd_notify::NotifyState;

/// The longest interval at which a server calls [`Watchdog::feed`].
const INTERVAL: Duration = Duration::from_secs(5);

/// The number of intervals after which the process aborts, which is later than `WatchdogSec` in the units. They are
/// counted, so that a machine that was paused does not look like a hang.
const MAX_MISSED: u32 = 8;

/// A running watchdog, which ends when this value is dropped.
#[derive(Debug)]
pub struct Watchdog {
    beats: mpsc::Sender<()>,
    interval: Duration,
}

impl Watchdog {
    /// Starts the watchdog.
    ///
    /// # Errors
    /// Fails if its thread cannot be started.
    pub fn start() -> io::Result<Self> {
        let (beats, received) = mpsc::channel();
        std::thread::Builder::new().name("watchdog".into()).spawn(move || {
            if stops_beating(&received, INTERVAL) {
                eprintln!("trunkline: exiting because the process has stopped making progress");
                std::process::abort();
            }
        })?;

        let interval = sd_notify::watchdog_enabled().map_or(INTERVAL, |limit| INTERVAL.min(limit / 4));
        Ok(Self { beats, interval })
    }

    /// Returns how often the server must call [`Self::feed`].
    pub fn interval(&self) -> Duration {
        self.interval
    }

    /// Reports that the event loop runs.
    pub fn feed(&self) {
        // Neither can fail in a way that the server could correct.
        let _ = self.beats.send(());
        let _ = sd_notify::notify(&[NotifyState::Watchdog]);
    }
}

/// Blocks until the watchdog is dropped, or returns `true` if it is not fed for [`MAX_MISSED`] intervals.
fn stops_beating(beats: &mpsc::Receiver<()>, interval: Duration) -> bool {
    let mut missed = 0;
    while missed < MAX_MISSED {
        match beats.recv_timeout(interval) {
            Ok(()) => missed = 0,
            Err(RecvTimeoutError::Timeout) => missed += 1,
            Err(RecvTimeoutError::Disconnected) => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_watchdog_that_is_not_fed_expires() {
        let (beats, received) = mpsc::channel();
        beats.send(()).unwrap();
        assert!(stops_beating(&received, Duration::from_millis(1)));
        drop(beats);
        assert!(!stops_beating(&received, Duration::from_millis(1)));
    }
}
