//! Spawns the sandbox process, which creates its namespaces and then waits for a start message.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use rustix::termios::isatty;

use super::job::Job;
use crate::error::Error;

/// The first argument that makes this binary run as the sandbox process.
pub(crate) const ROLE: &str = "__sandbox";

/// Sent by the sandbox process once its namespaces are set up.
pub(crate) const READY: &str = "ready";
/// Sent to the sandbox process to start the command.
pub(crate) const GO: &[u8] = b"go\n";

/// The command's standard input, output and error.
#[derive(Debug)]
pub(crate) struct Streams {
    pub(crate) input: Stdio,
    pub(crate) output: Stdio,
    pub(crate) error: Stdio,
}

impl Streams {
    /// Inherits all three streams from this process.
    pub(crate) fn inherited() -> Self {
        Self { input: Stdio::inherit(), output: Stdio::inherit(), error: Stdio::inherit() }
    }

    /// Redirects each stream that is a terminal to `pty`, and inherits the others.
    pub(crate) fn on_terminal(pty: &OwnedFd) -> io::Result<Self> {
        Ok(Self {
            input: redirect(io::stdin().as_fd(), pty)?,
            output: redirect(io::stdout().as_fd(), pty)?,
            error: redirect(io::stderr().as_fd(), pty)?,
        })
    }
}

/// Returns `pty` in place of a `stream` that is a terminal.
fn redirect(stream: BorrowedFd<'_>, pty: &OwnedFd) -> io::Result<Stdio> {
    if isatty(stream) { pty.try_clone().map(Stdio::from) } else { Ok(Stdio::inherit()) }
}

/// A sandbox process that is waiting to execute its command. If this handle is dropped, the process exits instead.
#[derive(Debug)]
pub(crate) struct PendingProcess {
    child: Child,
    control: UnixStream,
}

/// Spawns the sandbox process and waits until its namespaces are ready.
pub(crate) fn launch(job: &Job, command: &[OsString], streams: Streams) -> Result<PendingProcess, Error> {
    let failed = |source| Error::Process { operation: "start the process".into(), source };
    let (control, child_socket) = socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)
        .map_err(|e| failed(e.into()))?;
    // Clear CLOEXEC so that the child inherits the socket. No other process is spawned while it is inheritable.
    fcntl_setfd(&child_socket, FdFlags::empty()).map_err(|error| failed(error.into()))?;

    let setup = serde_json::to_string(&job.setup).map_err(|error| failed(error.into()))?;
    let mut process = self_command();
    process.arg(ROLE).arg(child_socket.as_raw_fd().to_string()).arg(setup).args(command);
    if job.setup.user.is_some() {
        restrict_env(&mut process);
    } else {
        remove_trunkline_env(&mut process);
    }
    for (key, value) in &job.environment {
        match value {
            Some(value) => process.env(key, value),
            None => process.env_remove(key),
        };
    }
    process.stdin(streams.input).stdout(streams.output).stderr(streams.error);

    let child = process.spawn().map_err(failed)?;
    // Close this process's copies of the child's descriptors.
    drop(process);
    drop(child_socket);

    let mut waiting = PendingProcess { child, control: UnixStream::from(control) };
    let message = waiting.read_line().map_err(failed)?;
    match message.as_str() {
        READY => Ok(waiting),
        "" => Err(failed(io::Error::other("the process exited during setup"))),
        reason => Err(Error::Preparation(reason.to_owned())),
    }
}

/// Removes the `TRUNKLINE_*` variables from the command's environment, because they can include the store password.
pub(crate) fn remove_trunkline_env(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"TRUNKLINE_") {
            command.env_remove(name);
        }
    }
}

/// Clears the environment except for `PATH`, `TERM` and the locale, because root's environment can contain secrets.
fn restrict_env(command: &mut Command) {
    command.env_clear();
    for (name, value) in std::env::vars_os() {
        let bytes = name.as_encoded_bytes();
        if matches!(bytes, b"PATH" | b"TERM" | b"LANG" | b"LANGUAGE") || bytes.starts_with(b"LC_") {
            command.env(name, value);
        }
    }
}

/// Returns a command that re-executes this binary, even if its file has been replaced or deleted.
pub(crate) fn self_command() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("trunkline");
    command
}

impl PendingProcess {
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Opens the process's network namespace. The descriptor keeps the namespace alive.
    pub(crate) fn namespace(&self) -> Result<OwnedFd, Error> {
        let path = format!("/proc/{}/ns/net", self.pid());
        let file = std::fs::File::open(&path).map_err(|source| Error::File {
            operation: "open the namespace",
            path: path.into(),
            source,
        })?;
        Ok(file.into())
    }

    /// Starts the command. If the process has already exited, the caller finds out by waiting on the returned child.
    pub(crate) fn start(mut self) -> Child {
        let _ = self.control.write_all(GO);
        self.child
    }

    /// Kills and reaps the process.
    pub(crate) fn abandon(self) {
        let Self { mut child, control } = self;
        drop(control);
        let _ = child.kill();
        let _ = child.wait();
    }

    /// Reads from the control socket up to a newline or EOF.
    fn read_line(&mut self) -> io::Result<String> {
        let mut bytes = Vec::new();
        let mut byte = [0];
        loop {
            let length = self.control.read(&mut byte)?;
            if length == 0 || byte[0] == b'\n' {
                break;
            }
            bytes.push(byte[0]);
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}
