//! `run --detach`: starts a background monitor process that supervises the command.

use std::ffi::{OsStr, OsString};
use std::fs::{DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::process::{ExitCode, Stdio};

use serde::{Deserialize, Serialize};

use super::job::Job;
use super::launch::Streams;
use super::terminal::Terminal;
use super::{launch, supervise};
use crate::error::Error;
use crate::output;

/// The first argument that makes this binary run as the monitor.
pub(crate) const ROLE: &str = "__monitor";

/// The startup result, which the monitor sends to the CLI as JSON on its standard output.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    /// The command is starting in the sandbox with this ID.
    Started(String),
    /// Startup failed with this message and exit code.
    Failed(String, u8),
}

/// Spawns the monitor, waits for the command to start and prints the sandbox ID.
pub(crate) fn start(job: &Job, command: &[OsString]) -> Result<u8, Error> {
    let failed = |source| Error::Process { operation: "start the monitor process".into(), source };
    let mut monitor = launch::self_command()
        .arg(ROLE)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .map_err(failed)?;

    if let Some(mut input) = monitor.stdin.take() {
        let job = serde_json::to_vec(job).map_err(|error| failed(error.into()))?;
        input.write_all(&to_input(job, command)).map_err(failed)?;
    }
    let mut response = String::new();
    if let Some(mut output) = monitor.stdout.take() {
        output.read_to_string(&mut response).map_err(failed)?;
    }

    match serde_json::from_str(&response) {
        Ok(Outcome::Started(id)) => {
            output::line(&id)?;
            Ok(0)
        }
        Ok(Outcome::Failed(line, code)) => {
            output::print_error(&line);
            Ok(code)
        }
        Err(_) => Err(failed(io::Error::other("the process exited unexpectedly"))),
    }
}

/// Encodes the monitor's input: the [`Job`] as JSON, followed by the command's arguments, separated by NUL bytes.
///
/// Standard input is used because the monitor's own arguments would stay visible to all users (proc_pid_cmdline(5)),
/// even if the command hides its arguments.
fn to_input(mut job: Vec<u8>, command: &[OsString]) -> Vec<u8> {
    for argument in command {
        job.push(0);
        job.extend(argument.as_bytes());
    }
    job
}

/// Reads and decodes the input that [`to_input`] encoded.
fn read_input() -> Option<(Job, Vec<OsString>)> {
    let mut input = Vec::new();
    io::stdin().read_to_end(&mut input).ok()?;

    let mut parts = input.split(|byte| *byte == 0);
    let job = serde_json::from_slice(parts.next()?).ok()?;
    Some((job, parts.map(|argument| OsStr::from_bytes(argument).to_owned()).collect()))
}

/// Runs the monitor process.
pub(crate) fn main() -> ExitCode {
    let Some((job, command)) = read_input() else {
        output::print_error("this command is for internal use by `trunkline run --detach`");
        return ExitCode::from(2);
    };

    // Start a new session so that the monitor survives when the user's terminal closes.
    let _ = rustix::process::setsid();
    let _ = rustix::thread::set_name(c"trunkline");

    match monitor(&job, &command) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            if let Some(log) = &job.request.log {
                let _ = std::fs::remove_file(log);
            }
            report_outcome(&Outcome::Failed(error.line().unwrap_or_default(), error.run_exit_code()));
            ExitCode::FAILURE
        }
    }
}

fn monitor(job: &Job, command: &[OsString]) -> Result<u8, Error> {
    let log = open_log(job.request.log.as_deref().unwrap_or(Path::new("/dev/null")))?;
    let failed =
        |source| Error::Process { operation: "set up the command's terminal and standard streams".into(), source };
    let mut terminal = None;
    let mut stdin_writer = None;
    let streams = if job.setup.terminal {
        let user = job.setup.user.as_ref().map(|user| user.uid);
        let (master, slave) = Terminal::open(log, user).map_err(failed)?;
        terminal = Some(master);
        terminal_streams(slave).map_err(failed)?
    } else {
        let input = if job.open_input {
            let (input, other_end) = io::pipe().map_err(failed)?;
            // Hold the write end open so that the command blocks on standard input instead of reading EOF, as in
            // Docker.
            stdin_writer = Some(other_end);
            input.into()
        } else {
            Stdio::null()
        };
        let output = log.try_clone().map_err(failed)?;
        Streams { input, output: output.into(), error: log.into() }
    };

    let code = supervise::supervise(job, command, streams, terminal, |sandbox| {
        report_outcome(&Outcome::Started(sandbox.id.to_string()));
        // Close the pipe to the CLI, which reads until EOF.
        if let Ok(null) = File::options().write(true).open("/dev/null") {
            let _ = rustix::stdio::dup2_stdout(&null);
        }
        // Leave the working directory so that its file system can be unmounted.
        let _ = std::env::set_current_dir("/");
    });
    drop(stdin_writer);
    code
}

fn terminal_streams(slave: OwnedFd) -> io::Result<Streams> {
    let input = slave.try_clone()?;
    let output = slave.try_clone()?;
    Ok(Streams { input: input.into(), output: output.into(), error: slave.into() })
}

fn report_outcome(outcome: &Outcome) {
    let text = serde_json::to_string(outcome).unwrap_or_default();
    // Ignore write errors: the command should keep running even if the CLI was interrupted.
    if io::stdout().write_all(text.as_bytes()).is_ok() {
        let _ = io::stdout().flush();
    }
}

fn open_log(path: &Path) -> Result<File, Error> {
    let failed = |source| Error::File { operation: "write the log", path: path.into(), source };
    if let Some(directory) = path.parent() {
        // Only root may read the command's output.
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
    }
    File::options().create(true).append(true).mode(0o600).open(path).map_err(failed)
}
