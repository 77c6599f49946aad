//! `trunkline rm`.

use std::path::Path;
use std::time::Instant;

use api::{ClientError, call};
use model::SandboxStatus;
use model::view::SandboxView;

use crate::commands::stop;
use crate::error::Error;
use crate::process::Process;
use crate::session::Session;
use crate::{output, session};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Kill the container first if it is running
    #[arg(short, long)]
    force: bool,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER", add = crate::args::complete::sandboxes())]
    sandboxes: Vec<String>,
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    let logs = crate::commands::run::log_dir(&session.run_dir()?);

    session::for_all(&args.sandboxes, |reference| {
        let sandbox = daemon.send(&call::sandbox(reference))?;
        if args.force && sandbox.status == SandboxStatus::Running {
            stop::wait_or_kill(&mut daemon, &sandbox, Process::of(&sandbox).as_ref(), Instant::now())?;
        }

        match daemon.send(&call::remove_sandbox(sandbox.id.as_str())) {
            Ok(_) => {}
            // A sandbox started with `--rm` is removed automatically when it exits.
            Err(ClientError::Rejected { status: 404, .. }) if args.force => {}
            Err(error) => return Err(error.into()),
        }
        remove_log(&sandbox, &logs);
        output::line(reference)
    })
}

/// Deletes the sandbox's log file if it is in the `logs` directory.
fn remove_log(sandbox: &SandboxView, logs: &Path) {
    if let Some(log) = &sandbox.log
        && log.parent() == Some(logs)
    {
        // Best effort: the file may already be deleted, or the file system may be read-only.
        let _ = std::fs::remove_file(log);
    }
}
