//! Progress messages and phase durations, written to stderr.

use std::io::{IsTerminal, stderr};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// The interval at which a running phase reports that it is still running.
const HEARTBEAT: Duration = Duration::from_secs(30);

static FINISHED: Mutex<Vec<(String, Duration)>> = Mutex::new(Vec::new());

/// Prints a line. On a terminal, it replaces the progress bar of a concurrent Cargo.
pub(crate) fn print(line: &str) {
    let erase = if stderr().is_terminal() { "\r\x1b[K" } else { "" };
    eprintln!("{erase}{line}");
}

/// Runs `work` as a named phase and records its duration for [`print_durations`].
pub(crate) fn phase<T>(name: &str, work: impl FnOnce() -> T) -> T {
    print(&format!("==> {name}"));
    let started = Instant::now();
    let result = thread::scope(|scope| {
        let (_running, finished) = channel::<()>();
        scope.spawn(move || {
            while finished.recv_timeout(HEARTBEAT) == Err(RecvTimeoutError::Timeout) {
                print(&format!("==> {name} (running for {})", format_duration(started.elapsed())));
            }
        });
        work()
    });
    FINISHED.lock().unwrap_or_else(PoisonError::into_inner).push((name.to_owned(), started.elapsed()));
    result
}

/// Prints the duration of every finished phase.
pub(crate) fn print_durations(total: Duration) {
    eprintln!("\nPhases (some run concurrently):");
    for (name, duration) in FINISHED.lock().unwrap_or_else(PoisonError::into_inner).iter() {
        eprintln!("{:>9}  {name}", format_duration(*duration));
    }
    eprintln!("{:>9}  Total", format_duration(total));
}

/// Runs two closures concurrently and returns both results.
pub(crate) fn join<A: Send, B>(first: impl FnOnce() -> A + Send, second: impl FnOnce() -> B) -> (A, B) {
    thread::scope(|scope| {
        let first = scope.spawn(first);
        let second = second();
        (first.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), second)
    })
}

fn format_duration(duration: Duration) -> String {
    format!("{}m {:02}s", duration.as_secs() / 60, duration.as_secs() % 60)
}
