//! Finds out which Podman command has started the plugin.
//!
//! A plugin gets the same input for `podman network disconnect` as for the first half of `podman network reload`. It is
//! not called again if the second half fails in another driver, so only the command can tell the two apart.
//! Likewise, a restart after a crash looks just like `podman restart`, and a network that has lost its options in
//! Podman's Docker API looks like one from `podman network create --disable-dns`.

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

/// Returns whether the plugin runs for a request to Podman's API, which serves both Docker's clients and Podman's own.
pub(crate) fn is_api_request() -> bool {
    find_command(["system", "service"]).is_some()
}

/// Returns whether a process on this host is running `podman network create --disable-dns` for the network `name`. With
/// `--remote`, that process is no ancestor of the plugin. Docker's command has no such flag.
pub(crate) fn is_created_without_dns(name: &str) -> bool {
    let Ok(processes) = fs::read_dir("/proc") else { return false };
    let mut command_lines = processes.flatten().filter_map(|process| fs::read(process.path().join("cmdline")).ok());
    command_lines.any(|command_line| creates_without_dns(&command_line, name))
}

fn creates_without_dns(command_line: &[u8], name: &str) -> bool {
    let has_word = |word: &str| command_line.split(|byte| *byte == 0).any(|found| found == word.as_bytes());
    // The flag's value has many spellings, but only a true one leads here.
    let has_flag = command_line.split(|byte| *byte == 0).any(|word| word.starts_with(b"--disable-dns"));
    has_command(command_line, ["network", "create"]) && has_flag && has_word(name)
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

    #[test]
    fn only_podmans_own_command_for_the_same_network_explains_disabled_dns() {
        assert!(creates_without_dns(b"podman\0--remote\0network\0create\0--disable-dns\0lan\0", "lan"));
        assert!(creates_without_dns(b"podman\0--remote\0network\0create\0--disable-dns=True\0lan\0", "lan"));
        assert!(!creates_without_dns(b"podman\0--remote\0network\0create\0--disable-dns\0lan\0", "guest"));
        assert!(!creates_without_dns(b"docker\0network\0create\0-o\0parent=eth1\0guest\0", "guest"));
    }
}
