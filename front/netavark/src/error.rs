//! What a plugin refuses, in one line.

use model::ErrorCode;
use std::path::PathBuf;

/// A verb that failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The program's file has none of the drivers' names.
    #[error(
        "failed to determine the driver from the executable name {}; hint: run `trunkline install --podman` to \
         install the plugin as trunkline-macvlan, trunkline-ipvlan and trunkline-overlay",
        program.display()
    )]
    Program {
        /// Its name.
        program: PathBuf,
    },
    /// Not a verb of the plugin API, or without the namespace that it needs.
    #[error("unknown command {given:?}: expected create, setup PATH, teardown PATH or info")]
    Verb {
        /// The arguments.
        given: String,
    },
    /// The document on standard input.
    #[error("failed to parse the {verb} request from netavark: {reason}")]
    Input {
        /// For which verb.
        verb: &'static str,
        /// The parser's or the kernel's reason.
        reason: String,
    },
    /// A network that another driver is to make.
    #[error("network {name} uses driver {given:?}, but this plugin is {driver}")]
    Driver {
        /// The network.
        name: String,
        /// Its driver.
        given: String,
        /// This one.
        driver: &'static str,
    },
    /// Something that Podman can ask for and Trunkline does not do.
    #[error("network {name}: {reason}")]
    Unsupported {
        /// The network.
        name: String,
        /// What, and what to do.
        reason: String,
    },
    /// The daemon refused, or is away.
    #[error(transparent)]
    Daemon(#[from] api::ClientError),
    /// The handlers of signals, or standard output.
    #[error("failed to {operation}: {source}")]
    Process {
        /// What was tried.
        operation: &'static str,
        /// The kernel's reason.
        source: std::io::Error,
    },
}

impl Error {
    /// Returns the stable code of this error.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Program { .. } => ErrorCode::InvalidConfig,
            Self::Verb { .. } | Self::Input { .. } => ErrorCode::InvalidRequest,
            Self::Driver { .. } => ErrorCode::NetworkMismatch,
            Self::Unsupported { .. } => ErrorCode::Unsupported,
            Self::Daemon(error) => error.code(),
            Self::Process { .. } => ErrorCode::IoError,
        }
    }
}
