//! What keeps the name server from starting, or ends it.

use std::{io, path::PathBuf};

/// A name server that cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The copy of the names, or its directory.
    #[error(
        "failed to {operation} {}: {source}; hint: make the directory writable by this user, or use a different \
         --state-dir",
        path.display()
    )]
    Io {
        /// What was tried.
        operation: &'static str,
        /// On what.
        path: PathBuf,
        /// The kernel's reason.
        source: io::Error,
    },
    /// Threads, signals or the event loop.
    #[error("failed to {operation}: {source}")]
    Start {
        /// What was tried.
        operation: &'static str,
        /// The kernel's reason.
        source: io::Error,
    },
}
