//! Gives a terminal to a command such as `docker run -it`, which refuses to start without one.

use std::io::{self, BufReader, Read, Write};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use testkit::{Error, Output, TestDaemon};

/// The end of the prompt of BusyBox's shell.
const PROMPT: &str = " # ";

/// A command that runs on a pseudoterminal, and the user's side of that terminal.
pub(super) struct Terminal {
    line: String,
    host: String,
    process: Child,
    keyboard: ChildStdin,
    screen: BufReader<ChildStdout>,
}

impl Terminal {
    /// Starts the shell command `line` on the host of `daemon`.
    pub(super) fn start(daemon: &TestDaemon<'_>, line: &str) -> Result<Self, Error> {
        // Passing the line in a variable saves us from quoting it.
        let mut command = daemon.shell_command(r#"exec script --quiet --return --command "$LINE" /dev/null"#);
        command.env("LINE", line).env("SHELL", "/bin/sh").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = daemon.host().spawn(command)?;

        let host = daemon.host().name().to_owned();
        let (Some(keyboard), Some(screen)) = (process.stdin.take(), process.stdout.take()) else {
            return Err(failure(&host, io::ErrorKind::BrokenPipe.into()));
        };
        Ok(Self { line: line.to_owned(), host, process, keyboard, screen: BufReader::new(screen) })
    }

    /// Returns the lines before a shell's next prompt. Fails if the command ends instead.
    pub(super) fn read_until_prompt(&mut self) -> Result<String, Error> {
        let mut bytes = Vec::new();
        for byte in self.screen.by_ref().bytes() {
            bytes.push(byte.map_err(|error| failure(&self.host, error))?);
            if bytes.ends_with(PROMPT.as_bytes()) {
                let text = plain_text(&bytes);
                let (lines, _prompt) = text.rsplit_once('\n').unwrap_or_default();
                return Ok(lines.to_owned());
            }
        }

        let status = self.process.wait().map_err(|error| failure(&self.host, error))?;
        let stderr = plain_text(&bytes).trim().replace('\n', "; ");
        Err(Error::Failed { command: self.line.clone(), host: self.host.clone(), status, stderr })
    }

    /// Types `line` at a shell's prompt, and returns its output.
    pub(super) fn run(&mut self, line: &str) -> Result<String, Error> {
        self.type_line(line)?;
        let text = self.read_until_prompt()?;
        let (_echo, output) = text.split_once('\n').unwrap_or_default();
        Ok(output.to_owned())
    }

    pub(super) fn type_line(&mut self, line: &str) -> Result<(), Error> {
        self.keyboard.write_all(format!("{line}\n").as_bytes()).map_err(|error| failure(&self.host, error))
    }

    /// Waits until the command ends. A terminal has only one stream, so errors are part of the result's `stdout`.
    pub(super) fn wait(mut self) -> Result<Output, Error> {
        let mut bytes = Vec::new();
        self.screen.read_to_end(&mut bytes).map_err(|error| failure(&self.host, error))?;
        let status = self.process.wait().map_err(|error| failure(&self.host, error))?;
        Ok(Output { command: self.line, status, stdout: plain_text(&bytes), stderr: String::new() })
    }
}

fn failure(host: &str, source: io::Error) -> Error {
    Error::Program { program: "script".to_owned(), host: host.to_owned(), source }
}

/// Removes the carriage returns and the control sequences, each of which ends with a letter.
fn plain_text(bytes: &[u8]) -> String {
    let mut text = String::new();
    let mut is_in_sequence = false;
    for character in String::from_utf8_lossy(bytes).chars() {
        if is_in_sequence {
            is_in_sequence = !character.is_ascii_alphabetic();
        } else if character == '\x1b' {
            is_in_sequence = true;
        } else if character != '\r' {
            text.push(character);
        }
    }
    text
}
