//! What can go wrong.

use std::path::PathBuf;

use crate::{Condition, LeaseId};

/// An operation on a store that failed. Nothing was changed, except where [`Error::unsettled`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The first condition of a transaction that did not hold.
    #[error("transaction conflict: {condition}, but {}", presence(.found))]
    Conflict {
        /// The condition.
        condition: Condition,
        /// The revision at which its key was last changed, `None` where there is no such key.
        found: Option<u64>,
    },
    /// The changes that a watch asked for are no longer kept: list afresh.
    #[error("history before revision {oldest} has been compacted")]
    Compacted {
        /// The lowest revision after which a watch can begin.
        oldest: u64,
    },
    /// A watch asked for a revision that the store has not reached, so it is not the store that it
    /// was: list afresh.
    #[error("store revision went back from {asked} to {current}: the store was restored or replaced")]
    Receded {
        /// The revision that the caller has seen.
        asked: u64,
        /// The store's own.
        current: u64,
    },
    /// The lease has ended, or never was.
    #[error("lease {lease} does not exist or has expired")]
    NoLease {
        /// The lease.
        lease: LeaseId,
    },
    /// The operation breaks a rule that holds for every backend, such as a limit of size.
    #[error("{object}: {reason}")]
    Invalid {
        /// The key or other thing that is at fault.
        object: String,
        /// The rule.
        reason: String,
    },
    /// The store's file can't be opened or made.
    #[error("failed to open store {}: {reason}", .path.display())]
    Open {
        /// The file.
        path: PathBuf,
        /// The kernel's reason.
        reason: String,
    },
    /// Another process has the store's file open.
    #[error(
        "failed to open store {}: locked by another daemon; hint: stop that daemon, or connect to its socket",
        .path.display()
    )]
    Held {
        /// The file.
        path: PathBuf,
    },
    /// The file is no store, or some other program's.
    #[error(
        "failed to open store {}: {reason}; hint: specify a different path; the file was not modified",
        .path.display()
    )]
    Foreign {
        /// The file.
        path: PathBuf,
        /// What it is instead.
        reason: String,
    },
    /// The file was a store and is damaged.
    #[error(
        "failed to open store {}: file is corrupt: {reason}; hint: restore it from a backup, or move it elsewhere to \
         start with an empty store",
        .path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What was found.
        reason: String,
    },
    /// There is no store in its file, but its journal is there: there was one.
    #[error(
        "failed to open store {}: file is {found}, but its journal exists; hint: restore the file from a backup, or \
         remove {} to start with an empty store that has no record of running containers",
        .path.display(), .journal.display()
    )]
    Lost {
        /// The file.
        path: PathBuf,
        /// What was found in its place.
        found: &'static str,
        /// Its journal.
        journal: PathBuf,
    },
    /// The journal beside the store's file is needed and can't be used.
    #[error(
        "failed to recover recent commits from store journal {}: {reason}; hint: restore the journal from a backup, \
         or discard those commits with: echo lost > {}",
        .path.display(),
        .path.display()
    )]
    Journal {
        /// The journal.
        path: PathBuf,
        /// What was found.
        reason: String,
    },
    /// The file was written by a later version of this program.
    #[error(
        "failed to open store {}: schema version {found} is newer than the latest supported version ({known}); hint: \
         upgrade Trunkline",
        .path.display()
    )]
    Schema {
        /// The file.
        path: PathBuf,
        /// The version in the file.
        found: u64,
        /// The latest version that this program knows.
        known: u64,
    },
    /// The store could not do it now: out of reach, disk full, I/O error.
    #[error("{operation} {object}: {reason}")]
    Unavailable {
        /// What was tried: `get`, `list`, `commit`...
        operation: &'static str,
        /// The key, prefix or store.
        object: String,
        /// Why, in the words of whoever refused.
        reason: String,
    },
    /// The store failed between the request and its answer: the transaction took effect as a
    /// whole or not at all, and reading tells which.
    #[error("{operation} {object}: {reason} (the change may or may not have been applied)")]
    Unknown {
        /// What was tried.
        operation: &'static str,
        /// The key, prefix or store.
        object: String,
        /// Why there is no answer.
        reason: String,
    },
    /// The process that asked counts as killed ([`crate::fake::FaultyStore`]).
    #[error("killed by fault injection")]
    Killed,
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
}

impl Error {
    /// Whether a transaction lost against another one: read again and decide anew.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Error::Conflict { .. })
    }

    /// Whether a watch has to begin anew with a list.
    pub fn needs_list(&self) -> bool {
        matches!(self, Error::Compacted { .. } | Error::Receded { .. })
    }

    /// Whether the transaction may have taken effect in spite of the error.
    pub fn unsettled(&self) -> bool {
        matches!(self, Error::Unknown { .. } | Error::Killed)
    }
}

fn presence(found: &Option<u64>) -> String {
    match found {
        Some(revision) => format!("it exists at revision {revision}"),
        None => "it does not exist".to_owned(),
    }
}
