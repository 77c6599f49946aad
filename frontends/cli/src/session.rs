//! Connects to the daemon and aggregates errors for commands with multiple targets.

use std::path::{Path, PathBuf};

use api::{Client, call};

use crate::error::Error;

/// The paths of the daemon's privileged and public sockets.
#[derive(Debug, Clone)]
pub(crate) struct Session {
    socket: PathBuf,
    public: PathBuf,
}

impl Session {
    /// Creates a session for `socket`, or for the default socket if it is `None`.
    pub(crate) fn new(socket: Option<PathBuf>) -> Self {
        let socket = socket.unwrap_or_else(|| api::DEFAULT_SOCKET.into());
        // Make the path absolute, because the monitor process uses it after changing its working directory.
        let socket = std::path::absolute(&socket).unwrap_or(socket);

        let public = match std::env::var_os("TRUNKLINE_PUBLIC_SOCKET") {
            Some(path) if !path.is_empty() => PathBuf::from(path),
            _ => socket.with_file_name(api::PUBLIC_SOCKET),
        };
        Self { socket, public }
    }

    /// Returns the path of the privileged API socket.
    pub(crate) fn socket(&self) -> &Path {
        &self.socket
    }

    /// Returns the path of the public socket.
    pub(crate) fn public_socket(&self) -> &Path {
        &self.public
    }

    /// Queries the daemon for its runtime directory.
    pub(crate) fn run_dir(&self) -> Result<PathBuf, Error> {
        let version = self.daemon()?.send(&call::version())?;
        version.run_dir.ok_or_else(|| Error::NeedsRoot { socket: self.socket.clone() })
    }

    /// Connects to the daemon. If access to the privileged socket is denied, falls back to the public socket, where the
    /// daemon rejects requests that require root.
    pub(crate) fn daemon(&self) -> Result<Client, Error> {
        let client = match Client::connect(&self.socket) {
            Err(error) if error.is_forbidden() => Client::connect(&self.public).map_err(|_| error)?,
            connected => connected?,
        };
        Ok(client.require_heartbeat())
    }
}

/// Calls `each` for every name, continuing after failures other than output errors. Fails if any call failed.
pub(crate) fn for_all(names: &[String], mut each: impl FnMut(&str) -> Result<(), Error>) -> Result<u8, Error> {
    let mut errors = Vec::new();
    for name in names {
        match each(name) {
            Ok(()) => {}
            Err(error @ Error::Output(_)) => return Err(error),
            Err(error) => errors.push(error),
        }
    }
    report_errors(errors, names.len())
}

/// Returns a single error unchanged. If there are several, prints each one and returns a summary error.
pub(crate) fn report_errors(mut errors: Vec<Error>, all: usize) -> Result<u8, Error> {
    if errors.len() > 1 {
        for line in errors.iter().filter_map(Error::line) {
            crate::output::print_error(&line);
        }
        return Err(Error::Multiple { failed: errors.len(), all });
    }

    match errors.pop() {
        Some(error) => Err(error),
        None => Ok(0),
    }
}
