//! Recovery from I/O errors.
//!
//! After an I/O error, redb rejects all operations until it is reopened. Reopening also shows whether a commit whose
//! flush failed reached the disk. It writes to the file, so while that fails, reads are served from a copy in memory.

use ::redb::Database;

use super::apply::Applied;
use super::file::{self, Access, Opened};
use super::writer::{Failure, Writer};
use crate::Error;

/// The database, and whether it accepts commits.
pub(super) enum Handle {
    Open(Database),
    /// The file is not open. The copy is `None` unless the file is still readable.
    Failed {
        reason: String,
        copy: Option<Database>,
    },
}

impl Handle {
    pub(super) fn failed(reason: impl Into<String>) -> Handle {
        Handle::Failed { reason: reason.into(), copy: None }
    }

    /// Returns the database for a read, or the reason that there is none.
    pub(super) fn readable(&self) -> Result<&Database, String> {
        match self {
            Handle::Open(database) | Handle::Failed { copy: Some(database), .. } => Ok(database),
            Handle::Failed { reason, copy: None } => Err(reason.clone()),
        }
    }

    /// Returns the database for a commit, or the reason that there is none.
    pub(super) fn writable(&self) -> Result<&Database, String> {
        match self {
            Handle::Open(database) => Ok(database),
            Handle::Failed { reason, .. } => Err(reason.clone()),
        }
    }
}

impl Writer {
    /// Reopens the database after a failed commit. Returns the batch's results if it was persisted despite the error.
    pub(super) fn resolve_failure(&mut self, failure: Failure) -> Result<Applied, Error> {
        let Failure { reason, uncertain } = failure;
        let operation = "commit to store";
        let object = self.shared.name.clone();

        match (self.reopen_database(&reason), uncertain) {
            (Some(revision), Some(applied)) if applied.revision == revision => {
                self.count(&applied);
                Ok(applied)
            }
            (Some(revision), _) if revision != self.shared.history.revision() => {
                self.shared.history.restart(revision);
                Err(Error::Unknown { operation, object, reason })
            }
            (None, Some(_)) => Err(Error::Unknown { operation, object, reason }),
            _ => Err(Error::Unavailable { operation, object, reason }),
        }
    }

    /// Reopens the database if an earlier failure left it closed. If a commit with an unknown outcome turns out to be
    /// persisted, resets the history, because watches never received it.
    pub(super) fn reopen_if_closed(&mut self) {
        if self.shared.database.read().writable().is_ok() {
            return;
        }

        let Ok(Opened { database, revision }) = (self.reopen)(Access::ReadWrite) else { return };
        *self.shared.database.write() = Handle::Open(database);
        tracing::info!(store = self.shared.name, revision, "reopened the store");
        if revision != self.shared.history.revision() {
            self.shared.history.restart(revision);
        }
    }

    /// Closes and reopens an open database and returns its revision. Returns `None` on failure, after which commits
    /// fail with `reason`.
    fn reopen_database(&mut self, reason: &str) -> Option<u64> {
        let mut handle = self.shared.database.write();
        if handle.writable().is_err() {
            return None;
        }

        // The write lock excludes all readers, so dropping the database releases its file lock before the reopen.
        let failed = std::mem::replace(&mut *handle, Handle::failed(reason));
        let _ = file::catch_panic(move || drop(failed));

        match (self.reopen)(Access::ReadWrite) {
            Ok(Opened { database, revision }) => {
                *handle = Handle::Open(database);
                Some(revision)
            }
            Err(error) => {
                tracing::warn!(store = self.shared.name, %error, "failed to reopen the store; will retry");
                let copy = (self.reopen)(Access::Copy).ok().map(|opened| opened.database);
                *handle = Handle::Failed { reason: reason.to_owned(), copy };
                None
            }
        }
    }
}
