//! Gives each running test its own share of a busy machine.
//!
//! The kernel divides CPU time between sessions first (sched(7), "autogroup"). Each container and service starts a
//! session, so it would otherwise get as much as all tests together. Unlike a cgroup, a session needs no permission.

use std::fs;
use std::os::unix::process::parent_id;
use std::sync::Once;

use rustix::process::{Pid, getpid, setpgid, setsid};

/// Moves this process and its future children to a new session, if cargo-nextest runs it as a single test.
pub(crate) fn start_own_session() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        // A demo must keep its terminal, and a test's child belongs with the test.
        if std::env::var_os("NEXTEST").is_none() || process_group(std::process::id()) != Some(getpid()) {
            return;
        }

        // The leader of a process group cannot start a session, so leave the group first. The session's new group has
        // the same ID as the old one, so the runner's signals still reach the test.
        let Some(runner) = process_group(parent_id()) else { return };
        if setpgid(None, Some(runner)).is_ok() && setsid().is_err() {
            // The test has already started a child, so it stays in the runner's session.
            let _ = setpgid(None, None);
        }
    });
}

/// Returns `None` for the group 0, which the runner has in a virtual machine, and for which rustix's `getpgid` panics.
fn process_group(pid: u32) -> Option<Pid> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, after_name) = stat.rsplit_once(") ")?;
    Pid::from_raw(after_name.split(' ').nth(2)?.parse().ok()?)
}
