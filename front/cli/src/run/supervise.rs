//! From a waiting process to its exit code.

use super::job::Job;
use super::launch::{self, Streams};
use super::report;
use super::signals::Signals;
use super::terminal::{self, Terminal};
use crate::error::Error;
use api::{Client, call};
use model::view::SandboxView;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::ffi::OsString;
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::Child;

/// Runs the command on our own terminal and streams. It stays in our process group, so that the shell's
/// job control and the terminal's keys mean it: Ctrl-C ends the command, and we tell of it.
///
/// Another user's command gets a terminal of its own in place of ours.
pub(crate) fn foreground(job: &Job, command: &[OsString]) -> Result<u8, Error> {
    let Some(ours) = terminal::ours().filter(|_| job.setup.terminal) else {
        return supervise(job, command, Streams::inherited(), None, |_| {});
    };
    let failed = failed("allocate a pseudo-terminal");
    let opened = Terminal::in_place_of(ours, job.setup.user.as_ref().map(|user| user.uid));
    let (terminal, streams) =
        opened.and_then(|(terminal, theirs)| Ok((terminal, Streams::on_terminal(&theirs)?))).map_err(failed)?;
    supervise(job, command, streams, Some(terminal), |_| {})
}

/// Runs the command; its exit code, 128 + n after signal n. `attached` is called when it is about to begin.
pub(crate) fn supervise(
    job: &Job,
    command: &[OsString],
    streams: Streams,
    mut terminal: Option<Terminal>,
    attached: impl FnOnce(&SandboxView),
) -> Result<u8, Error> {
    let signals = Signals::new().map_err(failed("handle signals"))?;
    // Before there is a process: most often it is the daemon that is not there.
    let mut daemon = Client::connect(&job.socket)?;
    let waiting = launch::launch(job, command, streams)?;
    let mut request = job.request.clone();
    request.pid = waiting.pid();
    let mut attach = || {
        let namespace = waiting.namespace()?;
        Ok::<_, Error>((namespace, daemon.send(&call::create_sandbox(&request))?))
    };
    let (namespace, sandbox) = match attach() {
        Ok(attachment) => attachment,
        Err(error) => {
            waiting.abandon();
            return Err(error);
        }
    };
    drop(daemon);
    attached(&sandbox);
    // Each network's name server knows the names of all networks of who asks.
    let with_names = sandbox.endpoints.iter().find(|endpoint| !endpoint.name_servers.is_empty());
    let name_servers = with_names.filter(|_| job.setup.dns.is_empty()).map(|endpoint| endpoint.name_servers.clone());
    let code = wait(waiting.go(&name_servers.unwrap_or_default()), &signals, terminal.as_mut(), job.setup.session);
    // Our own terminal gets its settings back before anybody is told.
    drop(terminal);
    // The namespace is still held, so that its endpoints are detached and not torn away.
    let code_or_lost = code.as_ref().copied().unwrap_or(1);
    report::ended(&job.socket, &sandbox, code_or_lost);
    drop(namespace);
    if job.request.remove
        && let Some(log) = &job.request.log
    {
        let _ = std::fs::remove_file(log);
    }
    code
}

/// Waits for the end, passing on signals and what the terminal says. The signals of our own terminal have reached the
/// command already, unless it has a session of its own.
fn wait(
    mut child: Child,
    signals: &Signals,
    mut terminal: Option<&mut Terminal>,
    own_session: bool,
) -> Result<u8, Error> {
    let pid = Pid::from_child(&child);
    let process = pidfd_open(pid, PidfdFlags::empty()).map_err(|error| failed("watch the process")(error.into()))?;
    loop {
        let mut fds =
            vec![PollFd::new(&process, PollFlags::IN), PollFd::from_borrowed_fd(signals.descriptor(), PollFlags::IN)];
        let input = std::io::stdin();
        fds.extend(terminal.iter().flat_map(|terminal| terminal.events(input.as_fd())));
        match poll(&mut fds, None) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(failed("wait for the process")(error.into())),
        }
        let ended = !fds[0].revents().is_empty();
        while let Some((signal, from_process)) = signals.next() {
            match &terminal {
                Some(terminal) if signal == Signal::WINCH => terminal.resize(),
                _ if signal != Signal::WINCH && (from_process || own_session) => {
                    let _ = pidfd_send_signal(&process, signal);
                }
                _ => {}
            }
        }
        if let Some(terminal) = terminal.as_mut() {
            if ended {
                terminal.pass_on_the_rest();
            } else {
                terminal.pass_on();
            }
        }
        if ended {
            break;
        }
    }
    let status = child.wait().map_err(failed("wait for the process"))?;
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX))
}

fn failed(operation: &'static str) -> impl FnOnce(std::io::Error) -> Error {
    move |source| Error::Process { operation: operation.into(), source }
}
