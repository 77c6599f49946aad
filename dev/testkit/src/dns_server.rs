//! Runs the DNS server as a separate process, as its systemd unit does.

use tempfile::TempDir;

use crate::{Error, Host, Process, TestDaemon};

/// A `trunkline dns` process without capabilities. It is killed when dropped.
pub struct DnsServer<'h> {
    host: &'h Host,
    /// The program and its arguments.
    command: Vec<String>,
    process: Option<Process>,
    _state: TempDir,
}

impl<'h> DnsServer<'h> {
    /// Starts a DNS server that receives its records from `daemon`. `flags` are extra arguments.
    pub fn start(daemon: &TestDaemon<'h>, flags: &[&str]) -> Result<Self, Error> {
        let state = TempDir::with_prefix("trunkline-lab-").map_err(Error::io("create a temporary directory"))?;
        let program = daemon.program();
        let socket = daemon.run_dir().join("dns-records.sock");
        let [program, socket, directory] = [program, &socket, state.path()].map(|path| path.display().to_string());
        let mut words = vec!["setpriv", "--inh-caps=-all", "--bounding-set=-all", "--no-new-privs"];
        words.extend([&program, "dns", "--records-socket", &socket, "--state-dir", &directory]);
        words.extend(flags);
        let command = words.into_iter().map(str::to_owned).collect();
        let mut server = Self { host: daemon.host(), command, process: None, _state: state };
        server.restart()?;
        Ok(server)
    }

    /// Kills the server and starts it again with the same state directory.
    pub fn restart(&mut self) -> Result<(), Error> {
        self.process = None;
        let command = self.host.command(&self.command[0], &self.command[1..]);
        let process = self.process.insert(Process::spawn(self.host, command)?);
        // A test may replace the host's /usr next, which would break a process that is still loading its libraries.
        // The server is past that point once it has a second thread.
        let tasks = format!("/proc/{}/task", process.pid());
        process.wait_until(|_| std::fs::read_dir(&tasks).is_ok_and(|tasks| tasks.count() > 1))
    }

    /// Restarts the server with a hard limit on its open files, which it cannot raise.
    pub fn restart_with_file_limit(&mut self, files: u32) -> Result<(), Error> {
        self.command.splice(..0, ["prlimit".to_owned(), format!("--nofile={files}")]);
        self.restart()
    }

    /// Returns the server's PID, or `None` if it is stopped.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }
}
