//! Mounts the real machine's cgroup v2 hierarchy without changing it.

use std::fs;

/// Returns a shell command that mounts the cgroup v2 hierarchy on `target`, which the shell expands.
///
/// Options such as `nsdelegate` apply to the whole system, and each mount in the initial cgroup namespace replaces them
/// (the kernel's `cgroup-v2.rst`, "Mounting"). A plain mount would clear those that systemd has set.
pub fn cgroup2_mount_command(target: &str) -> String {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let options = mounts.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        match fields[..] {
            [_, _, "cgroup2", options, ..] => Some(options),
            _ => None,
        }
    });
    format!(r#"mount -t cgroup2 -o {},rw cgroup2 "{target}""#, options.unwrap_or("defaults"))
}
