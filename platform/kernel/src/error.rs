//! The error type for kernel operations.

use std::io;
use std::path::PathBuf;

use model::NamespaceId;
use plan::LinkTag;

use crate::{Limit, explain_limit};

/// A failed kernel operation. Each message is one line that names the operation, the object and the cause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The kernel rejected a request.
    #[error("{op}: {}", reason(*errno, extack.as_deref()))]
    Rejected {
        /// The failed operation, such as `link add eth0 (macvlan on eth9)`.
        op: String,
        /// The error number, e.g. `EBUSY`.
        errno: i32,
        /// The kernel's error message from the netlink extended acknowledgment, if any.
        extack: Option<String>,
    },
    /// The kernel rejected a request because of one of its limits.
    #[error("{op}: {limit}")]
    LimitReached {
        /// The failed operation.
        op: String,
        /// The limit.
        limit: Limit,
    },
    /// The kernel does not support this link kind.
    #[error("{op}: the kernel does not support {kind} interfaces; hint: load the module with `modprobe {module}`")]
    MissingModule {
        /// The failed operation.
        op: String,
        /// The link kind, as in IFLA_INFO_KIND.
        kind: String,
        /// The kernel module that provides the link kind.
        module: String,
    },
    /// The kernel lacks a qdisc, classifier or action.
    #[error("{op}: the kernel does not support this; hint: load the modules with `modprobe -a {modules}`")]
    MissingTrafficControl {
        /// The failed operation.
        op: String,
        /// The kernel modules that the operation needs, separated by spaces.
        modules: &'static str,
    },
    /// The kernel does not run the port filter.
    #[error(
        "failed to load the BPF filter that policies, guards and rootless containers need: {reason}; hint: the \
         full reason is in the daemon's log. Trunkline needs a physical or virtual machine whose kernel allows BPF"
    )]
    NoPortFilter {
        /// The cause.
        reason: String,
    },
    /// IPv6 was disabled at boot for all namespaces.
    #[error(
        "{op}: IPv6 is disabled on the kernel command line (ipv6.disable=1); hint: use a network without IPv6 subnets"
    )]
    NoIpv6 {
        /// The failed operation.
        op: String,
    },
    /// The namespace's path no longer exists or now refers to a different namespace.
    #[error("network namespace {} ({id}) no longer exists", path.display())]
    NamespaceGone {
        /// The path that referred to the namespace.
        path: PathBuf,
        /// The expected namespace ID.
        id: NamespaceId,
    },
    /// The file is not a network namespace or cannot be opened.
    #[error("{} is not a network namespace: {reason}", path.display())]
    NotANamespace {
        /// The path of the file.
        path: PathBuf,
        /// The reason that the file was rejected.
        reason: String,
    },
    /// No link has the requested tag.
    #[error("{op}: no interface found in group {}", tag.0)]
    NoLink {
        /// The failed operation.
        op: String,
        /// The requested tag (link group).
        tag: LinkTag,
    },
    /// A link has the requested tag, but is of a kind that Trunkline never creates.
    #[error("{op}: {kind} interface {name} is in group {} but is not managed by Trunkline", tag.0)]
    Foreign {
        /// The failed operation.
        op: String,
        /// The link's name.
        name: String,
        /// The link's kind.
        kind: String,
        /// The requested tag (link group).
        tag: LinkTag,
    },
    /// A firewall command, such as `nft` or `iptables`, failed.
    #[error("{op}: {program}: {reason}")]
    Program {
        /// The failed operation.
        op: String,
        /// The command's name.
        program: String,
        /// The command's error message.
        reason: String,
    },
    /// An external command could not be started.
    #[error("{op}: {program}: {reason}")]
    NotStarted {
        /// The failed operation.
        op: String,
        /// The command's name.
        program: String,
        /// The cause, usually with a hint.
        reason: String,
    },
    /// One operation in a list failed. The earlier operations were applied.
    #[error("{error}")]
    Step {
        /// The zero-based index of the failed operation.
        step: usize,
        /// The cause of the failure.
        error: Box<Error>,
    },
    /// A test injected a failure with `FaultyKernel`.
    #[error("{op}: injected fault at step {step}")]
    Injected {
        /// The failed operation.
        op: String,
        /// The one-based step number.
        step: u64,
    },
    /// A test simulated a process crash with `FaultyKernel`.
    #[error("killed")]
    Killed,
}

impl Error {
    /// Wraps a system call error, using EIO if it has no errno.
    pub(crate) fn io(op: impl Into<String>, error: &io::Error) -> Self {
        Self::Rejected { op: op.into(), errno: error.raw_os_error().unwrap_or(libc::EIO), extack: None }
    }

    pub(crate) fn refused(op: impl Into<String>, errno: i32) -> Self {
        Self::Rejected { op: op.into(), errno, extack: None }
    }

    /// Returns the index of the failed operation if this is an [`Error::Step`].
    pub fn step(&self) -> Option<usize> {
        match self {
            Self::Step { step, .. } => Some(*step),
            _ => None,
        }
    }

    /// Makes [`Self::step`] count the `earlier` operations of the same plan that were applied separately.
    #[must_use]
    pub fn after_steps(self, earlier: usize) -> Self {
        match self {
            Self::Step { step, error } => Self::Step { step: earlier + step, error },
            other => other,
        }
    }

    /// Returns the underlying error without any [`Error::Step`] wrapper.
    pub fn cause(&self) -> &Self {
        match self {
            Self::Step { error, .. } => error.cause(),
            other => other,
        }
    }

    /// Returns the errno, if the kernel reported one.
    pub fn errno(&self) -> Option<i32> {
        match self.cause() {
            Self::Rejected { errno, .. } => Some(*errno),
            Self::LimitReached { limit, .. } => Some(limit.errno()),
            _ => None,
        }
    }

    /// Returns whether the operation failed because its namespace no longer exists.
    pub fn is_namespace_gone(&self) -> bool {
        matches!(self.cause(), Self::NamespaceGone { .. })
    }

    /// Returns whether the parent, name, MAC address or IP address is taken (EBUSY, EEXIST or EADDRINUSE).
    pub fn is_busy(&self) -> bool {
        matches!(self.errno(), Some(libc::EBUSY | libc::EEXIST | libc::EADDRINUSE))
    }

    /// Returns whether an address or port is already in use (EADDRINUSE).
    pub fn is_address_in_use(&self) -> bool {
        self.errno() == Some(libc::EADDRINUSE)
    }

    /// Returns whether a kernel limit was reached, which the message then names.
    pub fn is_limit(&self) -> bool {
        matches!(self.cause(), Self::LimitReached { .. }) || self.errno().and_then(explain_limit).is_some()
    }

    /// Returns whether the kernel lacks support for the link kind.
    pub fn is_missing_module(&self) -> bool {
        matches!(self.cause(), Self::MissingModule { .. })
    }

    /// Returns whether the tagged link or its lower link does not exist.
    pub fn is_no_such_link(&self) -> bool {
        matches!(self.cause(), Self::NoLink { .. }) || self.errno() == Some(libc::ENODEV)
    }
}

/// Returns the strerror(3) text for `errno`, without Rust's "(os error N)" suffix.
fn errno_text(errno: i32) -> String {
    let text = io::Error::from_raw_os_error(errno).to_string();
    match text.rfind(" (os error") {
        Some(end) => text[..end].to_owned(),
        None => text,
    }
}

fn reason(errno: i32, extack: Option<&str>) -> String {
    if let Some(limit) = explain_limit(errno) {
        return limit.to_owned();
    }
    match extack {
        Some(extack) => format!("{}: {extack}", errno_text(errno)),
        None => errno_text(errno),
    }
}

#[cfg(test)]
mod tests {
    use super::Error;

    #[test]
    fn error_message_includes_operation_errno_and_extack() {
        let op = "link add eth0 (macvlan on eth9)".to_owned();
        let plain = Error::Rejected { op: op.clone(), errno: libc::ENODEV, extack: None };
        assert_eq!(plain.to_string(), "link add eth0 (macvlan on eth9): No such device");
        let extack = Some("Nexthop has invalid gateway".to_owned());
        let step = Error::Step { step: 3, error: Box::new(Error::Rejected { op, errno: libc::ENETUNREACH, extack }) };
        assert_eq!(
            step.to_string(),
            "link add eth0 (macvlan on eth9): Network is unreachable: Nexthop has invalid gateway"
        );
        assert_eq!((step.step(), step.errno()), (Some(3), Some(libc::ENETUNREACH)));
    }
}
