//! Starts and stops the Docker relay's unit on the running system.

use std::io;
use std::process::Command;

use super::paths::RELAY_UNIT;
use crate::error::Error;
use crate::output;

pub(super) fn start_relay() -> Result<(), Error> {
    systemctl(&["daemon-reload"])?;
    systemctl(&["start", RELAY_UNIT])
}

/// Stops the relay, which removes its sockets from Docker's plugin directory.
pub(super) fn stop_relay() -> Result<(), Error> {
    systemctl(&["daemon-reload"])?;
    systemctl(&["stop", RELAY_UNIT])
}

fn systemctl(args: &[&str]) -> Result<(), Error> {
    let failed = |source| Error::File { operation: "run", path: "systemctl".into(), source };
    let result = kernel::child::output(Command::new("systemctl").args(args), &[], kernel::child::UNIT_TIMEOUT)
        .map_err(failed)?;
    if result.status.success() {
        return Ok(());
    }

    let message = output::one_line(String::from_utf8_lossy(&result.stderr).trim());
    Err(failed(io::Error::other(message)))
}
