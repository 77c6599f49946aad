//! Attaches a sandbox process to its networks and supervises it until it exits.

use std::ffi::OsString;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::Child;

use api::{Client, call};
use model::view::SandboxView;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::job::Job;
use super::launch::{self, PendingProcess, Streams};
use super::report;
use super::resolv_conf::ResolvFile;
use super::signals::Signals;
use super::terminal::{self, Terminal};
use crate::error::Error;

/// Runs the command in the foreground. It shares this process's streams and process group, so job control and Ctrl-C
/// reach it directly.
///
/// A command that runs as another user gets a separate pseudo-terminal instead.
pub(crate) fn foreground(job: &Job, command: &[OsString]) -> Result<u8, Error> {
    if job.setup.terminal
        && let Some(current) = terminal::current()
    {
        let (terminal, streams) =
            open_proxy(job, current).map_err(|error| failed("allocate a pseudo-terminal", error))?;
        return supervise(job, command, streams, Some(terminal), |_| {});
    }
    supervise(job, command, Streams::inherited(), None, |_| {})
}

/// Opens a pseudo-terminal that relays to `current`, and returns it with the command's streams.
fn open_proxy(job: &Job, current: OwnedFd) -> std::io::Result<(Terminal, Streams)> {
    let (terminal, slave) = Terminal::proxy(current, job.setup.user.as_ref().map(|user| user.uid))?;
    Ok((terminal, Streams::on_terminal(&slave)?))
}

/// Runs the command and returns its exit code, or 128 + N if signal N killed it. Calls `attached` just before the
/// command starts.
pub(crate) fn supervise(
    job: &Job,
    command: &[OsString],
    streams: Streams,
    mut terminal: Option<Terminal>,
    attached: impl FnOnce(&SandboxView),
) -> Result<u8, Error> {
    let signals = Signals::new().map_err(|error| failed("handle signals", error))?;
    // Connect before spawning, because an unreachable daemon is the most common failure.
    let mut daemon = Client::connect(&job.socket)?;
    let waiting = launch::launch(job, command, streams)?;

    let (namespace, sandbox) = match attach(job, &waiting, &mut daemon) {
        Ok(attachment) => attachment,
        Err(error) => {
            waiting.abandon();
            return Err(error);
        }
    };
    drop(daemon);

    let code = match ResolvFile::install(job, &sandbox) {
        Ok(_resolv_conf) => {
            attached(&sandbox);
            wait(waiting.start(), &signals, terminal.as_mut(), job.setup.session)
        }
        Err(error) => {
            waiting.abandon();
            Err(failed("write /etc/resolv.conf", error))
        }
    };

    // Restore the terminal settings before reporting the exit.
    drop(terminal);
    // Hold the namespace open during the report so that the daemon can detach its endpoints cleanly.
    let reported_code = code.as_ref().copied().unwrap_or(1);
    report::exited(&job.socket, &sandbox, reported_code);
    drop(namespace);

    if job.request.remove
        && let Some(log) = &job.request.log
    {
        let _ = std::fs::remove_file(log);
    }
    code
}

/// Opens the process's network namespace and has the daemon attach it.
fn attach(job: &Job, process: &PendingProcess, daemon: &mut Client) -> Result<(OwnedFd, SandboxView), Error> {
    let mut request = job.request.clone();
    request.pid = process.pid();
    let namespace = process.namespace()?;
    let sandbox = daemon.send(&call::create_sandbox(&request))?;
    Ok((namespace, sandbox))
}

/// Waits for `child` to exit while forwarding signals and terminal I/O. Terminal-generated signals are forwarded only
/// if the child has its own session, because it otherwise receives them directly.
fn wait(
    mut child: Child,
    signals: &Signals,
    mut terminal: Option<&mut Terminal>,
    own_session: bool,
) -> Result<u8, Error> {
    let pid = Pid::from_child(&child);
    let process = pidfd_open(pid, PidfdFlags::empty()).map_err(|error| failed("watch the process", error.into()))?;
    loop {
        let mut fds =
            vec![PollFd::new(&process, PollFlags::IN), PollFd::from_borrowed_fd(signals.descriptor(), PollFlags::IN)];
        let input = std::io::stdin();
        if let Some(terminal) = &terminal {
            fds.extend(terminal.events(input.as_fd()));
        }
        match poll(&mut fds, None) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(failed("wait for the process", error.into())),
        }
        let exited = !fds[0].revents().is_empty();

        while let Some((signal, from_process)) = signals.next() {
            if signal == Signal::WINCH {
                if let Some(terminal) = &terminal {
                    terminal.resize();
                }
            } else if from_process || own_session {
                let _ = pidfd_send_signal(&process, signal);
            }
        }

        if let Some(terminal) = terminal.as_mut() {
            if exited {
                terminal.drain_output();
            } else {
                terminal.relay();
            }
        }
        if exited {
            break;
        }
    }

    let status = child.wait().map_err(|error| failed("wait for the process", error))?;
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX))
}

fn failed(operation: &str, source: std::io::Error) -> Error {
    Error::Process { operation: operation.into(), source }
}
