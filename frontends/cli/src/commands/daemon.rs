//! `trunkline daemon` and `trunkline docker-relay`.

use std::path::Path;

use ::daemon::{Config, Flags, RelayFlags};

use crate::error::Error;

/// Runs the daemon until it receives a shutdown signal.
pub(crate) fn run(flags: &Flags, socket: Option<&Path>) -> Result<u8, Error> {
    let config = Config::load(flags, socket, |name| std::env::var(name).ok());
    let Err(error) = config.and_then(|config| ::daemon::run(&config)) else { return Ok(0) };

    ::daemon::serve_startup_error(&error.to_string());
    if let Some(hint) = kernel::too_old("Trunkline", (5, 10)) {
        let source = std::io::Error::other(format!("{error}{hint}"));
        return Err(Error::Process { operation: "run the daemon".into(), source });
    }
    Err(error.into())
}

/// Runs the relay for the daemon at `socket` until it receives a shutdown signal.
pub(crate) fn run_relay(flags: &RelayFlags, socket: &Path) -> Result<u8, Error> {
    ::daemon::run_relay(flags, socket)?;
    Ok(0)
}
