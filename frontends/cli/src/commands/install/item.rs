//! Creates and removes the files and symlinks that `install` manages.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::paths::Root;
use crate::error::Error;

/// A file or symlink to install. Its path refers to the target system, without the `--root` prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) path: PathBuf,
    pub(super) content: Content,
    /// A short description shown in the command's output.
    pub(super) purpose: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Content {
    /// A symbolic link to this path.
    Link(PathBuf),
    /// A regular file with these contents.
    Text(String),
}

impl Content {
    fn write(&self, destination: &Path) -> io::Result<()> {
        match self {
            Self::Link(target) => symlink(target, destination),
            // `create_new` avoids overwriting a file that appeared after the check.
            Self::Text(text) => fs::File::create_new(destination)?.write_all(text.as_bytes()),
        }
    }
}

/// The result of installing or removing an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Created,
    Updated,
    Present,
    Removed,
    Absent,
    Foreign,
}

/// The current state of an item's path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PathState {
    Missing,
    /// The item is already installed.
    Current,
    /// A symlink to a binary of the same name in another directory, left by a previous installation.
    Outdated,
    Unmanaged,
}

impl Item {
    fn state(&self, destination: &Path) -> Result<PathState, Error> {
        let failed = |source| file_error("inspect", destination, source);
        let file = match fs::symlink_metadata(destination) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(PathState::Missing),
            Err(error) => return Err(failed(error)),
        };

        Ok(match &self.content {
            Content::Link(target) if file.is_symlink() => {
                let found = fs::read_link(destination).map_err(failed)?;
                if found == *target {
                    PathState::Current
                } else if found.file_name() == target.file_name() {
                    PathState::Outdated
                } else {
                    PathState::Unmanaged
                }
            }
            Content::Text(text) if file.is_file() => {
                if fs::read(destination).map_err(failed)? == text.as_bytes() {
                    PathState::Current
                } else {
                    PathState::Unmanaged
                }
            }
            _ => PathState::Unmanaged,
        })
    }

    /// Fails if an unmanaged file occupies the item's path.
    pub(super) fn check(&self, root: &Root) -> Result<(), Error> {
        let destination = root.inside(&self.path);
        match self.state(&destination)? {
            PathState::Unmanaged => Err(Error::UnmanagedFile { path: destination }),
            _ => Ok(()),
        }
    }

    /// Installs the item, replacing an outdated symlink if necessary.
    pub(super) fn create(&self, root: &Root) -> Result<Outcome, Error> {
        let destination = root.inside(&self.path);
        let outcome = match self.state(&destination)? {
            PathState::Current => return Ok(Outcome::Present),
            PathState::Unmanaged => return Err(Error::UnmanagedFile { path: destination }),
            PathState::Missing => Outcome::Created,
            PathState::Outdated => Outcome::Updated,
        };

        if let Some(directory) = destination.parent() {
            fs::create_dir_all(directory).map_err(|source| file_error("create directory", directory, source))?;
        }
        if outcome == Outcome::Updated {
            fs::remove_file(&destination).map_err(|source| file_error("remove", &destination, source))?;
        }
        self.content.write(&destination).map_err(|source| file_error("create", &destination, source))?;
        Ok(outcome)
    }

    /// Removes the item, leaving unmanaged files untouched.
    pub(super) fn remove(&self, root: &Root) -> Result<Outcome, Error> {
        let destination = root.inside(&self.path);
        match self.state(&destination)? {
            PathState::Missing => Ok(Outcome::Absent),
            PathState::Unmanaged => Ok(Outcome::Foreign),
            PathState::Current | PathState::Outdated => {
                fs::remove_file(&destination).map_err(|source| file_error("remove", &destination, source))?;
                Ok(Outcome::Removed)
            }
        }
    }
}

fn file_error(operation: &'static str, path: &Path, source: io::Error) -> Error {
    Error::File { operation, path: path.into(), source }
}
