//! `trunkline dns`.

use std::os::fd::{FromRawFd, OwnedFd};

use crate::error::Error;

/// Runs the DNS server until it receives a shutdown signal.
pub(crate) fn run(flags: &::dns::Flags) -> Result<u8, Error> {
    ::daemon::init_logging();

    let passed = sd_notify::listen_fds_with_names()
        .map_err(|source| Error::Process { operation: "receive sockets from systemd".into(), source })?;
    // SAFETY: systemd passed these descriptors to this process at startup, and no other code has taken ownership of
    // them.
    let restored = passed.map(|(raw, name)| (name, unsafe { OwnedFd::from_raw_fd(raw) })).collect();

    ::dns::run(flags, restored)?;
    Ok(0)
}
