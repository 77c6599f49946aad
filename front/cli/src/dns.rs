//! `trunkline dns`.

use crate::error::Error;
use std::os::fd::{FromRawFd, OwnedFd};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    flags: ::dns::Flags,
}

/// Runs until it is told to stop.
pub(crate) fn run(args: &Args) -> Result<u8, Error> {
    ::daemon::start_log();
    let passed = sd_notify::listen_fds_with_names()
        .map_err(|source| Error::Process { operation: "receive sockets from systemd".into(), source })?;
    // SAFETY: the service manager passed these descriptors to this process, which has only begun: nothing else in it
    // knows them.
    let kept = passed.map(|(raw, name)| (name, unsafe { OwnedFd::from_raw_fd(raw) })).collect();
    ::dns::run(&args.flags, kept)?;
    Ok(0)
}
