//! What can go wrong in a command, and the exit code that tells it.

use model::ErrorCode;
use std::{io, path::PathBuf};

/// A command that failed. Its message is one line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The daemon refused, or is away.
    #[error(transparent)]
    Client(#[from] api::ClientError),
    /// The daemon answers on the socket that everybody may open alone.
    #[error("permission denied on {}; hint: run the command with sudo", socket.display())]
    NeedsRoot {
        /// The API's socket.
        socket: PathBuf,
    },
    /// The daemon could not run.
    #[error(transparent)]
    Daemon(#[from] ::daemon::Error),
    /// The name server could not run.
    #[error(transparent)]
    Dns(#[from] ::dns::Error),
    /// Writing to standard output.
    #[error("failed to write output: {0}")]
    Output(#[from] io::Error),
    /// A value of the command line that only its command can judge.
    #[error("invalid {what} {text:?}: {expected}")]
    Value {
        /// Which.
        what: &'static str,
        /// As written.
        text: String,
        /// What it should be.
        expected: String,
    },
    /// A file, directory or device.
    #[error("failed to {operation} {}: {source}", path.display())]
    File {
        /// What was tried.
        operation: &'static str,
        /// On what.
        path: PathBuf,
        /// The kernel's reason.
        source: io::Error,
    },
    /// A file that is not written over.
    #[error("{} already exists; hint: remove it or choose another file name", path.display())]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// A step in making, joining or ending a process.
    #[error("failed to {operation}: {source}")]
    Process {
        /// What was tried, on what.
        operation: String,
        /// The kernel's reason.
        source: io::Error,
    },
    /// The process of `run` could not prepare its namespaces; its own line.
    #[error("{0}")]
    Preparation(String),
    /// The command does not exist.
    #[error("failed to run {command}: command not found; hint: specify a program on this host, not an image")]
    CommandNotFound {
        /// As written.
        command: String,
    },
    /// The command exists, and cannot be executed.
    #[error("failed to run {command}: {reason}")]
    CommandNotExecutable {
        /// As written.
        command: String,
        /// The kernel's reason.
        reason: String,
    },
    /// A sandbox whose process is not there (any more).
    #[error("sandbox {name} is not running; hint: {remedy}")]
    NotRunning {
        /// Its name.
        name: String,
        /// What to do.
        remedy: &'static str,
    },
    /// A sandbox without a log.
    #[error("sandbox {name} has no log because it was started without --detach")]
    NoLog {
        /// Its name.
        name: String,
    },
    /// A sandbox that did not end when told to.
    #[error("sandbox {name} did not exit within {seconds}s of SIGKILL: process {pid} is blocked in the kernel")]
    Hangs {
        /// Its name.
        name: String,
        /// Its process.
        pid: u32,
        /// How long was waited.
        seconds: u64,
    },
    /// All but the last of several failures have been printed; this is the count.
    #[error("{failed} of {all} operations failed")]
    Several {
        /// How many failed.
        failed: usize,
        /// How many there were.
        all: usize,
    },
    /// `peers --check` found differences.
    #[error(
        "{drifted} of {all} peers of network {network} differ from the store; hint: the daemon normally repairs this \
         within seconds; if it does not, see `journalctl -u trunkline`"
    )]
    Drift {
        /// The overlay.
        network: String,
        /// How many differ.
        drifted: usize,
        /// How many there are.
        all: usize,
    },
    /// `check --peers` found something.
    #[error("{failed} of {all} checks between hosts failed")]
    Underlay {
        /// How many failed.
        failed: usize,
        /// How many there were.
        all: usize,
    },
    /// A store that is opened by the command itself.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// An import that was refused, or broke off.
    #[error("failed to import: {reason}")]
    Import {
        /// The store's reason.
        reason: String,
    },
    /// `install` found something else where a file of its own belongs.
    #[error("{} already exists and was not created by Trunkline; hint: move or remove it first", path.display())]
    InTheWay {
        /// The path.
        path: PathBuf,
    },
    /// `install` without the program that it is to make known.
    #[error("{name} not found in {directories}; hint: specify its directory with --lib DIR")]
    NoPlugin {
        /// The program.
        name: &'static str,
        /// Where it was looked for.
        directories: String,
    },
    /// `check` found something.
    #[error("check found {0} problem{plural}", plural = if *.0 == 1 { "" } else { "s" })]
    Problems(usize),
}

impl Error {
    /// Returns the stable code, or `None` for a summary of failures that were already printed.
    fn error_code(&self) -> Option<ErrorCode> {
        Some(match self {
            Self::Client(error) => error.code(),
            Self::Daemon(error) => error.code(),
            Self::Store(error) => engine::store_error_code(error),
            Self::NeedsRoot { .. } => ErrorCode::PermissionDenied,
            Self::Value { .. } | Self::NoLog { .. } => ErrorCode::InvalidArgument,
            Self::Dns(_) | Self::Output(_) | Self::File { .. } | Self::Process { .. } | Self::NoPlugin { .. } => {
                ErrorCode::IoError
            }
            Self::Exists { .. } | Self::InTheWay { .. } => ErrorCode::FileExists,
            Self::Preparation(_) | Self::CommandNotFound { .. } | Self::CommandNotExecutable { .. } => {
                ErrorCode::CommandFailed
            }
            Self::NotRunning { .. } => ErrorCode::SandboxNotRunning,
            Self::Hangs { .. } => ErrorCode::SandboxRunning,
            Self::Import { .. } => ErrorCode::StoreError,
            Self::Drift { .. } => ErrorCode::CheckFailed,
            Self::Several { .. } | Self::Underlay { .. } | Self::Problems(_) => return None,
        })
    }

    /// The line for standard error; none where the reader of our output has simply gone.
    pub(crate) fn line(&self) -> Option<String> {
        match self {
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => None,
            _ => {
                let line = crate::output::one_line(&self.to_string());
                Some(self.error_code().map(|code| code.annotate(&line)).unwrap_or(line))
            }
        }
    }

    /// The exit code: 126 and 127 as a shell's, otherwise 1. (2, usage, is clap's.)
    pub(crate) fn code(&self) -> u8 {
        match self {
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => 0,
            Self::CommandNotFound { .. } => 127,
            Self::CommandNotExecutable { .. } => 126,
            _ => 1,
        }
    }

    /// The exit code of `run` and `exec`, which is the command's wherever that began: 125 where Trunkline failed, as
    /// `docker run` has it.
    pub(crate) fn code_of_run(&self) -> u8 {
        match self.code() {
            1 => 125,
            code => code,
        }
    }
}
