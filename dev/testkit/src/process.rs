//! A server that runs in the background, and says why if it exits.

use std::fs::{self, File};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;

use rustix::process::{Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid};

use crate::error::log_tail;
use crate::{Error, Host, command, wait_for};

/// A background process whose output is kept. It is killed when dropped.
///
/// If it fails by itself, its last lines are printed at once, before any client reports the consequences.
pub struct Process {
    child: Child,
    pidfd: OwnedFd,
    program: PathBuf,
    host: String,
    log: File,
}

impl Process {
    /// Starts a command from [`Host::command`]. It is also killed when this process exits.
    pub fn spawn(host: &Host, command: Command) -> Result<Self, Error> {
        Self::start(host.name(), command, command::spawn)
    }

    /// Starts a command in the namespaces of the calling thread.
    pub fn spawn_here(command: Command) -> Result<Self, Error> {
        Self::start("a test host", command, |mut command| command.spawn())
    }

    fn start(host: &str, mut command: Command, spawn: fn(Command) -> std::io::Result<Child>) -> Result<Self, Error> {
        let log = tempfile::tempfile().map_err(Error::io("create a log"))?;
        let open_log = || log.try_clone().map_err(Error::io("open a log"));
        command.stdin(Stdio::null()).stdout(open_log()?).stderr(open_log()?);

        let program = command.get_program().to_string_lossy().into_owned();
        let failed = |source| Error::Program { program: program.clone(), host: host.to_owned(), source };
        let child = spawn(command).map_err(failed)?;
        let pidfd = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).map_err(Error::io("monitor a server"))?;

        let description = format!("{program} on {host}");
        let watched = pidfd.try_clone().map_err(Error::io("monitor a server"))?;
        let output = open_log()?;
        thread::spawn(move || report_failure(&description, &watched, &output));
        Ok(Self { child, pidfd, program: program.into(), host: host.to_owned(), log })
    }

    /// Waits until `is_ready` returns true. Fails with the end of the log if the process exits first.
    ///
    /// # Panics
    /// Panics after three minutes.
    pub fn wait_until(&mut self, mut is_ready: impl FnMut(&Self) -> bool) -> Result<(), Error> {
        wait_for(&format!("{} on {} is ready", self.program.display(), self.host), || {
            if let Ok(Some(status)) = self.child.try_wait() {
                let log = log_tail(&self.log());
                return Some(Err(Error::DaemonExited {
                    program: self.program.clone(),
                    host: self.host.clone(),
                    status,
                    log,
                }));
            }
            is_ready(self).then_some(Ok(()))
        })
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the standard output and standard error so far.
    pub fn log(&self) -> String {
        read(&self.log)
    }

    /// Asks the process to exit with SIGTERM, and waits until it has.
    pub fn stop(&mut self) -> Result<(), Error> {
        self.signal(Signal::TERM)?;
        self.child.wait().map(drop).map_err(Error::io("wait for a server"))
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<(), Error> {
        pidfd_send_signal(&self.pidfd, signal).map_err(Error::io(format!("signal {}", self.program.display())))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits for a process without reaping it, and prints the end of its log unless it succeeded or was stopped.
fn report_failure(description: &str, pidfd: &OwnedFd, log: &File) {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    let Ok(Some(exit)) = waitid(WaitId::PidFd(pidfd.as_fd()), options) else { return };
    let cause = match (exit.exit_status(), exit.terminating_signal()) {
        (Some(code @ 1..), _) => format!("exit status: {code}"),
        (_, Some(signal)) if ![libc::SIGINT, libc::SIGKILL, libc::SIGTERM].contains(&signal) => {
            format!("signal: {signal}")
        }
        _ => return,
    };
    eprintln!("{description} exited ({cause}): {}", log_tail(&read(log)));
}

/// Opens the log again to read it, because its descriptor shares the offset at which the process writes.
fn read(log: &File) -> String {
    let bytes = fs::read(format!("/proc/self/fd/{}", log.as_raw_fd())).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}
