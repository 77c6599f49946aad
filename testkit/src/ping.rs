//! Runs `ping` in the background to detect packet loss during a test.

use crate::{Error, Host};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    io::{BufRead, BufReader, ErrorKind, Read},
    process::{Child, ChildStdout, Command, Stdio},
};

/// A background `ping` process. It is killed when dropped.
pub struct Ping {
    child: Child,
    lines: BufReader<ChildStdout>,
    replies: usize,
}

impl Ping {
    /// Starts pinging `target` 50 times per second. The ping exits after `seconds`, so a failing test cannot hang.
    pub fn start(host: &Host, target: &str, seconds: u32) -> Result<Self, Error> {
        Self::start_command(host, host.command("ping", Self::arguments(target, seconds)))
    }

    /// Returns the `ping` arguments, for building a command to pass to [`Self::start_command`].
    pub fn arguments(target: &str, seconds: u32) -> Vec<String> {
        ["-i", "0.02", "-w", &seconds.to_string(), target].map(str::to_owned).to_vec()
    }

    /// Spawns a custom command that runs `ping`.
    pub fn start_command(host: &Host, mut command: Command) -> Result<Self, Error> {
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let failed = |source: std::io::Error| Error::Program {
            program: "ping".to_owned(),
            host: host.name().to_owned(),
            source,
        };
        let mut child = host.spawn(command)?;
        let output = child.stdout.take().ok_or_else(|| failed(ErrorKind::BrokenPipe.into()))?;
        Ok(Self { child, lines: BufReader::new(output), replies: 0 })
    }

    /// Returns the number of replies read so far.
    pub fn replies(&self) -> usize {
        self.replies
    }

    /// Waits for `count` more replies. Returns `false` if `ping` exits first.
    pub fn wait_for(&mut self, count: usize) -> bool {
        let wanted = self.replies + count;
        let mut line = String::new();
        while self.replies < wanted {
            line.clear();
            if !matches!(self.lines.read_line(&mut line), Ok(length) if length > 0) {
                return false;
            }
            self.replies += usize::from(line.contains("bytes from"));
        }
        true
    }

    /// Stops `ping` right after a reply, so that no request is in flight, and returns its statistics.
    pub fn finish(mut self) -> String {
        self.wait_for(1);
        // The child has not been reaped, so its PID cannot have been reused.
        let _ = kill_process(Pid::from_child(&self.child), Signal::INT);
        let mut rest = String::new();
        let _ = self.lines.read_to_string(&mut rest);
        let _ = self.child.wait();
        let from = rest.find("---").unwrap_or_default();
        rest.split_off(from)
    }
}

impl Drop for Ping {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
