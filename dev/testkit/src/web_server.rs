//! Runs `trunkline web` as a separate process.

use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use crate::{Error, TestDaemon, command};

/// The environment variable with the directory of the page, which `cargo xtask` sets.
const PAGE_ENV: &str = "TRUNKLINE_WEB_DIR";

/// A `trunkline web` process that root has started. It is killed when dropped.
pub struct WebServer {
    process: Child,
    /// The output up to the line with the URL.
    banner: String,
}

impl WebServer {
    /// Starts a server on the daemon's host and waits until it listens. `flags` are extra arguments.
    pub fn start(daemon: &TestDaemon<'_>, flags: &[&str]) -> Result<Self, Error> {
        Self::spawn(daemon.cli_command(["web"].iter().chain(flags)))
    }

    /// Starts a server like [`Self::start`], but in this process's network namespace, where a browser can reach it.
    pub fn start_here(daemon: &TestDaemon<'_>, flags: &[&str]) -> Result<Self, Error> {
        let mut command = crate::command(daemon.program());
        command.arg("web").args(flags).env("TRUNKLINE_SOCKET", daemon.socket());
        Self::spawn(command)
    }

    fn spawn(mut command: Command) -> Result<Self, Error> {
        let failed = || Error::io("start `trunkline web`");
        command.envs(std::env::var_os(PAGE_ENV).map(|page| (PAGE_ENV, page)));
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut server = Self { process: command::spawn(command).map_err(failed())?, banner: String::new() };
        // The pipe stays open, because the server prints more after its URL.
        let stdout = server.process.stdout.as_mut().map(BufReader::new);
        for line in stdout.into_iter().flat_map(BufRead::lines) {
            let line = line.map_err(failed())?;
            server.banner += &format!("{line}\n");
            if line.starts_with("Open ") {
                break;
            }
        }
        if server.url().is_empty() { Err(failed()(io::Error::other("the process exited"))) } else { Ok(server) }
    }

    /// Returns the page's URL, including the token in the fragment.
    pub fn url(&self) -> &str {
        self.banner.lines().find_map(|line| line.strip_prefix("Open ")).unwrap_or_default()
    }

    /// Returns the URL without a path, such as `http://127.0.0.1:9680`.
    pub fn address(&self) -> &str {
        self.url().split_once("/#").map_or("", |(address, _)| address)
    }

    /// Returns the viewer token.
    pub fn token(&self) -> &str {
        self.url().split_once("#token=").map_or("", |(_, token)| token)
    }

    /// Returns what the server printed at startup.
    pub fn banner(&self) -> &str {
        &self.banner
    }

    /// Returns the server's PID.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for WebServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
