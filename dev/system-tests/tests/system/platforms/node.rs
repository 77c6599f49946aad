//! A cluster node on which an orchestrator can run. See `node.sh`.

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

use testkit::{Host, Output};

use super::{Lan, binaries};

/// The pause between attempts. The orchestrators' clients are too expensive to run in a tight loop.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A host with its own processes, cgroups and system directories. Everything on it stops when it is dropped.
pub(super) struct Node {
    pub(super) host: Host,
    pub(super) address: String,
    child: Child,
    /// The PID of the node's init process in this process's PID namespace.
    init_pid: String,
}

impl Node {
    /// Starts a node with the address 192.168.1.`octet`.
    pub(super) fn boot(lan: &Lan, name: &str, octet: u8) -> Self {
        let address = format!("192.168.1.{octet}");
        let host = Host::joined(name, &lan.switch, &format!("{address}/24")).unwrap();
        host.add_route("0.0.0.0/0", "192.168.1.1").unwrap();
        let cgroup = testkit::unique_name();
        let mut command = host.command("bash", ["-c", include_str!("node.sh"), "node.sh", &cgroup, name]);
        command.env("PATH", search_path()).env("HOME", "/run");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut init_pid = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut init_pid).unwrap();
        assert!(!init_pid.is_empty(), "{name} failed to start");
        Self { host, address, child, init_pid: init_pid.trim().to_owned() }
    }

    /// Starts a service that logs to `/var/log/NAME.log`.
    pub(super) fn start(&self, name: &str, command: &str) {
        writeln!(self.child.stdin.as_ref().unwrap(), "{name} {command}").unwrap();
    }

    /// Runs a shell script. A nonzero exit code is not an error.
    pub(super) fn output(&self, script: &str) -> Output {
        let mut args = vec!["--target", &self.init_pid, "--mount", "--pid", "--uts", "--ipc", "--cgroup"];
        let path = format!("PATH={}", search_path());
        args.extend(["env", "-i", &path, "HOME=/run", "bash", "-e", "-o", "pipefail", "-c", script]);
        Output { command: script.to_owned(), ..self.host.output("nsenter", args).unwrap() }
    }

    /// Runs a shell script and returns its trimmed stdout, or a description of its failure.
    pub(super) fn run(&self, script: &str) -> Result<String, String> {
        let output = self.output(script);
        if output.success() { Ok(output.stdout.trim().to_owned()) } else { Err(output.to_string()) }
    }

    /// Runs a shell script that must succeed, and returns its trimmed stdout.
    #[track_caller]
    pub(super) fn ok(&self, script: &str) -> String {
        let output = self.output(script);
        assert!(output.success(), "{output}");
        output.stdout.trim().to_owned()
    }

    /// Runs a shell script until it succeeds, and returns its trimmed stdout.
    #[track_caller]
    pub(super) fn eventually(&self, script: &str) -> String {
        retry(script, || self.run(script))
    }

    /// Writes a file on the node.
    pub(super) fn write(&self, path: &str, content: &str) {
        fs::write(self.outer_path(path), content).unwrap();
    }

    /// Translates a path on the node to one that this process can open.
    fn outer_path(&self, path: &str) -> PathBuf {
        format!("/proc/{}/root{path}", self.init_pid).into()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if thread::panicking() {
            let logs = self.output("find /var/log -name '*.log' -type f -exec tail -v -n 20 {} + | cut -c -400");
            eprintln!("Logs of {}:\n{}", self.host.name(), logs.stdout);
        }
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}

/// Calls `attempt` until it succeeds. Panics with the last error after three minutes.
#[track_caller]
pub(super) fn retry<T>(description: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let mut last = LastError(String::new());
    testkit::wait_for(description, || {
        let result = attempt().map_err(|error| last.0 = error);
        result.inspect_err(|()| thread::sleep(RETRY_INTERVAL)).ok()
    })
}

/// Prints an error if the test fails.
struct LastError(String);

impl Drop for LastError {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("The last attempt failed: {}", self.0);
        }
    }
}

/// Returns a `PATH` that prefers the binaries under test, the pinned orchestrators and Debian's container runtimes.
fn search_path() -> String {
    let orchestrators = testkit::cached("orchestrators");
    assert!(orchestrators.exists(), "{} is missing; run `cargo xtask test --extended`", orchestrators.display());
    let inherited = env::var("PATH").unwrap();
    let consul = testkit::cached("consul-1.8");
    format!("{}:{}:/usr/sbin:/usr/bin:{inherited}:{}", binaries().display(), orchestrators.display(), consul.display())
}
