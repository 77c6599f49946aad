//! Finds out which Podman command has started the plugin.
//!
//! A plugin gets the same input for `podman network disconnect` as for the first half of `podman network reload`. It is
//! not called again if the second half fails in another driver, so only the command can tell the two apart.
//! Likewise, a restart after a crash looks just like `podman restart`.

use std::fs;
use std::os::unix::process;

/// The number of ancestors to examine. Podman is the second, after netavark, unless a script wraps either program.
const MAX_ANCESTORS: usize = 4;

/// Returns the ID of the `podman network reload` process that has started the plugin, if one has.
pub(crate) fn reloading_podman() -> Option<u32> {
    find_command(["network", "reload"])
}

/// Returns whether the plugin runs for the command that applies the restart policy of a container that has exited.
pub(crate) fn is_cleanup() -> bool {
    find_command(["container", "cleanup"]).is_some()
}

/// Returns the ID of the nearest ancestor that runs the subcommand `command`.
fn find_command(command: [&str; 2]) -> Option<u32> {
    let mut pid = process::parent_id();
    for _ in 0..MAX_ANCESTORS {
        if has_command(&fs::read(format!("/proc/{pid}/cmdline")).ok()?, command) {
            return Some(pid);
        }
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        pid = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()?;
    }
    None
}

fn has_command(command_line: &[u8], command: [&str; 2]) -> bool {
    let words: Vec<&[u8]> = command_line.split(|byte| *byte == 0).collect();
    words.windows(2).any(|pair| pair == command.map(str::as_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_command_itself_is_a_reload() {
        let is_reload = |line: &[u8]| has_command(line, ["network", "reload"]);
        assert!(is_reload(b"podman\0--log-level=info\0network\0reload\0--all\0"));
        assert!(!is_reload(b"podman\0network\0disconnect\0lan\0reload\0"));
        assert!(!is_reload(b"sh\0-c\0podman network reload web; podman network disconnect lan web\0"));
    }
}
