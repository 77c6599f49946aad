//! Removes the temporary files and cgroups of a run.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use crate::error::Error;
use crate::scratch::ScratchDir;

const PREFIX: &str = "trunkline-run-";

/// How long the kernel may take to remove killed processes from their cgroups.
const CGROUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The directory for a run's temporary files.
///
/// Cgroups and directories in /dev/shm cannot be inside it, so their names start with its name instead (see
/// `testkit::unique_name`). Dropping this value removes those too.
pub(super) struct RunDirectory(ScratchDir);

impl RunDirectory {
    /// Creates the directory, and cleans up after the runs whose supervisor was killed.
    pub(super) fn new() -> Result<Self, Error> {
        // The user's TMPDIR may be private, but some servers run as other users and must read the files of a test.
        let parent = Path::new("/tmp");
        for abandoned in ScratchDir::adopt_abandoned(parent, PREFIX) {
            drop(Self(abandoned));
        }
        ScratchDir::with_prefix(parent, PREFIX).map(Self)
    }

    /// Returns the environment variables through which the run's programs find the directory and its name.
    pub(super) fn env(&self) -> [(&str, &OsStr); 2] {
        [("TMPDIR", self.0.path().as_os_str()), ("TRUNKLINE_LAB_RUN", self.name())]
    }

    fn name(&self) -> &OsStr {
        self.0.path().file_name().unwrap_or_default()
    }

    fn owns(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(&format!("{}-", self.name().display()))
    }

    /// Removes the run's cgroups anywhere below `parent`. With cgroup v1, each controller has its own tree.
    fn remove_cgroups(&self, parent: &Path, deadline: Instant) {
        for cgroup in subdirectories(parent) {
            if !self.owns(&cgroup) {
                self.remove_cgroups(&cgroup, deadline);
                continue;
            }
            // If the supervisor itself was killed, a machine may still be running. Only cgroup v2 has this file.
            let _ = fs::write(cgroup.join("cgroup.kill"), "1");
            while remove_cgroup(&cgroup).is_err() && Instant::now() < deadline {
                thread::sleep(Duration::from_millis(20));
            }
        }
    }
}

impl Drop for RunDirectory {
    fn drop(&mut self) {
        self.remove_cgroups(Path::new("/sys/fs/cgroup"), Instant::now() + CGROUP_TIMEOUT);
        for directory in subdirectories(Path::new("/dev/shm")) {
            if self.owns(&directory) {
                let _ = fs::remove_dir_all(directory);
            }
        }
    }
}

/// Removes a cgroup and those below it. Their files cannot be deleted, and disappear with the directories.
fn remove_cgroup(cgroup: &Path) -> io::Result<()> {
    for child in subdirectories(cgroup) {
        remove_cgroup(&child)?;
    }
    fs::remove_dir(cgroup)
}

/// Lists the directories in `parent`, without symbolic links.
fn subdirectories(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}
