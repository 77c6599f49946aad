//! Finds, reaps and kills the descendants of this process.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};

use crate::error::Error;

/// How long killed processes may take to exit. One that is frozen or stuck in the kernel never does.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits for `child`, and meanwhile reaps inherited orphans as init would, so that tests see them disappear.
pub(super) fn reap_until_exit(child: Pid) -> io::Result<ExitStatus> {
    loop {
        if let Some((pid, status)) = retry_on_intr(|| wait(WaitOptions::empty()))?
            && pid == child
        {
            return Ok(ExitStatus::from_raw(status.as_raw()));
        }
    }
}

/// Kills all descendants of this process, which must be a subreaper, and waits until they are gone.
pub(super) fn kill_descendants() -> Result<(), Error> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    // This fails once no child is left.
    while let Ok(exited) = wait(WaitOptions::NOHANG) {
        if exited.is_some() {
            continue;
        }
        if Instant::now() > deadline {
            return Err(Error::Unkillable { pids: descendants(getpid()).iter().map(Pid::to_string).collect() });
        }
        signal_descendants(Signal::KILL);
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Sends a signal to each descendant that this process has permission to signal.
pub(super) fn signal_descendants(signal: Signal) {
    for pid in descendants(getpid()) {
        let _ = kill_process(pid, signal);
    }
}

fn descendants(parent: Pid) -> Vec<Pid> {
    let mut found = Vec::new();
    for thread in fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten() {
        let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        for child in children.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
            found.push(child);
            found.extend(descendants(child));
        }
    }
    found
}
