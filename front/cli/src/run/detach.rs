//! `run --detach`: a copy of this program stays behind as the command's monitor.

use super::job::Job;
use super::launch::{Streams, myself};
use super::supervise::supervise;
use super::terminal::Terminal;
use crate::error::Error;
use crate::output;
use serde::{Deserialize, Serialize};
use std::ffi::{OsStr, OsString};
use std::fs::{DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::process::{ExitCode, Stdio};

/// The first argument of the copy that stays.
pub(crate) const ROLE: &str = "__monitor";

/// What the monitor tells the command line, as a line of JSON on its standard output.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    /// The command begins; the sandbox's identifier.
    Started(String),
    /// It does not; the error and its exit code.
    Failed(String, u8),
}

/// Starts the monitor, waits until the command begins, and prints the sandbox's identifier.
pub(crate) fn start(job: &Job, command: &[OsString]) -> Result<u8, Error> {
    let failed = |source| Error::Process { operation: "start the monitor process".into(), source };
    let mut copy = myself();
    copy.arg(ROLE).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut monitor = copy.spawn().map_err(failed)?;
    if let Some(mut input) = monitor.stdin.take() {
        let job = serde_json::to_vec(job).map_err(|error| failed(error.into()))?;
        input.write_all(&to_input(job, command)).map_err(failed)?;
    }
    let mut answer = String::new();
    if let Some(mut output) = monitor.stdout.take() {
        output.read_to_string(&mut answer).map_err(failed)?;
    }
    match serde_json::from_str(&answer) {
        Ok(Outcome::Started(id)) => output::line(&id).map(|()| 0),
        Ok(Outcome::Failed(line, code)) => {
            output::complain(&line);
            Ok(code)
        }
        Err(_) => Err(failed(io::Error::other("the process exited unexpectedly"))),
    }
}

/// What the monitor reads on its standard input: the [`Job`], and the command's words, each behind a zero byte, which
/// neither JSON nor an argument can have in it. As arguments everybody could read them (proc_pid_cmdline(5)) for as
/// long as the monitor lives, also when the command itself has hidden its own.
fn to_input(mut job: Vec<u8>, command: &[OsString]) -> Vec<u8> {
    for word in command {
        job.push(0);
        job.extend(word.as_bytes());
    }
    job
}

fn from_input(input: &[u8]) -> Option<(Job, Vec<OsString>)> {
    let mut parts = input.split(|byte| *byte == 0);
    let job = serde_json::from_slice(parts.next()?).ok()?;
    Some((job, parts.map(|word| OsStr::from_bytes(word).to_owned()).collect()))
}

/// The monitor's main.
pub(crate) fn main() -> ExitCode {
    let mut input = Vec::new();
    let given = io::stdin().read_to_end(&mut input).ok().and_then(|_| from_input(&input));
    let Some((job, command)) = given else {
        output::complain("this command is for internal use by `trunkline run --detach`");
        return ExitCode::from(2);
    };
    // A session of its own: the end of the terminal that `run` was typed on is not its concern.
    let _ = rustix::process::setsid();
    let _ = rustix::thread::set_name(c"trunkline");
    match monitor(&job, &command) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            if let Some(log) = &job.request.log {
                let _ = std::fs::remove_file(log);
            }
            tell(&Outcome::Failed(error.line().unwrap_or_default(), error.code_of_run()));
            ExitCode::FAILURE
        }
    }
}

fn monitor(job: &Job, command: &[OsString]) -> Result<u8, Error> {
    let log = open_log(job.request.log.as_deref().unwrap_or(Path::new("/dev/null")))?;
    let failed =
        |source| Error::Process { operation: "set up the command's terminal and standard streams".into(), source };
    let mut terminal = None;
    let mut kept_input = None;
    let streams = if job.setup.terminal {
        let user = job.setup.user.as_ref().map(|user| user.uid);
        let (ours, theirs) = Terminal::open(log, user).map_err(failed)?;
        terminal = Some(ours);
        let copy = || Ok(Stdio::from(theirs.try_clone()?));
        let (input, output) = (copy().map_err(failed)?, copy().map_err(failed)?);
        Streams { input, output, error: theirs.into() }
    } else {
        let input = if job.open_input {
            let (input, other_end) = io::pipe().map_err(failed)?;
            // Open as long as we are: the command waits for input that never comes, as in Docker.
            kept_input = Some(other_end);
            input.into()
        } else {
            Stdio::null()
        };
        Streams { input, output: log.try_clone().map_err(failed)?.into(), error: log.into() }
    };
    let code = supervise(job, command, streams, terminal, |sandbox| {
        tell(&Outcome::Started(sandbox.id.to_string()));
        // The command line reads until everyone has closed this pipe.
        let null = File::options().write(true).open("/dev/null");
        if let Ok(null) = null {
            let _ = rustix::stdio::dup2_stdout(&null);
        }
        // Whatever file system `run` was typed on may be unmounted.
        let _ = std::env::set_current_dir("/");
    });
    drop(kept_input);
    code
}

fn tell(outcome: &Outcome) {
    let text = serde_json::to_string(outcome).unwrap_or_default();
    // The command line may have been interrupted; the command runs on.
    let _ = io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush());
}

fn open_log(path: &Path) -> Result<File, Error> {
    let failed = |source| Error::File { operation: "write the log", path: path.into(), source };
    if let Some(directory) = path.parent() {
        // What a command prints is for root alone.
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
    }
    File::options().create(true).append(true).mode(0o600).open(path).map_err(failed)
}
