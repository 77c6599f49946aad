//! Keeps what an unfinished migration needs in the state directory, so that it survives a crash or a reboot.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use kernel::file::{self, Options};
use serde::{Deserialize, Serialize};

use super::definition::Definition;
use super::members::Member;
use super::parent::Parent;
use crate::error::Error;
use crate::output::progress::with_progress;

/// Everything that disappears with a Docker network.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Migration {
    pub(super) definition: Definition,
    pub(super) members: Vec<Member>,
    pub(super) parent: Option<Parent>,
}

/// A directory with a file for each unfinished migration.
pub(super) struct Journal {
    directory: PathBuf,
}

impl Journal {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    /// Creates the directory, and waits for any other migration. The lock lasts until the result is dropped.
    pub(super) fn lock(&self) -> Result<File, Error> {
        let path = &self.directory;
        // Anyone who can read a directory can lock it.
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed("create", path))?;
        let directory = File::open(path).map_err(failed("open", path))?;
        with_progress("Waiting for another migration", || directory.lock()).map_err(failed("lock", path))?;
        Ok(directory)
    }

    /// Returns the unfinished migration of a network, given its name or its former ID as Docker prints it.
    pub(super) fn find(&self, reference: &str) -> Result<Option<Migration>, Error> {
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            found => found.map_err(failed("read", &self.directory))?,
        };

        for entry in entries {
            let path = entry.map_err(failed("read", &self.directory))?.path();
            if path.extension().is_none_or(|extension| extension != "json") {
                continue;
            }
            let migration = read(&path).map_err(failed("read", &path))?;
            if migration.definition.name == reference || crate::docker::is_id(reference, &migration.definition.id) {
                return Ok(Some(migration));
            }
        }
        Ok(None)
    }

    /// Writes `migration` to the disk. A crash leaves either the earlier file or the new one.
    pub(super) fn save(&self, migration: &Migration) -> Result<(), Error> {
        let path = self.path(&migration.definition.name);
        let contents = serde_json::to_vec_pretty(migration).map_err(|error| failed("write", &path)(error.into()))?;
        file::replace(&path, &contents, Options { mode: 0o644, ..Options::PRIVATE }).map_err(failed("write", &path))
    }

    pub(super) fn remove(&self, network: &str) -> Result<(), Error> {
        let path = self.path(network);
        fs::remove_file(&path).map_err(failed("remove", &path))
    }

    fn path(&self, network: &str) -> PathBuf {
        self.directory.join(format!("{network}.json"))
    }
}

fn read(path: &Path) -> io::Result<Migration> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::File { operation, path: path.to_owned(), source }
}
