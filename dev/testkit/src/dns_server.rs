//! Runs the DNS server as a separate process, as its systemd unit does.

use std::process::{Child, Stdio};

use tempfile::TempDir;

use crate::{Error, Host, TestDaemon, wait_for};

/// A `trunkline dns` process without capabilities. It is killed when dropped.
pub struct DnsServer<'h> {
    host: &'h Host,
    args: Vec<String>,
    process: Option<Child>,
    _state: TempDir,
}

impl<'h> DnsServer<'h> {
    /// Starts a DNS server that receives its records from `daemon`. `flags` are extra arguments.
    pub fn start(daemon: &TestDaemon<'h>, flags: &[&str]) -> Result<Self, Error> {
        let state = TempDir::with_prefix("trunkline-lab-").map_err(Error::io("create a temporary directory"))?;
        let program = daemon.program();
        let socket = daemon.run_dir().join("dns-records.sock");
        let [program, socket, directory] = [program, &socket, state.path()].map(|path| path.display().to_string());
        // If this machine has the package, the daemon gives its socket to the package's user.
        let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        let has_user = passwd.lines().any(|line| line.starts_with("trunkline-dns:"));
        let capabilities = if has_user { "--bounding-set=-all,+dac_override" } else { "--bounding-set=-all" };
        let args = ["--inh-caps=-all", capabilities, "--no-new-privs", &program, "dns", "--records-socket"];
        let args = args.into_iter().chain([socket.as_str(), "--state-dir", &directory]).chain(flags.iter().copied());
        let args = args.map(str::to_owned).collect();
        let mut server = Self { host: daemon.host(), args, process: None, _state: state };
        server.restart()?;
        Ok(server)
    }

    /// Kills the server and starts it again with the same state directory.
    pub fn restart(&mut self) -> Result<(), Error> {
        self.kill();
        let mut command = self.host.command("setpriv", &self.args);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = self.process.insert(self.host.spawn(command)?);
        // A test may replace the host's /usr next, which would break a process that is still loading its libraries.
        // The server is past that point once it has a second thread.
        let tasks = format!("/proc/{}/task", process.id());
        let exit = wait_for("the DNS server starts", || match process.try_wait() {
            Ok(Some(status)) => Some(Some(status)),
            _ => std::fs::read_dir(&tasks).is_ok_and(|tasks| tasks.count() > 1).then_some(None),
        });
        let Some(status) = exit else { return Ok(()) };
        let command = "trunkline dns".to_owned();
        let host = self.host.name().to_owned();
        Err(Error::Failed { command, host, status, stderr: "the server exited at startup".to_owned() })
    }

    /// Returns the server's PID, or `None` if it is stopped.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Drop for DnsServer<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}
