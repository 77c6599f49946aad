//! Creates and removes the files and symlinks that `install` manages.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::copies;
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
    /// A copy of the program at this path.
    Copy(PathBuf),
    /// A regular file with these contents.
    Text(String),
}

impl Content {
    fn write(&self, root: &Root, destination: &Path) -> io::Result<()> {
        match self {
            Self::Link(target) => symlink(target, destination),
            Self::Copy(original) => copies::write(&root.inside(original), destination),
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
    /// A previous installation has left a copy of another version, or a symlink to a binary of the same name.
    Outdated,
    Unmanaged,
}

impl Item {
    fn state(&self, root: &Root, destination: &Path) -> Result<PathState, Error> {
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
            Content::Copy(original) if file.is_symlink() => {
                let found = fs::read_link(destination).map_err(failed)?;
                if found.file_name() == original.file_name() { PathState::Outdated } else { PathState::Unmanaged }
            }
            // If the plugin directory is the one with the original, then that is not ours to remove.
            Content::Copy(original) if file.is_file() && *original != self.path => {
                let found = fs::read(destination).map_err(failed)?;
                if fs::read(root.inside(original)).is_ok_and(|wanted| wanted == found) {
                    PathState::Current
                } else if copies::is_listed(root, &self.path).map_err(failed)? {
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
        match self.state(root, &destination)? {
            PathState::Unmanaged => Err(Error::UnmanagedFile { path: destination }),
            _ => Ok(()),
        }
    }

    /// Installs the item, replacing an outdated one if necessary.
    pub(super) fn create(&self, root: &Root) -> Result<Outcome, Error> {
        let destination = root.inside(&self.path);
        let outcome = match self.state(root, &destination)? {
            PathState::Current => Outcome::Present,
            PathState::Unmanaged => return Err(Error::UnmanagedFile { path: destination }),
            PathState::Missing => Outcome::Created,
            PathState::Outdated => Outcome::Updated,
        };

        if let Some(directory) = destination.parent() {
            fs::create_dir_all(directory).map_err(|source| file_error("create directory", directory, source))?;
        }
        if outcome == Outcome::Updated && !self.is_copy() {
            fs::remove_file(&destination).map_err(|source| file_error("remove", &destination, source))?;
        }
        if outcome != Outcome::Present {
            self.content.write(root, &destination).map_err(|source| file_error("create", &destination, source))?;
        }
        if self.is_copy() {
            copies::remember(root, &self.path).map_err(list_error)?;
        }
        Ok(outcome)
    }

    /// Removes the item, leaving unmanaged files untouched.
    pub(super) fn remove(&self, root: &Root) -> Result<Outcome, Error> {
        let destination = root.inside(&self.path);
        let outcome = match self.state(root, &destination)? {
            PathState::Missing => Outcome::Absent,
            PathState::Unmanaged => Outcome::Foreign,
            // The DaemonSet of the same release writes the same bytes, so only the list shows that a copy is ours.
            PathState::Current if self.is_copy() && !copies::is_listed(root, &self.path).map_err(list_error)? => {
                Outcome::Foreign
            }
            PathState::Current | PathState::Outdated => {
                fs::remove_file(&destination).map_err(|source| file_error("remove", &destination, source))?;
                Outcome::Removed
            }
        };
        if self.is_copy() {
            copies::forget(root, &self.path).map_err(list_error)?;
        }
        Ok(outcome)
    }

    fn is_copy(&self) -> bool {
        matches!(self.content, Content::Copy(_))
    }
}

fn list_error(source: io::Error) -> Error {
    file_error("update", Path::new(copies::LIST), source)
}

fn file_error(operation: &'static str, path: &Path, source: io::Error) -> Error {
    Error::File { operation, path: path.into(), source }
}
