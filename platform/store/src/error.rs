//! The error type shared by all backends.

use std::path::PathBuf;

use crate::{Condition, LeaseId};

/// A failed store operation. The store is unchanged unless [`Error::may_have_applied`] returns `true`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A condition of the transaction did not hold.
    #[error("transaction conflict: {condition}, but {}", presence(.found))]
    Conflict {
        /// The first condition that failed.
        condition: Condition,
        /// The revision of the key's last change, or `None` if the key does not exist.
        found: Option<u64>,
    },
    /// The history that a watch needs has been discarded. The caller must list again.
    #[error("history before revision {oldest} has been compacted")]
    Compacted {
        /// The lowest revision from which a watch can resume.
        oldest: u64,
    },
    /// The store was restored or replaced, so earlier revisions are no longer valid. The caller must list again.
    #[error("store revision went back from {observed} to {current}: the store was restored or replaced")]
    RevisionRolledBack {
        /// The last revision that the caller observed.
        observed: u64,
        /// The store's current revision.
        current: u64,
    },
    /// The lease has expired, was revoked or never existed.
    #[error("lease {lease} does not exist or has expired")]
    NoLease {
        /// The ID of the missing lease.
        lease: LeaseId,
    },
    /// The request or configuration is invalid, for example because it exceeds a size limit.
    #[error("{object}: {reason}")]
    Invalid {
        /// The offending key, option or other input.
        object: String,
        /// The rule that was violated.
        reason: String,
    },
    /// The transaction was rejected, because this client may not make one of its changes.
    #[error("{0}")]
    Denied(String),
    /// The store file cannot be opened or created.
    #[error("failed to open store {}: {reason}", .path.display())]
    Open {
        /// Path of the file that could not be opened.
        path: PathBuf,
        /// The underlying error message.
        reason: String,
    },
    /// Another process has the store's file open.
    #[error(
        "failed to open store {}: locked by another daemon; hint: stop it first (under systemd, its sockets too)",
        .path.display()
    )]
    Locked {
        /// Path of the locked file.
        path: PathBuf,
    },
    /// The file is not a Trunkline store.
    #[error(
        "failed to open store {}: {reason}; hint: check the path, or restore a backup; the file was not modified",
        .path.display()
    )]
    Foreign {
        /// Path of the unrecognized file.
        path: PathBuf,
        /// The reason the file was rejected.
        reason: String,
    },
    /// The store file is corrupt.
    #[error(
        "failed to open store {}: file is corrupt: {reason}; hint: restore it from a backup, or move it elsewhere to \
         start with an empty store",
        .path.display()
    )]
    Corrupt {
        /// Path of the corrupt file.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// A store or file is in another [format](crate::FORMAT) than this version reads.
    #[error("{0}")]
    Format(String),
    /// The operation was not performed, for example because the store is unreachable or the disk is full.
    #[error("{operation} {object}: {reason}")]
    Unavailable {
        /// The operation that failed, such as `get`, `list` or `commit`.
        operation: &'static str,
        /// The key, prefix or store that the operation targeted.
        object: String,
        /// The error message from the server or operating system.
        reason: String,
    },
    /// The outcome of a transaction is unknown. It was applied either completely or not at all, and a subsequent read
    /// shows which.
    #[error("{operation} {object}: {reason} (the change may or may not have been applied)")]
    Unknown {
        /// The operation that was attempted.
        operation: &'static str,
        /// The key, prefix or store that the operation targeted.
        object: String,
        /// The reason no result was received.
        reason: String,
    },
    /// The store has reached its space quota and rejects writes until an operator frees space. etcd may have applied
    /// the transaction that exceeded the quota (`quotaApplierV3` in its `apply.go`).
    #[error("{reason}")]
    Full {
        /// The error message from the server.
        reason: String,
    },
    /// A simulated crash of the calling process. Only `fake::FaultyStore` returns this.
    #[error("killed by fault injection")]
    Killed,
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
}

impl Error {
    /// Returns whether a transaction condition failed. The caller should read again before it retries.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Error::Conflict { .. })
    }

    /// Returns whether the caller must list again before it starts a new watch.
    pub fn needs_list(&self) -> bool {
        matches!(self, Error::Compacted { .. } | Error::RevisionRolledBack { .. })
    }

    /// Returns whether the transaction may have been applied despite the error.
    pub fn may_have_applied(&self) -> bool {
        matches!(self, Error::Unknown { .. } | Error::Full { .. } | Error::Killed)
    }
}

fn presence(found: &Option<u64>) -> String {
    match found {
        Some(revision) => format!("it exists at revision {revision}"),
        None => "it does not exist".to_owned(),
    }
}
