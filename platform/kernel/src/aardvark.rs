//! Reads which upstream servers the user has chosen for a container on one of Podman's own bridges.
//!
//! Podman does not tell a plugin about `--dns`. netavark writes it to the configuration of aardvark-dns, which has one
//! file for each bridge (`commit_entries` in netavark's `src/dns/aardvark.rs`). It does so after the plugin has
//! returned, and again after `podman network update`, so the files must be read when the answer is needed.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{CWD, Dir, Mode, OFlags};
use rustix::mount::{OpenTreeFlags, open_tree};

/// The run directory of the networks of root's Podman. It exists before any plugin is called.
pub const RUN_DIRECTORY: &str = "/run/containers/networks";

/// The directory of the files in [`RUN_DIRECTORY`], which exists only once a container has been on a bridge.
const CONFIGURATION: &str = "aardvark-dns";
const PID_FILE: &[u8] = b"aardvark.pid";

/// Opens [`RUN_DIRECTORY`] for a process that must not reach any other file.
///
/// The descriptor is the root of a mount that is attached nowhere, so `..` does not lead out of it (open_tree(2)).
pub(crate) fn open_detached() -> io::Result<OwnedFd> {
    Ok(open_tree(CWD, RUN_DIRECTORY, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?)
}

/// Returns the servers to which aardvark-dns forwards the queries of the container with the full ID `container`, in
/// their order. The list is empty if the user has chosen none. `run_directory` must refer to [`RUN_DIRECTORY`].
///
/// Returns `None` if the files cannot be read or do not list the container, as while netavark rewrites them.
pub fn chosen_servers(run_directory: impl AsFd, container: &str) -> Option<Vec<IpAddr>> {
    parse(&read_files(run_directory).ok()?, container)
}

fn read_files(run_directory: impl AsFd) -> io::Result<Vec<String>> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let directory = rustix::fs::openat(run_directory, CONFIGURATION, flags | OFlags::DIRECTORY, Mode::empty())?;

    let mut files = Vec::new();
    for entry in Dir::read_from(&directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if !name.to_bytes().starts_with(b".") && name.to_bytes() != PID_FILE {
            let file = File::from(rustix::fs::openat(&directory, name, flags, Mode::empty())?);
            files.push(io::read_to_string(file)?);
        }
    }
    Ok(files)
}

/// Finds the servers of `container` in `files`. As in aardvark-dns, its own servers replace those of its bridges.
///
/// A file's first line is `GATEWAYS [SERVERS]`, and the others are `ID IPV4 IPV6 NAMES [SERVERS]`.
fn parse(files: &[String], container: &str) -> Option<Vec<IpAddr>> {
    let mut is_listed = false;
    let mut of_bridges = Vec::new();
    for file in files {
        let mut lines = file.lines();
        let header = lines.next().unwrap_or_default();
        let Some(line) = lines.find(|line| line.split(' ').next() == Some(container)) else { continue };

        let own = servers(line.split(' ').nth(4))?;
        if !own.is_empty() {
            return Some(own);
        }
        is_listed = true;
        of_bridges.extend(servers(header.split(' ').nth(1))?);
    }
    is_listed.then_some(of_bridges)
}

/// Parses an optional, comma-separated list. Returns `None` if it has anything other than IP addresses.
fn servers(field: Option<&str>) -> Option<Vec<IpAddr>> {
    field.unwrap_or_default().split_terminator(',').map(|server| server.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_of_the_container_replace_those_of_its_bridges() {
        let files = [
            "10.89.0.1,fd00::1\nplain 10.89.0.2 fd00::2 db,0123\nboth 10.89.0.3  app\nodd 10.89.0.4  x tls://y\n",
            "10.89.1.1 192.0.2.1,192.0.2.2\nboth 10.89.1.3  app\nown 10.89.1.4  web 2001:db8::53\n",
            "",
        ];
        for (container, expected) in [
            ("plain", Some(&[][..])),
            ("both", Some(&["192.0.2.1", "192.0.2.2"])),
            ("own", Some(&["2001:db8::53"])),
            ("odd", None),
            ("absent", None),
        ] {
            let expected = expected.map(|servers| servers.iter().map(|server| server.parse().unwrap()).collect());
            assert_eq!(parse(&files.map(str::to_owned), container), expected, "{container}");
        }
    }
}
