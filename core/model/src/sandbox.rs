//! Sandboxes: network namespaces with a name, a process or a path.

use crate::{Name, SandboxId, Timestamp};
use serde::{Deserialize, Serialize};
use std::{fmt, path::PathBuf};

/// The identity of a network namespace. The kernel reuses inode numbers after a reboot and after a namespace is
/// deleted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NamespaceId {
    /// `st_dev` of the namespace file.
    pub device: u64,
    /// `st_ino` of the namespace file.
    pub inode: u64,
    /// Boot ID, from `/proc/sys/kernel/random/boot_id`.
    pub boot: String,
}

impl fmt::Display for NamespaceId {
    /// As `readlink /proc/PID/ns/net` shows it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "net:[{}]", self.inode)
    }
}

/// The state of a sandbox's process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum SandboxStatus {
    /// The command is running.
    Running,
    /// The command has exited.
    Exited {
        /// Exit code, or 128 + N if the command was killed by signal N. Null if unknown.
        code: Option<i32>,
        /// Exit time.
        at: Timestamp,
    },
}

/// The process that holds a sandbox's namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SandboxProcess {
    /// Its pid in the host's pid namespace.
    pub pid: u32,
    /// Field 22 of `/proc/PID/stat`, clock ticks since boot: tells a pid from the same pid used again.
    pub started: u64,
}

/// A namespace made by `trunkline run`, known by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sandbox {
    /// Its identifier.
    pub id: SandboxId,
    /// Its name.
    pub name: Name,
    /// The user that registered it.
    #[serde(default)]
    pub uid: u32,
    /// The process in it.
    pub process: SandboxProcess,
    /// Its namespace.
    pub namespace: NamespaceId,
    /// The command with its arguments.
    pub command: Vec<String>,
    /// Where the command's output is kept, when it is detached.
    pub log: Option<PathBuf>,
    /// Whether the record goes when the command ends (`--rm`).
    pub remove: bool,
    /// Where the command stands.
    pub status: SandboxStatus,
    /// When it was made.
    pub created: Timestamp,
}
