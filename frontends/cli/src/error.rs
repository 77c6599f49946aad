//! CLI errors and their exit codes.

use std::io;
use std::path::PathBuf;

use model::ErrorCode;

/// An error from a CLI command. Each message is a single line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The daemon rejected the request or is unreachable.
    #[error(transparent)]
    Client(#[from] api::ClientError),
    /// The command needs the privileged API socket, but the user can only access the public one.
    #[error("permission denied on {}; hint: run the command with sudo", socket.display())]
    NeedsRoot { socket: PathBuf },
    /// The daemon exited with an error.
    #[error(transparent)]
    Daemon(#[from] ::daemon::Error),
    /// The DNS server exited with an error.
    #[error(transparent)]
    Dns(#[from] ::dns::Error),
    /// The web server exited with an error.
    #[error(transparent)]
    Web(#[from] ::web::Error),
    /// Writing to standard output failed.
    #[error("failed to write output: {0}")]
    Output(#[from] io::Error),
    /// An argument was accepted by clap but failed the command's own validation.
    #[error("invalid {what} {text:?}: {expected}")]
    Value {
        /// Name of the argument.
        what: &'static str,
        /// The rejected value.
        text: String,
        /// Description of the valid values.
        expected: String,
    },
    /// A container's option is invalid.
    #[error(transparent)]
    Option(#[from] model::Error),
    /// A file system operation failed.
    #[error("failed to {operation} {}: {source}", path.display())]
    File { operation: &'static str, path: PathBuf, source: io::Error },
    /// The output file already exists.
    #[error("{} already exists; hint: remove it or choose another file name", path.display())]
    Exists { path: PathBuf },
    /// Starting, signaling or waiting for a process failed, or its namespaces could not be entered.
    #[error("failed to {operation}: {source}")]
    Process { operation: String, source: io::Error },
    /// The sandbox process failed to set up its namespaces and reported this message.
    #[error("{0}")]
    Preparation(String),
    /// The command does not exist.
    #[error("failed to run {command}: command not found; hint: specify a program on this host, not an image")]
    CommandNotFound { command: String },
    /// The command exists but cannot be executed.
    #[error("failed to run {command}: {reason}")]
    CommandNotExecutable { command: String, reason: String },
    /// The sandbox's process is not running.
    #[error("container {name} is not running; hint: {hint}")]
    NotRunning { name: String, hint: &'static str },
    /// An argument of `stats` matches nothing.
    #[error("container or network {name} not found; hint: list them with `trunkline endpoint ls`")]
    NoSuchTarget { name: String },
    /// An argument of `policy inspect` matches nothing.
    #[error("policy {name} not found; hint: list policies with `trunkline policy ls`")]
    NoSuchPolicy { name: String },
    /// A policy file is invalid.
    #[error("{}: {source}", path.display())]
    InvalidPolicy { path: PathBuf, source: policy::ParseError },
    /// A change to the policies was stored, but some hosts did not confirm it.
    #[error(
        "the change is stored, but {failed} of {all} hosts did not confirm that it is in force; hint: see the warning \
         about each host; one that is unreachable enforces the change once its daemon can reach the store"
    )]
    NotInForce { failed: usize, all: usize },
    /// The sandbox has no log file.
    #[error("container {name} has no log because it was started without --detach")]
    NoLog { name: String },
    /// The sandbox's process did not exit after SIGKILL.
    #[error("container {name} did not exit within {seconds}s of SIGKILL: process {pid} is blocked in the kernel")]
    KillTimeout { name: String, pid: u32, seconds: u64 },
    /// A summary of multiple errors that have already been printed.
    #[error("{failed} of {all} operations failed")]
    Multiple { failed: usize, all: usize },
    /// `peers --check` found differences between the kernel and the store.
    #[error(
        "{drifted} of {all} peers of network {network} differ from the store; hint: the daemon normally repairs this \
         within seconds; if it does not, see its log"
    )]
    Drift { network: String, drifted: usize, all: usize },
    /// Direct access to a store failed.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// The command needs a shared store, but none is configured.
    #[error("no shared store is configured; hint: specify one with --store etcd://HOST:PORT or consul://HOST:PORT")]
    NoSharedStore,
    /// A store import was rejected or interrupted.
    #[error("failed to import: {reason}")]
    Import { reason: String },
    /// `install` would have to overwrite a file that it did not create.
    #[error("{} already exists and was not created by Trunkline; hint: move or remove it first", path.display())]
    UnmanagedFile { path: PathBuf },
    /// `install` could not find a plugin binary.
    #[error("{name} not found in {directories}; hint: specify its directory with --lib DIR")]
    NoPlugin {
        name: &'static str,
        /// The directories that were searched.
        directories: String,
    },
    /// The daemon accepted a cluster command, but could not complete it.
    #[error("{}", .0.message)]
    Switch(model::cluster::SwitchError),
    /// The user did not confirm `cluster recover`.
    #[error("recovery was not confirmed; hint: power off the old voters, then answer yes or pass --yes")]
    NotConfirmed,
    /// The daemon did not accept a request in time.
    #[error(
        "the daemon did not respond within {seconds} seconds; hint: at boot, it waits until the network is online, \
         so check the router and the cable, and otherwise the daemon's log"
    )]
    NoResponse { seconds: u64 },
    /// The daemon is running, but did not send the result of `check` in time.
    #[error(
        "the daemon is running, but sent no result within {seconds} seconds; hint: check this host's load and the \
         daemon's log, and try again"
    )]
    NoResult { seconds: u64 },
    /// `setup`, `expose` or `network migrate` cannot continue.
    #[error("{message}")]
    Setup { code: ErrorCode, message: String },
    /// `setup` found a problem with the LAN. The message has the finding's code.
    #[error("{}", .0.message())]
    Fault(Box<model::view::Finding>),
    /// `setup` or `network migrate` received the signal with this number.
    #[error("interrupted")]
    Interrupted { signal: i32 },
    /// `check` found this number of problems.
    #[error("check found {}", crate::text::count(*.0, "problem"))]
    Problems(usize),
}

impl Error {
    /// Returns the stable code, or `None` if the message needs none, as a summary of earlier failures does.
    fn error_code(&self) -> Option<ErrorCode> {
        Some(match self {
            Self::Client(error) => error.code(),
            Self::Daemon(error) => error.code(),
            Self::Store(error) => engine::store_error_code(error),
            Self::NeedsRoot { .. } => ErrorCode::PermissionDenied,
            Self::Switch(error) => error.code,
            Self::Setup { code, .. } => *code,
            Self::Value { .. } | Self::Option(_) | Self::NoLog { .. } | Self::NotConfirmed | Self::NoSharedStore => {
                ErrorCode::InvalidArgument
            }
            Self::Dns(_) | Self::Output(_) | Self::File { .. } | Self::Process { .. } | Self::NoPlugin { .. } => {
                ErrorCode::IoError
            }
            Self::NoResponse { .. } | Self::NoResult { .. } => ErrorCode::DaemonUnreachable,
            Self::Web(_) => ErrorCode::IoError,
            Self::Exists { .. } | Self::UnmanagedFile { .. } => ErrorCode::FileExists,
            Self::Preparation(_) | Self::CommandNotFound { .. } | Self::CommandNotExecutable { .. } => {
                ErrorCode::CommandFailed
            }
            Self::NoSuchTarget { .. } => ErrorCode::EndpointNotFound,
            Self::NoSuchPolicy { .. } => ErrorCode::PolicyNotFound,
            Self::InvalidPolicy { .. } => ErrorCode::InvalidPolicy,
            Self::NotInForce { .. } => ErrorCode::PolicyUnconfirmed,
            Self::NotRunning { .. } => ErrorCode::SandboxNotRunning,
            Self::KillTimeout { .. } => ErrorCode::SandboxRunning,
            Self::Import { .. } => ErrorCode::StoreError,
            Self::Drift { .. } => ErrorCode::CheckFailed,
            Self::Multiple { .. } | Self::Problems(_) => return None,
            Self::Fault(_) | Self::Interrupted { .. } => return None,
        })
    }

    /// Returns the message for standard error, or `None` for a broken output pipe, which is not reported.
    pub(crate) fn line(&self) -> Option<String> {
        match self {
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => None,
            _ => {
                let line = crate::text::one_line(&self.to_string());
                Some(self.error_code().map(|code| code.annotate(&line)).unwrap_or(line))
            }
        }
    }

    /// Returns the process exit code. Codes 126 and 127 follow shell conventions, and clap uses 2 for usage errors.
    pub(crate) fn code(&self) -> u8 {
        match self {
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => 0,
            Self::Interrupted { signal } => u8::try_from(128 + signal).unwrap_or(1),
            Self::CommandNotFound { .. } => 127,
            Self::CommandNotExecutable { .. } => 126,
            _ => 1,
        }
    }

    /// Returns the exit code for `run` and `exec`. As in `docker run`, 125 distinguishes a failure in Trunkline from a
    /// failure of the command.
    pub(crate) fn run_exit_code(&self) -> u8 {
        match self.code() {
            1 => 125,
            code => code,
        }
    }
}
