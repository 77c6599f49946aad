//! Finds out which of the host's sockets belong to a container that shares its network, or to its runtime.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;

use explain::Protocol;

use crate::path::procfs;

/// Lists the listening TCP sockets or the unconnected UDP sockets of the calling thread's namespace, with their inodes.
pub fn listening(protocol: Protocol) -> Vec<(SocketAddr, u64)> {
    procfs::sockets(protocol)
}

/// Returns the inodes of the sockets of the container whose main process is `pid`. Scans all of `/proc`.
pub fn of_container(pid: u32) -> BTreeSet<u64> {
    let namespace = |pid: u32, kind: &str| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
    // A container can share the host's processes, but never its mounts.
    let kind = if namespace(pid, "pid") == namespace(std::process::id(), "pid") { "mnt" } else { "pid" };
    let own = namespace(pid, kind);

    held_by(procfs::processes().filter(|other| own.is_some() && namespace(*other, kind) == own))
}

/// Returns the ports of the calling thread's namespace that Podman reserves. It leaves their sockets with `conmon`,
/// which never serves them.
pub(crate) fn reserved_by_podman(protocol: Protocol) -> Vec<u16> {
    let reserved = held_by(procfs::processes().filter(|pid| procfs::is_root_process(*pid, "conmon")));
    let sockets = listening(protocol).into_iter().filter(|(_, inode)| reserved.contains(inode));
    sockets.map(|(address, _)| address.port()).collect()
}

/// Returns the inodes of the sockets that `processes` have open.
fn held_by(processes: impl Iterator<Item = u32>) -> BTreeSet<u64> {
    let mut inodes = BTreeSet::new();
    for process in processes {
        let descriptors = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
        for target in descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok()) {
            let number = target.to_str().and_then(|text| text.strip_prefix("socket:[")?.strip_suffix(']'));
            inodes.extend(number.and_then(|number| number.parse::<u64>().ok()));
        }
    }
    inodes
}
