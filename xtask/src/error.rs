//! The errors of all xtask commands.

use std::path::{Path, PathBuf};
use std::process::ExitStatus;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("failed to start {program}: {source}")]
    Start { program: String, source: std::io::Error },
    #[error("`{command}` failed ({status})")]
    Failed { command: String, status: ExitStatus },
    #[error("failed to {operation} {}: {source}", path.display())]
    File { operation: &'static str, path: PathBuf, source: std::io::Error },
    #[error("unexpected result from {program}: {reason}")]
    UnexpectedOutput { program: &'static str, reason: String },
    #[error(
        "this command needs root because it {reason}\n\
         hint: run it as root or as a user with sudo; a container also needs `docker run --privileged`"
    )]
    NotRoot { reason: &'static str },
    #[error(
        "this command needs Debian or Ubuntu because it installs packages with apt\n\
         hint: use a Debian container from `docker run --privileged`; `cargo xtask dist` builds on any distribution"
    )]
    NotDebian,
    #[error(
        "this command needs to create network namespaces ({reason})\n\
         hint: use a physical or virtual machine, or start the container with `docker run --privileged`"
    )]
    NoNamespaces { reason: String },
    #[error(
        "rootless containers need user namespaces, which this machine restricts ({reason})\n\
         hint: on Ubuntu, allow them with `sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0`"
    )]
    NoUserNamespaces { reason: String },
    #[error(
        "this command needs Node.js 26 or later, with npm, because it builds or checks the web page\n\
         hint: install it from https://nodejs.org/en/download"
    )]
    NoNode,
    #[error("failed to download Consul from Debian 11: {0}\nhint: try again later, or put any `consul` on PATH")]
    NoConsul(Box<Error>),
    #[error("failed to install {name}: {source}\nhint: try again later, or put `{name}` on PATH")]
    NoTool { name: &'static str, source: Box<Error> },
    #[error("the package is installed, but the daemon does not respond\nhint: see `journalctl -u trunkline`")]
    DaemonNotRunning,
    #[error("`apt-get {arguments}` failed:\n{log}")]
    Apt { arguments: String, log: String },
    #[error(
        "failed to install the latest Docker and Podman from Debian sid: {0}\n\
         hint: sid changes daily and is sometimes uninstallable, so this is probably not a Trunkline bug. Try again \
         later, or run all other tests with `cargo xtask test --extended --skip-latest-runtimes`"
    )]
    Sid(Box<Error>),
    #[error("no Debian cloud kernel {series} found: {reason}")]
    NoKernel { series: String, reason: String },
    #[error("the virtual machine failed to boot. Last console output:\n{console}")]
    Boot { console: String },
    #[error("the virtual machine stopped while the command was running. Last console output:\n{console}")]
    Died { console: String },
    #[error("the command timed out after {seconds} s. Last console output:\n{console}")]
    TimeLimit { seconds: u64, console: String },
    #[error("failed to stop the processes {}, which do not react to SIGKILL", pids.join(", "))]
    Unkillable { pids: Vec<String> },
    /// An invalid argument that clap cannot detect.
    #[error("{0}")]
    Usage(String),
    #[error("the following project rules are violated:\n{}", violations.join("\n"))]
    Rules { violations: Vec<String> },
}

impl Error {
    /// Returns 2 for a usage error, 124 for a timeout, 125 for a virtual machine failure, and 1 otherwise.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Error::Usage(_) => 2,
            Error::TimeLimit { .. } => 124,
            Error::Boot { .. } | Error::Died { .. } | Error::NoKernel { .. } => 125,
            _ => 1,
        }
    }

    /// Returns a `map_err` closure that reports "failed to OPERATION PATH".
    pub(crate) fn file(operation: &'static str, path: impl AsRef<Path>) -> impl FnOnce(std::io::Error) -> Error {
        let path = path.as_ref().to_owned();
        move |source| Error::File { operation, path, source }
    }
}
