//! The name server as a process of its own, as its unit starts it.

use crate::{Error, Host, TestDaemon};
use std::process::{Child, Stdio};
use tempfile::TempDir;

/// `trunkline dns` on a host, without any privilege. It is killed when this is dropped.
pub struct NameServer<'h> {
    host: &'h Host,
    words: Vec<String>,
    process: Option<Child>,
    _state: TempDir,
}

impl<'h> NameServer<'h> {
    /// Starts one that this daemon tells of its endpoints, with these arguments besides.
    pub fn start(daemon: &TestDaemon<'h>, flags: &[&str]) -> Result<Self, Error> {
        let state = TempDir::with_prefix("trunkline-lab-").map_err(Error::io("create a temporary directory"))?;
        let (program, socket) = (daemon.program(), daemon.run_dir().join("names.sock"));
        let [program, socket, directory] = [program, &socket, state.path()].map(|path| path.display().to_string());
        let words = ["--inh-caps=-all", "--bounding-set=-all", "--no-new-privs", &program, "dns", "--names-socket"];
        let words = words.into_iter().chain([socket.as_str(), "--state-dir", &directory]).chain(flags.iter().copied());
        let words = words.map(str::to_owned).collect();
        let mut server = Self { host: daemon.host(), words, process: None, _state: state };
        server.restart()?;
        Ok(server)
    }

    /// Kills it, and starts it again with what it has kept.
    pub fn restart(&mut self) -> Result<(), Error> {
        self.kill();
        let mut command = self.host.command("setpriv", &self.words);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        self.process = Some(self.host.spawn(command)?);
        Ok(())
    }

    /// Its process, while it runs.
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

impl Drop for NameServer<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}
