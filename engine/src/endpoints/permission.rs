//! Identifies API clients, and restricts non-root callers to their own processes and sandboxes.
//!
//! Members of the API socket's group can use every operation, but only root can refer to other users' processes. Root
//! acts on sandboxes by name (`trunkline exec web`), so a user must not be able to register a name that tricks root
//! into entering or killing the wrong process.

use std::fs;

use model::{Attachment, Sandbox};

use crate::Error;
use crate::context::Context;
use crate::endpoints::target;

/// Fails unless the caller is root or owns the attachment's process or sandbox.
pub(crate) fn authorize_target(cx: &Context, caller: Caller, attachment: &Attachment) -> Result<(), Error> {
    if caller.is_root() {
        return Ok(());
    }

    if let Some(id) = &attachment.sandbox {
        let sandbox = cx.registry.lock().sandboxes.get(id).cloned();
        let sandbox = sandbox.ok_or_else(|| caller.permission_denied(id.short()))?;
        return check_sandbox_owner(caller, &sandbox);
    }

    let Some(process) = attachment.process else {
        // A path does not identify the namespace's owner.
        return Err(caller.permission_denied(attachment.path.display()));
    };
    // Check the start time after the owner, to detect a PID that was reused in between.
    let is_owner =
        is_owned_by(process.pid, caller.uid) && target::start_time(process.pid).ok().flatten() == Some(process.started);
    if is_owner { Ok(()) } else { Err(caller.permission_denied(format_args!("process {}", process.pid))) }
}

/// Fails if the sandbox was registered by another user.
pub(crate) fn check_sandbox_owner(caller: Caller, sandbox: &Sandbox) -> Result<(), Error> {
    if caller.is_root() || caller.uid == sandbox.uid {
        return Ok(());
    }
    Err(caller.permission_denied(format_args!("container {}", sandbox.name)))
}

/// Returns whether the real, effective, saved and filesystem UIDs of a process all equal `uid` (proc_pid_status(5)).
/// This excludes setuid programs that the user started.
fn is_owned_by(pid: u32, uid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:")).unwrap_or_default();
    let mut ids = ids.split_ascii_whitespace().peekable();
    ids.peek().is_some() && ids.all(|id| id.parse() == Ok(uid))
}

/// An API client, identified by the credentials that the kernel reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    /// The client's effective user ID in the daemon's user namespace.
    pub uid: u32,
}

impl Caller {
    /// The root user. Also represents the daemon itself and container runtimes, whose sockets only root can open.
    pub const ROOT: Self = Self { uid: 0 };

    /// Returns whether the caller is root and can therefore access every user's objects.
    pub fn is_root(self) -> bool {
        self == Self::ROOT
    }

    pub(crate) fn permission_denied(self, what: impl std::fmt::Display) -> Error {
        Error::Forbidden(format!(
            "permission denied: {what} does not belong to user {}; hint: run the command as root",
            self.uid
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_is_owned_only_by_its_uid() {
        let own = std::os::unix::fs::MetadataExt::uid(&fs::metadata("/proc/self").unwrap());
        assert!(is_owned_by(std::process::id(), own));
        assert!(!is_owned_by(std::process::id(), own + 1));
        assert!(!is_owned_by(0, own), "there is no such process");
    }
}
