//! Shows progress while a command waits.

use std::io;
use std::io::IsTerminal;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// Runs `work`. On a terminal, shows `activity` and the elapsed time until it returns.
pub(crate) fn with_progress<T>(activity: &str, work: impl FnOnce() -> T) -> T {
    if !io::stderr().is_terminal() {
        return work();
    }

    let (done, finished) = channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let start = Instant::now();
            while finished.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
                eprint!("\r{activity}... {}s", start.elapsed().as_secs());
            }
            eprint!("\r\x1b[K");
        });

        // Dropping the sender stops the thread, even if `work` panics.
        let _done = done;
        work()
    })
}
