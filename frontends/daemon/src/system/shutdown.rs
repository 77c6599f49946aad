//! Tells a shutdown of the machine from a stop of the daemon.

use std::process::Command;

use model::Timestamp;

/// Returns the time at which the machine began to shut down. Returns `None` if it is running, or has no systemd.
pub(crate) fn began() -> Option<Timestamp> {
    if systemctl(&["is-system-running"])? != "stopping" {
        return None;
    }

    // systemd stops this target before the services that it wants, such as Docker.
    let left = systemctl(&["show", "--value", "--timestamp=unix", "-p", "ActiveExitTimestamp", "multi-user.target"])?;
    // Before version 251, systemd lacks this format. Any stopped container may then have run until the shutdown.
    let seconds: u64 = left.trim_start_matches('@').parse().unwrap_or(0);
    Some(Timestamp(seconds.saturating_mul(1000)))
}

fn systemctl(arguments: &[&str]) -> Option<String> {
    let output = kernel::child::output(Command::new("systemctl").args(arguments), &[], kernel::child::TIMEOUT).ok()?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
