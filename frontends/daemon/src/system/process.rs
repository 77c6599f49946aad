//! Signals, limits and directories, which the daemon and the relay set up alike.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::process::{Resource, Rlimit};
use sd_notify::NotifyState;
use tokio::signal::unix::{SignalKind, signal};

use crate::Error;

/// Returns a `map_err` closure for a failed step of the server's setup.
pub(crate) fn server_error(operation: &'static str) -> impl FnOnce(std::io::Error) -> Error {
    move |source| Error::Server { operation, source }
}

pub(crate) struct Signals {
    term: tokio::signal::unix::Signal,
    int: tokio::signal::unix::Signal,
}

impl Signals {
    pub(crate) fn new() -> std::io::Result<Self> {
        Ok(Self { term: signal(SignalKind::terminate())?, int: signal(SignalKind::interrupt())? })
    }

    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.term.recv() => "SIGTERM",
            _ = self.int.recv() => "SIGINT",
        }
    }
}

/// Sends a state change to systemd, if this process runs under it; see sd_notify(3).
pub(crate) fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}

/// Raises the soft limit on open files to the hard limit. Each detach holds several sockets for a kernel grace
/// period, so 100 concurrent detaches can exceed the usual limit of 1024.
pub(crate) fn raise_fd_limit() {
    let limit = rustix::process::getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = rustix::process::setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
}

/// Creates a directory with the given mode. An existing directory is left unchanged.
pub(crate) fn ensure_directory(path: &Path, mode: u32) -> Result<(), Error> {
    let failed = |operation, source| Error::Io { operation, path: path.into(), source };
    if path.is_dir() {
        return Ok(());
    }

    std::fs::create_dir_all(path).map_err(|error| failed("create directory", error))?;
    std::fs::set_permissions(path, Permissions::from_mode(mode)).map_err(|error| failed("set permissions on", error))
}

/// Returns whether `program` is installed in a directory of `PATH`.
pub(crate) fn is_on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}
