//! The error type of this crate.

use std::io;
use std::path::PathBuf;

/// An error from creating or using a test network. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The process lacks the capabilities to create namespaces.
    #[error(
        "failed to create a network namespace: {reason}; hint: run as root, and start a container with --privileged"
    )]
    NotPermitted {
        /// The underlying OS error.
        reason: io::Error,
    },
    /// The kernel rejected an rtnetlink request.
    #[error("failed to {op}: {reason}")]
    Refused {
        /// The failed operation, including the names of its objects.
        op: String,
        /// The kernel's error message, including any extended acknowledgment.
        reason: String,
        /// The errno that the kernel returned.
        errno: i32,
    },
    /// An interface does not exist.
    #[error("interface {link} not found on host {host}")]
    NoLink {
        /// The name of the test host.
        host: String,
        /// The name of the missing interface.
        link: String,
    },
    /// A system call or file operation failed.
    #[error("failed to {op}: {source}")]
    Io {
        /// The failed operation.
        op: String,
        /// The underlying OS error.
        source: io::Error,
    },
    /// A binary could not be started, usually because it is not installed.
    #[error("failed to run {program} on {host}: {source}")]
    Program {
        /// The name or path of the binary.
        program: String,
        /// The name of the test host.
        host: String,
        /// The underlying OS error.
        source: io::Error,
    },
    /// A command exited unsuccessfully.
    #[error("`{command}` on {host} failed ({status}): {stderr}")]
    Failed {
        /// The command with its arguments.
        command: String,
        /// The name of the test host.
        host: String,
        /// The command's exit status.
        status: std::process::ExitStatus,
        /// The command's error output, joined into one line.
        stderr: String,
    },
    /// An IP address or prefix could not be parsed.
    #[error("{text:?} is not a valid {expected}")]
    Syntax {
        /// The invalid input.
        text: String,
        /// A description of the expected format.
        expected: &'static str,
    },
    /// A daemon or server exited unexpectedly.
    #[error("daemon {program} on {host} exited ({status}): {log}", program = .program.display())]
    DaemonExited {
        /// The path of the binary.
        program: PathBuf,
        /// The name of the test host.
        host: String,
        /// The daemon's exit status.
        status: std::process::ExitStatus,
        /// The last log lines, joined into one line.
        log: String,
    },
    /// A server did not become ready in time.
    #[error("timed out waiting for {program} to start on {host}: {log}", program = .program.display())]
    NotReady {
        /// The path of the binary.
        program: PathBuf,
        /// The name of the test host.
        host: String,
        /// The last log lines, joined into one line.
        log: String,
    },
    /// No loopback address is free for a server.
    #[error("no free loopback address for the test server")]
    NoAddress,
    /// The binary under test was not found.
    #[error(
        "{variable} does not point to a binary; hint: run `cargo xtask test`, or build the binary and set \
         the variable to its path"
    )]
    NoProgram {
        /// The environment variable that should contain the binary's path.
        variable: &'static str,
    },
    /// A packet capture stopped because its interface went down or was deleted.
    #[error("packet capture on {link} of {host} stopped: {source}")]
    CaptureEnded {
        /// The name of the host or switch.
        host: String,
        /// The name of the captured interface.
        link: String,
        /// The underlying OS error.
        source: io::Error,
    },
}

impl Error {
    pub(crate) fn io<E: Into<io::Error>>(op: impl Into<String>) -> impl FnOnce(E) -> Self {
        let op = op.into();
        move |source| Self::Io { op, source: source.into() }
    }

    /// Returns the errno, or `None` if the error did not come from the kernel.
    pub fn errno(&self) -> Option<i32> {
        match self {
            Self::Refused { errno, .. } => Some(*errno),
            Self::Io { source, .. } | Self::NotPermitted { reason: source } | Self::CaptureEnded { source, .. } => {
                source.raw_os_error()
            }
            _ => None,
        }
    }
}

/// Joins the last lines of a log into one, for an error message.
pub(crate) fn log_tail(log: &str) -> String {
    const LINES: usize = 8;
    let lines: Vec<_> = log.lines().filter(|line| !line.is_empty()).collect();
    lines[lines.len().saturating_sub(LINES)..].join("; ")
}
