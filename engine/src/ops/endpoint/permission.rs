//! What callers other than root may name.

use crate::Error;
use crate::caller::Caller;
use crate::context::Context;
use crate::ops::endpoint::target::start_time;
use model::{Attachment, Sandbox};
use std::fs;

/// Fails if a caller names a process, a namespace or a sandbox that is another user's.
pub(crate) fn check_named(cx: &Context, caller: Caller, at: &Attachment) -> Result<(), Error> {
    if caller.is_root() {
        return Ok(());
    }
    if let Some(id) = &at.sandbox {
        let sandbox = cx.registry.lock().sandboxes.get(id).cloned();
        return sandbox.map_or_else(|| Err(caller.refused(id.short())), |s| check_sandbox_owner(caller, &s));
    }
    let Some(process) = at.process else {
        // A path says nothing of who made the namespace.
        return Err(caller.refused(at.path.display()));
    };
    // In this order: a process that has the same start time afterwards was there all the time, so the pid was not
    // used again in between.
    let same = is_of(process.pid, caller.uid) && start_time(process.pid).ok().flatten() == Some(process.started);
    if same { Ok(()) } else { Err(caller.refused(format_args!("process {}", process.pid))) }
}

/// Fails if the sandbox was registered by another user.
pub(crate) fn check_sandbox_owner(caller: Caller, sandbox: &Sandbox) -> Result<(), Error> {
    if caller.is_root() || caller.uid == sandbox.uid {
        return Ok(());
    }
    Err(caller.refused(format_args!("sandbox {}", sandbox.name)))
}

/// Whether all of a process's user ids (real, effective, saved, file system: proc_pid_status(5)) are this one. A
/// set-uid program that the user started is not his.
fn is_of(pid: u32, uid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:")).unwrap_or_default();
    let mut ids = ids.split_ascii_whitespace().peekable();
    ids.peek().is_some() && ids.all(|id| id.parse() == Ok(uid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_of_processes() {
        let own = std::os::unix::fs::MetadataExt::uid(&fs::metadata("/proc/self").unwrap());
        assert!(is_of(std::process::id(), own));
        assert!(!is_of(std::process::id(), own + 1));
        assert!(!is_of(0, own), "there is no such process");
    }
}
