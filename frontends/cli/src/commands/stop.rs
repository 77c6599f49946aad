//! `trunkline stop`.

use std::time::{Duration, Instant};

use api::{Client, ClientError, call};
use model::SandboxStatus;
use model::view::SandboxView;
use rustix::process::Signal;

use crate::error::Error;
use crate::process::Process;
use crate::session::Session;
use crate::{output, session};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Seconds to wait after SIGTERM before sending SIGKILL
    #[arg(short, long = "timeout", visible_alias = "time", default_value_t = 10, value_name = "SECONDS")]
    timeout: u32,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER", add = crate::args::complete::running_sandboxes())]
    sandboxes: Vec<String>,
}

/// How long to wait for a killed process to exit, and then for the daemon to record the exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Stops the sandboxes. All receive SIGTERM before the wait starts, so they share a single timeout.
pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    let mut signaled = Vec::new();
    let mut errors = Vec::new();
    for reference in &args.sandboxes {
        match send_sigterm(&mut daemon, reference) {
            Ok(pair) => signaled.push((reference, pair)),
            Err(error) => errors.push(error),
        }
    }

    let deadline = Instant::now() + Duration::from_secs(args.timeout.into());
    for (reference, (sandbox, process)) in signaled {
        match wait_or_kill(&mut daemon, &sandbox, process.as_ref(), deadline) {
            Ok(()) => output::line(reference)?,
            Err(error) => errors.push(error),
        }
    }
    session::report_errors(errors, args.sandboxes.len())
}

fn send_sigterm(daemon: &mut Client, reference: &str) -> Result<(SandboxView, Option<Process>), Error> {
    let sandbox = daemon.send(&call::sandbox(reference))?;
    let process = if sandbox.status == SandboxStatus::Running { Process::of(&sandbox) } else { None };
    if let Some(process) = &process {
        process.signal(Signal::TERM)?;
    }
    Ok((sandbox, process))
}

/// Waits for the process to exit, killing it at `deadline`, and then waits for the daemon to record the exit.
pub(crate) fn wait_or_kill(
    daemon: &mut Client,
    sandbox: &SandboxView,
    process: Option<&Process>,
    deadline: Instant,
) -> Result<(), Error> {
    if let Some(process) = process
        && !process.wait_until(deadline)?
    {
        process.signal(Signal::KILL)?;
        if !process.wait_until(Instant::now() + EXIT_TIMEOUT)? {
            return Err(Error::KillTimeout {
                name: sandbox.name.clone(),
                pid: sandbox.pid,
                seconds: EXIT_TIMEOUT.as_secs(),
            });
        }
    }

    // Only `trunkline run` reports exits promptly. The daemon can take a minute to detect other exits, so do not wait
    // for those.
    if sandbox.uid == 0 {
        wait_for_exit_record(daemon, sandbox)?;
    }
    Ok(())
}

/// Polls until the daemon reports that the sandbox has exited or was removed.
fn wait_for_exit_record(daemon: &mut Client, sandbox: &SandboxView) -> Result<(), Error> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        match daemon.send(&call::sandbox(sandbox.id.as_str())) {
            Ok(current) if current.status != SandboxStatus::Running => return Ok(()),
            Ok(_) if Instant::now() > deadline => {
                return Err(Error::NotRunning {
                    name: sandbox.name.clone(),
                    hint: "the daemon has not recorded the exit yet; see its log",
                });
            }
            Ok(_) => std::thread::sleep(Duration::from_millis(5)),
            Err(ClientError::Rejected { status: 404, .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}
