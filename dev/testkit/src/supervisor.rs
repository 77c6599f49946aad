//! Supervises a process that signals readiness with sd_notify(3), and captures its log.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, kill_process, pidfd_open, waitid};

use crate::error::log_tail;
use crate::{Error, Host};

/// How long a starting process may stay silent. It is long enough for Docker in an emulated machine.
const START_TIMEOUT: Timespec = Timespec { tv_sec: 300, tv_nsec: 0 };

/// A restartable process on a test host that signals readiness with sd_notify(3).
pub(crate) struct Supervisor<'h> {
    host: &'h Host,
    program: PathBuf,
    /// The directory for the log file and the notification socket.
    directory: PathBuf,
    child: Option<Child>,
}

impl<'h> Supervisor<'h> {
    /// Creates a handle without starting the process.
    pub(crate) fn new(host: &'h Host, program: &Path, directory: &Path) -> Self {
        Self { host, program: program.to_owned(), directory: directory.to_owned(), child: None }
    }

    pub(crate) fn host(&self) -> &'h Host {
        self.host
    }

    pub(crate) fn program(&self) -> &Path {
        &self.program
    }

    /// Replaces the binary for subsequent launches.
    pub(crate) fn set_program(&mut self, program: &Path) {
        program.clone_into(&mut self.program);
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.directory.join("log")
    }

    /// Spawns `command` and waits until it signals readiness. Fails if it exits first, or takes too long.
    pub(crate) fn launch(&mut self, mut command: Command) -> Result<(), Error> {
        let notify = self.directory.join("notify");
        let _ = fs::remove_file(&notify);
        let ready = UnixDatagram::bind(&notify).map_err(Error::io("bind the readiness notification socket"))?;
        let log = OpenOptions::new().create(true).append(true).open(self.log_path());
        let log = log.map_err(Error::io("open the daemon log"))?;
        let errors = log.try_clone().map_err(Error::io("open the daemon log"))?;
        command.env("NOTIFY_SOCKET", &notify).stdin(Stdio::null()).stdout(log).stderr(errors);
        let process = Pid::from_child(self.child.insert(self.host.spawn(command)?));
        match wait_until_ready(&ready, process)? {
            Start::Ready => Ok(()),
            Start::Exited => {
                let status = self.reap()?;
                Err(self.exit_error(status))
            }
            Start::TimedOut => {
                self.terminate(Signal::KILL)?;
                let log = log_tail(&self.log());
                Err(Error::NotReady { program: self.program.clone(), host: self.host.name().to_owned(), log })
            }
        }
    }

    /// Sends `signal` and waits for the process to exit.
    pub(crate) fn terminate(&mut self, signal: Signal) -> Result<ExitStatus, Error> {
        if let Some(child) = &self.child {
            // The child has not been reaped, so its PID cannot have been reused.
            kill_process(Pid::from_child(child), signal).map_err(Error::io("stop the daemon"))?;
        }
        self.reap()
    }

    fn reap(&mut self) -> Result<ExitStatus, Error> {
        let not_running = || io::Error::from_raw_os_error(libc::ESRCH);
        let mut child = self.child.take().ok_or_else(not_running).map_err(Error::io("stop the daemon"))?;
        child.wait().map_err(Error::io("wait for the daemon"))
    }

    /// Returns the PID, or `None` if the process is stopped.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns the log output so far.
    pub(crate) fn log(&self) -> String {
        fs::read(self.log_path()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// Returns an error if the process has exited although it was not stopped. It is left for [`Self::terminate`].
    pub(crate) fn ensure_not_crashed(&self) -> Result<(), Error> {
        let Some(child) = &self.child else { return Ok(()) };
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let Ok(Some(exit)) = waitid(WaitId::Pid(Pid::from_child(child)), options) else { return Ok(()) };
        // wait(2) has the signal in the low byte, and the exit code in the next.
        let status = exit.terminating_signal().unwrap_or(0) | (exit.exit_status().unwrap_or(0) << 8);
        Err(self.exit_error(ExitStatus::from_raw(status)))
    }

    /// Builds an error from the exit status and the last log lines.
    pub(crate) fn exit_error(&self, status: ExitStatus) -> Error {
        let log = log_tail(&self.log());
        Error::DaemonExited { program: self.program.clone(), host: self.host.name().to_owned(), status, log }
    }
}

/// How the start of a process has ended.
enum Start {
    Ready,
    Exited,
    TimedOut,
}

/// Waits for `READY=1`.
fn wait_until_ready(ready: &UnixDatagram, process: Pid) -> Result<Start, Error> {
    let process = pidfd_open(process, PidfdFlags::empty()).map_err(Error::io("monitor the daemon"))?;
    let mut message = [0; 4096];
    loop {
        let mut events = [PollFd::new(ready, PollFlags::IN), PollFd::new(&process, PollFlags::IN)];
        match poll(&mut events, Some(&START_TIMEOUT)) {
            Err(rustix::io::Errno::INTR) => continue,
            other => other.map_err(Error::io("wait for the daemon"))?,
        };
        // Check the socket first, because the process may have signaled readiness and then exited.
        if !events[0].revents().is_empty() {
            let length = ready.recv(&mut message).map_err(Error::io("wait for the daemon"))?;
            if message[..length].split(|byte| *byte == b'\n').any(|line| line == b"READY=1") {
                return Ok(Start::Ready);
            }
        } else if !events[1].revents().is_empty() {
            return Ok(Start::Exited);
        } else {
            return Ok(Start::TimedOut);
        }
    }
}
