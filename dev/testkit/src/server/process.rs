//! Starts, signals and restarts a store server's process.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::ServerLocation;
use crate::error::log_tail;
use crate::{Error, Output, command};

/// The time limit for startup and retries. It is generous because it only guards against hangs.
const DEADLINE: Duration = Duration::from_secs(120);

/// The process and data directory of a [`StoreServer`](super::StoreServer). The process is killed on drop or when this
/// process exits.
pub struct Server<'h> {
    site: ServerLocation<'h>,
    program: PathBuf,
    arguments: Vec<String>,
    directory: TempDir,
    child: Option<Child>,
}

impl<'h> Server<'h> {
    pub(super) fn new(site: ServerLocation<'h>, program: PathBuf) -> Result<Self, Error> {
        let directory = TempDir::with_prefix("trunkline-lab-").map_err(Error::io("create a temporary directory"))?;
        Ok(Self { site, program, arguments: Vec::new(), directory, child: None })
    }

    pub(super) fn site(&self) -> ServerLocation<'h> {
        self.site
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(super) fn set_arguments(&mut self, arguments: Vec<String>) {
        self.arguments = arguments;
    }

    /// Returns the PID, or `None` if the server is stopped.
    pub(super) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Starts the server without waiting for it to become ready.
    pub(super) fn launch(&mut self) -> Result<(), Error> {
        let log = OpenOptions::new().create(true).append(true).open(self.log_path());
        let log = log.map_err(Error::io("open the server log"))?;
        let errors = log.try_clone().map_err(Error::io("open the server log"))?;
        let mut command = self.command(&self.program, &self.arguments);
        command.stdin(Stdio::null()).stdout(log).stderr(errors);
        let program = self.program.display().to_string();
        let child = command::spawn(command).map_err(|source| Error::Program { program, host: self.host(), source })?;
        self.child = Some(child);
        Ok(())
    }

    /// Polls an HTTP path until `ready` accepts the response. Fails on timeout or if the server exits.
    pub(super) fn wait_until(&mut self, port: u16, path: &str, ready: impl Fn(&str) -> bool) -> Result<(), Error> {
        let started = Instant::now();
        while started.elapsed() < DEADLINE {
            if self.get(port, path).is_ok_and(|response| ready(&response)) {
                return Ok(());
            }
            if let Some(child) = &mut self.child
                && let Some(status) = child.try_wait().map_err(Error::io("wait for the server"))?
            {
                self.child = None;
                let program = self.program.clone();
                let host = self.host();
                let log = self.tail();
                return Err(Error::DaemonExited { program, host, status, log });
            }
            sleep(Duration::from_millis(20));
        }
        Err(Error::NotReady { program: self.program.clone(), host: self.host(), log: self.tail() })
    }

    /// Calls `f` until it succeeds or [`DEADLINE`] has elapsed.
    pub(super) fn retry<T>(&self, mut f: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let started = Instant::now();
        loop {
            match f() {
                Err(_) if started.elapsed() < DEADLINE => sleep(Duration::from_millis(200)),
                outcome => return outcome,
            }
        }
    }

    /// Sends an HTTP GET request and returns the response, including its headers.
    pub(super) fn get(&self, port: u16, path: &str) -> io::Result<String> {
        let address = self.site.socket(port);
        let request = || get(address, path);
        match self.site.host {
            None => request(),
            Some(host) => host.enter(request).map_err(io::Error::other)?,
        }
    }

    /// Builds a command that runs on the server's host.
    pub(super) fn command<I: AsRef<OsStr>>(&self, program: &Path, arguments: impl IntoIterator<Item = I>) -> Command {
        match self.site.host {
            Some(host) => host.command(&program.to_string_lossy(), arguments),
            None => {
                let mut command = crate::command(program);
                command.args(arguments);
                command
            }
        }
    }

    /// Runs a command and returns its stdout. Fails on a nonzero exit code.
    pub(super) fn run(&self, command: Command) -> Result<String, Error> {
        let output: Output = command::run(&self.host(), command)?;
        if output.success() {
            return Ok(output.stdout);
        }
        let stderr = [output.stdout.trim(), output.stderr.trim()].join(" ").trim().replace('\n', "; ");
        Err(Error::Failed { command: output.command, host: self.host(), status: output.status, stderr })
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<(), Error> {
        let gone = || io::Error::from_raw_os_error(libc::ESRCH);
        let child = self.child.as_ref().ok_or_else(gone).map_err(Error::io("signal the server"))?;
        // The child has not been reaped, so its PID cannot have been reused.
        kill_process(Pid::from_child(child), signal).map_err(Error::io("signal the server"))
    }

    /// Sends `signal` and waits for the server to exit.
    pub(super) fn terminate(&mut self, signal: Signal) -> Result<ExitStatus, Error> {
        self.signal(signal)?;
        let gone = || io::Error::from_raw_os_error(libc::ESRCH);
        let mut child = self.child.take().ok_or_else(gone).map_err(Error::io("stop the server"))?;
        child.wait().map_err(Error::io("wait for the server"))
    }

    fn host(&self) -> String {
        self.site.host.map_or("the local host", |host| host.name()).to_owned()
    }

    fn log_path(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    pub(super) fn log(&self) -> String {
        fs::read(self.log_path()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    fn tail(&self) -> String {
        log_tail(&self.log())
    }
}

impl Drop for Server<'_> {
    fn drop(&mut self) {
        // SIGKILL also terminates a paused process.
        let _ = self.terminate(Signal::KILL);
    }
}

fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}
