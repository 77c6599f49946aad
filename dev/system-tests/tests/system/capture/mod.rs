//! Tests `trunkline capture`, and with it the queries between hosts. tcpdump and tshark read the results.

mod local;
mod remote;

use std::fs::{self, File};
use std::net::UdpSocket;
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use testkit::{TestDaemon, until};

/// A running `trunkline capture`, which is killed when dropped.
struct Capture {
    child: Child,
    directory: TempDir,
}

impl Capture {
    /// Starts a capture whose standard output goes to a file, and waits until it is running.
    fn start(daemon: &TestDaemon<'_>, arguments: &str) -> Self {
        Self::start_with(daemon, arguments, None)
    }

    /// `FILE` in `arguments` stands for the file that [`Self::read`] reads.
    fn start_with(daemon: &TestDaemon<'_>, arguments: &str, stdout: Option<Stdio>) -> Self {
        let directory = TempDir::new().unwrap();
        let create = |name| File::create(directory.path().join(name)).unwrap();
        let arguments = format!("capture {arguments}").replace("FILE", directory.path().join("out").to_str().unwrap());
        let mut command = daemon.cli_command(arguments.split_whitespace());
        let default = || create(if arguments.contains("/out") { "stdout" } else { "out" }).into();
        command.env("SUDO_USER", "alice").stdout(stdout.unwrap_or_else(default)).stderr(create("stderr"));
        let mut capture = Self { child: daemon.host().spawn(command).unwrap(), directory };
        until!(capture.stderr().contains("Capturing on") || capture.child.try_wait().unwrap().is_some());
        assert!(capture.stderr().contains("Capturing on"), "{}", capture.stderr());
        capture
    }

    fn stderr(&self) -> String {
        fs::read_to_string(self.directory.path().join("stderr")).unwrap()
    }

    fn stdout(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.directory.path().join("out")).unwrap()).into_owned()
    }

    /// Waits until the command exits with `code`, and returns its standard error.
    #[track_caller]
    fn wait(&mut self, code: i32) -> String {
        until!(self.child.try_wait().unwrap().is_some());
        assert_eq!(self.child.wait().unwrap().code(), Some(code), "{}", self.stderr());
        self.stderr()
    }

    fn interrupt(&mut self) -> String {
        kill_process(Pid::from_child(&self.child), Signal::INT).unwrap();
        self.wait(0)
    }

    /// Passes the captured file to a program, such as `tcpdump -nr -`, and returns the lines that it prints.
    fn read(&self, program: &str) -> Vec<String> {
        let mut words = program.split_whitespace();
        let file = File::open(self.directory.path().join("out")).unwrap();
        let output = testkit::command(words.next().unwrap()).args(words).stdin(file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Sends UDP datagrams of `bytes` from the calling thread's network namespace.
fn send_udp(to: &str, count: usize, bytes: usize) {
    let socket = UdpSocket::bind("0.0.0.0:4000").unwrap();
    for _ in 0..count {
        assert_eq!(socket.send_to(&vec![0; bytes], to).unwrap(), bytes);
    }
}

/// Returns the number of threads that the daemon runs for captures, which own all of their sockets.
fn capture_threads(daemon: &TestDaemon<'_>) -> usize {
    let tasks = fs::read_dir(format!("/proc/{}/task", daemon.pid().unwrap())).unwrap().flatten();
    tasks
        .filter(|task| fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.starts_with("capture")))
        .count()
}
