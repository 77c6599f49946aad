//! Runs demo commands, prints a transcript and checks the results.

use std::fmt::Display;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use testkit::{Error, Host, Output, TestDaemon};

use crate::runtime::Runtime;
use crate::terminal::Terminal;

/// The time limit for a change to reach another host on a busy machine.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(20);

/// The starts of the headings, and of the lines that report checks.
const HEADING: &str = "=== ";
const PASSED: &str = "    ok: ";
const FAILED: &str = "    FAILED: ";

/// Runs shell commands on the demo hosts and tracks passed and failed checks.
pub(super) struct Player<'l> {
    daemons: Vec<TestDaemon<'l>>,
    /// The index of the daemon on the selected host.
    current: usize,
    runtime: Runtime,
    sections: usize,
    checks: usize,
    failures: Vec<String>,
    /// Whether the demo had to do without something, such as Docker.
    has_fallen_back: bool,
    transcript: Vec<String>,
}

impl<'l> Player<'l> {
    pub(super) fn new(daemons: Vec<TestDaemon<'l>>) -> Self {
        Self {
            daemons,
            current: 0,
            runtime: Runtime::Docker,
            sections: 0,
            checks: 0,
            failures: Vec::new(),
            has_fallen_back: false,
            transcript: Vec::new(),
        }
    }

    /// Prints a line and adds it to the transcript.
    pub(super) fn print(&mut self, line: impl Display) {
        print_line(&line);
        self.transcript.push(line.to_string());
    }

    /// Says that the demo continues without something that this machine lacks.
    pub(super) fn fall_back(&mut self, explanation: &str) {
        self.has_fallen_back = true;
        self.print(explanation);
    }

    /// Selects the program that runs the Docker commands from now on.
    pub(super) fn set_runtime(&mut self, runtime: Runtime) {
        self.runtime = runtime;
    }

    pub(super) fn runtime(&self) -> Runtime {
        self.runtime
    }

    pub(super) fn has_fallen_back(&self) -> bool {
        self.has_fallen_back
    }

    pub(super) fn has_failed(&self) -> bool {
        !self.failures.is_empty()
    }

    /// Prints a line from another player, and counts it if it is a heading or reports a check.
    pub(super) fn replay(&mut self, line: &str) {
        if let Some(description) = line.strip_prefix(PASSED) {
            self.expect(description, true);
        } else if let Some(description) = line.strip_prefix(FAILED) {
            self.expect(description, false);
        } else {
            self.sections += usize::from(line.starts_with(HEADING));
            self.print(line);
        }
    }

    /// Returns the headings, commands, output and checks printed so far.
    pub(super) fn transcript(&self) -> &[String] {
        &self.transcript
    }

    fn print_output(&mut self, output: Output) -> Output {
        let streams = [output.stderr.trim_end(), output.stdout.trim_end()];
        for line in streams.iter().flat_map(|text| text.lines()) {
            self.print(line);
        }
        if let Some(code) = output.code().filter(|code| *code != 0) {
            self.print(format!("(exit code {code})"));
        }
        output
    }

    /// Selects the host for subsequent commands. An unknown name leaves the selection unchanged.
    pub(super) fn on(&mut self, host: &str) -> &mut Self {
        self.current = self.daemons.iter().position(|d| d.host().name() == host).unwrap_or(self.current);
        self
    }

    /// Returns the daemon on the selected host.
    pub(super) fn daemon(&mut self) -> Result<&mut TestDaemon<'l>, Error> {
        let missing = || Error::NoLink { host: "demo".to_owned(), link: "daemon".to_owned() };
        self.daemons.get_mut(self.current).ok_or_else(missing)
    }

    /// Returns the selected daemon's runtime directory.
    pub(super) fn run_dir(&mut self) -> Result<std::path::PathBuf, Error> {
        Ok(self.daemon()?.run_dir())
    }

    /// Prints the next numbered section heading.
    pub(super) fn section(&mut self, title: &str) {
        self.sections += 1;
        self.print("");
        self.print(format!("{HEADING}{}. {title} ===", self.sections));
    }

    /// Prints an explanation as a shell comment.
    pub(super) fn note(&self, text: impl Display) {
        print_line(format_args!("# {text}"));
    }

    /// Prints an observation, such as a captured packet, labeled with its source.
    pub(super) fn observe(&self, source: &str, description: impl Display) {
        print_line(format_args!("  [{source}] {description}"));
    }

    /// Prints a shell command after the selected host's prompt, and returns the script that runs it.
    fn show_command(&mut self, line: &str) -> Result<String, Error> {
        let line = self.runtime.translate(line);
        let host = self.daemon()?.host().name();
        self.print(format!("{host}$ {line}"));
        // The host's home directory is private, whereas a file in the current directory would be left in the clone.
        Ok(format!("cd || exit\n{line}"))
    }

    /// Prints a shell command, and starts it on a terminal of the selected host.
    pub(super) fn start_on_terminal(&mut self, line: &str) -> Result<Terminal, Error> {
        let script = self.show_command(line)?;
        Terminal::start(self.daemon()?, &script)
    }

    /// Prints a shell command, and runs it on the selected host. It gets a terminal if it asks Docker for one.
    fn type_command(&mut self, line: &str) -> Result<Output, Error> {
        if line.contains(" -it ") {
            return self.start_on_terminal(line)?.wait();
        }
        let script = self.show_command(line)?;
        self.daemon()?.shell(&script)
    }

    /// Runs a shell command on the selected host and prints it with its output.
    pub(super) fn run(&mut self, line: &str) -> Result<Output, Error> {
        let output = self.type_command(line)?;
        Ok(self.print_output(output))
    }

    /// Runs and prints a command that later checks build on. Its output, such as an ID, is shown only if it fails.
    pub(super) fn set_up(&mut self, line: &str) -> Result<(), Error> {
        let output = self.type_command(line)?;
        if !output.success() {
            self.print_output(output);
            self.expect("the command succeeds", false);
        }
        Ok(())
    }

    /// Runs a shell command on `host` and prints it with its output.
    pub(super) fn run_on(&mut self, host: &Host, line: &str) -> Result<Output, Error> {
        self.print(format!("{}$ {line}", host.name()));
        Ok(self.print_output(host.output("sh", ["-c", line])?))
    }

    /// Records and prints the result of a check.
    pub(super) fn expect(&mut self, description: &str, holds: bool) {
        self.checks += 1;
        if holds {
            self.print(format!("{PASSED}{description}"));
        } else {
            self.print(format!("{FAILED}{description}"));
            self.failures.push(format!("step {}: {description}", self.sections));
        }
    }

    /// Runs a command and checks that it succeeds and prints all `patterns`.
    pub(super) fn expect_output(&mut self, line: &str, description: &str, patterns: &[&str]) -> Result<Output, Error> {
        let output = self.run(line)?;
        self.expect(description, output.success() && patterns.iter().all(|pattern| output.stdout.contains(pattern)));
        Ok(output)
    }

    /// Waits until a command prints all `patterns`, then runs it as a check. Use this for changes from another host.
    pub(super) fn expect_eventually(
        &mut self,
        line: &str,
        description: &str,
        patterns: &[&str],
    ) -> Result<Output, Error> {
        let deadline = Instant::now() + PROPAGATION_TIMEOUT;
        let daemon = self.daemon()?;
        while !patterns.iter().all(|pattern| daemon.shell(line).is_ok_and(|output| output.stdout.contains(pattern))) {
            if Instant::now() > deadline {
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        self.expect_output(line, description, patterns)
    }

    /// Runs a command and checks that it prints a 64-digit hexadecimal ID.
    pub(super) fn expect_id(&mut self, line: &str, description: &str) -> Result<Output, Error> {
        let output = self.run(line)?;
        let id = output.stdout.trim();
        let is_id = id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        self.expect(description, output.success() && is_id);
        Ok(output)
    }

    /// Runs a `ping` command and checks that no packets are lost.
    pub(super) fn expect_ping(&mut self, line: &str, description: &str) -> Result<Output, Error> {
        let output = self.run(line)?;
        self.expect(description, no_packet_loss(&output.stdout));
        Ok(output)
    }

    /// Records the error that aborted the demo as a failed check.
    pub(super) fn record_abort(&mut self, error: &Error) {
        self.expect(&format!("the demo runs to completion ({error})"), false);
    }

    /// Prints the log of each daemon, which helps to explain a failed check.
    pub(super) fn print_logs(&self) {
        for daemon in &self.daemons {
            print_line(format_args!("Daemon log on {}:", daemon.host().name()));
            for line in daemon.log().lines() {
                print_line(format_args!("  {line}"));
            }
        }
    }

    /// Prints a summary of the checks and returns the exit code.
    pub(super) fn summary(&self, elapsed: Duration) -> u8 {
        let passed = self.checks - self.failures.len();
        let all = self.checks;
        print_line("");
        if self.has_failed() {
            print_line("Failed checks:");
            for failure in &self.failures {
                print_line(format_args!("  {failure}"));
            }
            self.print_logs();
        }
        print_line(format_args!("{passed} of {all} checks passed in {:.1} s", elapsed.as_secs_f64()));
        u8::from(self.has_failed())
    }
}

/// Returns whether `ping` output reports no packet loss.
pub(super) fn no_packet_loss(output: &str) -> bool {
    output.contains(" 0% packet loss")
}

/// Prints a line. Ignores write errors so that the demo still finishes if stdout is closed.
pub(super) fn print_line(line: impl Display) {
    let mut out = io::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}
