//! Runs the distribution's etcd as an unprivileged process that outlives the daemon.
//!
//! Its files are in `STATE_DIR/store`. etcd's user cannot enter the state directory, so etcd starts with the store
//! directory as its working directory, and finds its files through `/proc/self/cwd`.

pub(crate) mod crash;
mod disk;
pub(crate) mod failures;
mod log;
mod process;
pub(crate) mod repetitions;
pub(crate) mod settings;
mod tree;

use std::collections::BTreeSet;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fmt, fs, io};

use disk::SlowSyncs;
use kernel::service::{Account, Runner, Service};
use model::{ErrorCode, Installation};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use settings::Settings;

use crate::error::{Error, Result};
use crate::system;
use crate::system::OLD_SUFFIX;

/// The minor version of an etcd 3 release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Version(pub(crate) u32);

impl Version {
    /// The first version with learners.
    const OLDEST: Self = Self(4);

    /// Returns the version of the etcd on the `PATH`. Fails if there is none, or if it is too old.
    pub(crate) fn installed() -> Result<Self> {
        let failed = |message: String| Error::new(ErrorCode::EtcdFailed, message);
        let output = kernel::child::output(Command::new("etcd").arg("--version"), &[], kernel::child::TIMEOUT)
            .map_err(|error| {
                let hint = Installation::server_hint("etcd-server", Path::exists);
                match error.kind() {
                    io::ErrorKind::NotFound => failed(format!("etcd is not installed; hint: {hint}")),
                    _ => failed(format!("failed to run etcd: {error}; hint: {hint}")),
                }
            })?;

        let text = String::from_utf8_lossy(&output.stdout);
        if let Some(version) = text.strip_prefix("etcd Version: ").and_then(Self::parse)
            && version >= Self::OLDEST
        {
            return Ok(version);
        }

        let found = text.lines().next().unwrap_or("this etcd");
        let hint = "put etcd 3.4 or later in /usr/local/bin";
        Err(failed(format!("{found:?} is not supported; hint: {hint}")))
    }

    /// Parses text that starts with a release number, such as `3.5.16`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let rest = text.strip_prefix("3.")?;
        let minor = rest.split('.').next()?;
        minor.parse().ok().map(Self)
    }

    /// Returns whether this version can join members that run `cluster`. etcd supports a skew of one minor version.
    pub(crate) fn can_join(self, cluster: Self) -> bool {
        matches!(self.0.checked_sub(cluster.0), Some(0 | 1))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}", self.0)
    }
}

/// This host's etcd: its files and its process.
pub(crate) struct Etcd {
    directory: PathBuf,
    service: Service,
    slow_syncs: SlowSyncs,
}

impl Etcd {
    pub(crate) fn new(state_dir: &Path, run_dir: &Path) -> Self {
        let directory = state_dir.join("store");
        let service = Service::new(process::IDENTITY, directory.clone(), run_dir);
        Self { directory, service, slow_syncs: SlowSyncs::default() }
    }

    /// Writes etcd's configuration. A running etcd rereads its certificates and revocation lists for each connection.
    pub(crate) fn configure(&self, settings: &Settings) -> Result<()> {
        let tls = self.directory.join("tls");
        let data = self.directory.join("data");
        for directory in [&self.directory, &tls] {
            system::create_directory(directory, 0o755)?;
        }
        if !data.exists() {
            system::create_directory(&data, 0o700)?;
        }

        // The account also changes if the package is installed after the cluster was created.
        if !fs::metadata(&data).is_ok_and(|metadata| metadata.uid() == self.service.account.uid) {
            self.stop()?;
            tree::chown_tree(&data, self.service.account).map_err(Error::io("change the owner of", &data))?;
        }

        for (name, contents) in &settings.tls_files {
            system::write_file(&tls.join(name), contents, Some(self.service.account.gid))?;
        }
        system::write_file(&self.directory.join(process::ENVIRONMENT_FILE), settings.environment.as_bytes(), None)
    }

    /// Stops etcd, deletes its keys and renames its data to `data.old-TIME`.
    pub(crate) fn retire(&self) -> Result<()> {
        self.stop()?;
        let data = self.directory.join("data");
        if fs::remove_dir(&data).is_err() {
            system::archive(&data)?;
        }
        tree::remove_tree(&self.directory.join("tls"))
    }

    /// Stops etcd and deletes all of its files.
    pub(crate) fn erase(&self) -> Result<()> {
        if self.directory.exists() {
            self.stop()?;
        }
        tree::remove_tree(&self.directory)
    }

    /// Reads the records from the database of the stopped etcd.
    pub(crate) fn read_records(&self) -> Result<Vec<store::Entry>> {
        let path = self.directory.join("data/member/snap/db");
        let database = read_untrusted(&path).map_err(Error::io("read", &path))?;
        Ok(store::read_etcd_database(&database, store::DEFAULT_PREFIX)?)
    }

    /// Returns the IDs of the users that connect to etcd: root, the daemon's and etcd's own.
    pub(crate) fn users(&self) -> BTreeSet<u32> {
        [0, Account::current().uid, self.service.account.uid].into()
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the space that etcd's user can still use, in MiB, or `None` if it is unknown.
    pub(crate) fn free_mib(&self) -> Option<u64> {
        let disk = self.directory.ancestors().find_map(|directory| rustix::fs::statvfs(directory).ok())?;
        // Btrfs has no limit on inodes, and reports none.
        let has_inodes = disk.f_files == 0 || disk.f_favail > 0;
        Some(if has_inodes { disk.f_bavail.saturating_mul(disk.f_frsize) >> 20 } else { 0 })
    }

    /// Returns the number of data directories that [`Etcd::retire`] has kept.
    pub(crate) fn old_copies(&self) -> usize {
        let Ok(files) = fs::read_dir(&self.directory) else { return 0 };
        files.flatten().filter(|file| file.file_name().to_string_lossy().contains(OLD_SUFFIX)).count()
    }

    /// Returns the command that starts a stopped etcd, or `None` if the daemon starts it.
    pub(crate) fn start_command(&self) -> Option<&'static str> {
        match self.service.runner {
            Runner::Systemd => Some("systemctl start trunkline-store"),
            Runner::Detached => None,
        }
    }

    /// Returns the path of etcd's log, or the command that shows it.
    pub(crate) fn log_location(&self) -> String {
        self.service.log_location()
    }
}

/// Reads a file that etcd's user controls, and could have made a FIFO or a link to a device.
fn read_untrusted(path: &Path) -> io::Result<Vec<u8>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = fs::File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let length = file.metadata()?.len();

    let mut bytes = Vec::new();
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}
