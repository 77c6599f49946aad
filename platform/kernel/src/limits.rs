//! Explains the errors that the kernel returns when one of its limits is reached.
//!
//! One errno can stand for several limits, so the code that knows the operation says which one applies.

use plan::Op;
use plan::overlay::GATEWAY_BRIDGE;

use crate::Error;

/// A limit that only some operations can reach. It displays as a description, followed by a hint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Limit {
    /// Port numbers have 10 bits, and 0 is reserved (net/bridge/br_if.c, `find_portno`).
    #[error(
        "the overlay's bridge has reached the kernel's limit of 1,023 ports, which allows 1,022 containers per host; \
         hint: use another overlay, or run the container on another host"
    )]
    OverlayPorts,
    /// The egress bridge has no free port.
    #[error(
        "the egress bridge, which all overlays share, has reached the kernel's limit of 1,023 ports; hint: create \
         overlays that need no egress with --internal, or run the container on another host"
    )]
    EgressPorts,
    /// The numbers for a name such as `eth%d` (net/core/dev.c, `__dev_alloc_name`).
    #[error("no interface name of this form is free; hint: remove unused interfaces")]
    InterfaceNames,
    /// The neighbor table, which all namespaces share.
    #[error(
        "the kernel's neighbor table is full; hint: raise the sysctls net.ipv4.neigh.default.gc_thresh3 and \
         net.ipv6.neigh.default.gc_thresh3"
    )]
    Neighbors,
    /// Each `group` overlay joins its group on the one socket of its port (net/ipv4/igmp.c, `__ip_mc_join_group`).
    #[error("the VXLAN socket cannot join more multicast groups; hint: raise the sysctl net.ipv4.igmp_max_memberships")]
    MulticastGroups,
    /// The number of network namespaces.
    #[error("the limit on network namespaces was reached; hint: raise the sysctl user.max_net_namespaces")]
    Namespaces,
    /// The number of mounts.
    #[error("the limit on mounts was reached; hint: raise the sysctl fs.mount-max")]
    Mounts,
    /// The number of threads.
    #[error("the limit on threads was reached; hint: raise the sysctl kernel.threads-max, or TasksMax under systemd")]
    Threads,
}

impl Limit {
    pub(crate) fn errno(self) -> i32 {
        match self {
            Self::OverlayPorts | Self::EgressPorts => libc::EXFULL,
            Self::InterfaceNames => libc::ENFILE,
            Self::Neighbors | Self::MulticastGroups => libc::ENOBUFS,
            Self::Namespaces | Self::Mounts => libc::ENOSPC,
            Self::Threads => libc::EAGAIN,
        }
    }
}

impl Error {
    /// Attributes the error to `limit`, if it has that limit's errno.
    pub(crate) fn limited_by(self, limit: Limit) -> Self {
        match self {
            Self::Rejected { op, errno, .. } if errno == limit.errno() => Self::LimitReached { op, limit },
            other => other,
        }
    }

    /// Attributes the error to the limit that `op` can reach, if it has that limit's errno.
    pub(crate) fn with_limit_of(self, op: &Op) -> Self {
        let limit = match op {
            Op::SetPort(port) if port.bridge.as_str() == GATEWAY_BRIDGE => Limit::EgressPorts,
            Op::SetPort(_) => Limit::OverlayPorts,
            Op::AddLink(_) => Limit::InterfaceNames,
            Op::PutNeighbor(_) | Op::AddRoute(_) | Op::AddNamespaceRoute(_) => Limit::Neighbors,
            Op::SetUp { .. } => Limit::MulticastGroups,
            _ => return self,
        };
        self.limited_by(limit)
    }
}

/// Names the limit on open files that `errno` stands for, followed by a hint. Any operation can reach those.
pub fn explain_limit(errno: i32) -> Option<&'static str> {
    match errno {
        libc::EMFILE => Some(
            "the daemon has reached its limit on open files; hint: raise `ulimit -n`, or LimitNOFILE under systemd",
        ),
        libc::ENFILE => Some("the host has reached its limit on open files; hint: raise the sysctl fs.file-max"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_limit_and_a_fix() {
        for (limit, errno, expected) in [
            (Limit::OverlayPorts, libc::EXFULL, "1,022 containers"),
            (Limit::EgressPorts, libc::EXFULL, "--internal"),
            (Limit::Neighbors, libc::EMFILE, "LimitNOFILE"),
            (Limit::Neighbors, libc::ENFILE, "fs.file-max"),
            (Limit::Neighbors, libc::ENOBUFS, "gc_thresh3"),
            (Limit::MulticastGroups, libc::ENOBUFS, "igmp_max_memberships"),
            (Limit::Namespaces, libc::ENOSPC, "user.max_net_namespaces"),
            (Limit::Mounts, libc::ENOSPC, "fs.mount-max"),
        ] {
            let error = Error::refused("operation", errno).limited_by(limit);
            let message = error.to_string();
            assert!(error.is_limit() && error.errno() == Some(errno), "{message}");
            assert!(message.contains(expected) && message.contains("; hint: "), "{message}");
        }
        assert!(!Error::refused("create /run/n", libc::ENOSPC).limited_by(Limit::Neighbors).is_limit());
    }
}
