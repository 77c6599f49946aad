//! Intents: what is about to be done in the kernel, on a tmpfs, so that a crash between the kernel and
//! the store leaves nothing behind. An intent is written before the first kernel message and removed
//! before the answer; one that is found later belongs to an operation that nobody was told of, and
//! what it names is taken away.
//!
//! Besides, the exit codes of sandboxes whose command ended while the daemon was away.

use crate::system::entropy;
use crate::{Error, schema};
use model::{Endpoint, EndpointId, Network, NetworkId, ProvisionedLink, Sandbox, SandboxId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Below the run directory: what detached commands print, written by `trunkline run`.
const LOGS: &str = "log";
/// Commands with their arguments, and what they print, are for root alone, whatever the mask.
const PRIVATE: u32 = 0o700;

/// An operation under way. Each names, in full, what it may leave behind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "object", rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "those that own what they name are few: they were read from files")]
pub(crate) enum Intent<'a> {
    /// A network is made or removed, and these parents with it.
    Network {
        /// The network.
        network: Cow<'a, Network>,
        /// The parents, the lowest first.
        parents: Cow<'a, [ProvisionedLink]>,
    },
    /// An endpoint is attached or detached.
    Endpoint {
        /// Its network.
        network: Cow<'a, Network>,
        /// The endpoint.
        endpoint: Cow<'a, Endpoint>,
    },
    /// A sandbox is made, with its endpoints.
    Sandbox {
        /// The sandbox.
        sandbox: Cow<'a, Sandbox>,
    },
}

/// What an intent is about: there is one at a time for each.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Network(NetworkId),
    Endpoint(EndpointId),
    Sandbox(SandboxId),
}

impl<'a> Intent<'a> {
    /// Of a network and the parents that are made or removed with it.
    pub(crate) fn network(network: &'a Network, parents: &'a [ProvisionedLink]) -> Self {
        Self::Network { network: Cow::Borrowed(network), parents: Cow::Borrowed(parents) }
    }

    /// Of an endpoint.
    pub(crate) fn endpoint(network: &'a Network, endpoint: &'a Endpoint) -> Self {
        Self::Endpoint { network: Cow::Borrowed(network), endpoint: Cow::Borrowed(endpoint) }
    }

    /// Of a sandbox.
    pub(crate) fn sandbox(sandbox: &'a Sandbox) -> Self {
        Self::Sandbox { sandbox: Cow::Borrowed(sandbox) }
    }

    pub(crate) fn subject(&self) -> Subject {
        match self {
            Self::Network { network, .. } => Subject::Network(network.id.clone()),
            Self::Endpoint { endpoint, .. } => Subject::Endpoint(endpoint.id.clone()),
            Self::Sandbox { sandbox } => Subject::Sandbox(sandbox.id.clone()),
        }
    }
}

/// Takes from others what an earlier version let them read. A directory with anything but plain files in it is none of
/// ours: /run/log, say, where the run directory is /run itself.
fn keep_private(directory: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?.collect::<Result<Vec<_>, _>>()?,
    };
    if entries.iter().all(|entry| entry.file_type().is_ok_and(|kind| kind.is_file())) {
        fs::set_permissions(directory, Permissions::from_mode(PRIVATE))?;
        for entry in entries {
            // Its command may have ended, and its log with it.
            let _ = fs::set_permissions(entry.path(), Permissions::from_mode(PRIVATE & 0o666));
        }
    }
    Ok(())
}

/// The runtime directory, with one JSON file per operation in progress.
#[derive(Debug)]
pub(crate) struct Intents {
    root: PathBuf,
    intents: PathBuf,
    exits: PathBuf,
    /// The file of each pending intent.
    files: Mutex<BTreeMap<Subject, PathBuf>>,
}

impl Intents {
    /// Opens the run directory, making what is missing, and takes the intents in it over. One that was cut short was
    /// never acted upon: the kernel's first message comes after the whole of it.
    pub(crate) fn open(path: &Path) -> Result<Self, Error> {
        let dir = Self {
            root: path.to_owned(),
            intents: path.join("intents"),
            exits: path.join("exit"),
            files: Mutex::default(),
        };
        for path in [&dir.intents, &dir.exits] {
            DirBuilder::new().recursive(true).mode(PRIVATE).create(path).map_err(failed("create", path))?;
        }
        for path in [&dir.intents, &dir.exits, &path.join(LOGS)] {
            keep_private(path).map_err(failed("set the permissions of", path))?;
        }
        for entry in fs::read_dir(&dir.intents).map_err(failed("read", &dir.intents))? {
            let path = entry.map_err(failed("read", &dir.intents))?.path();
            let obsolete = match read_intent(&path) {
                // Two files for one object mean that a rewrite was interrupted. Either lists all that was created.
                Ok(Some(intent)) => dir.files.lock().insert(intent.subject(), path),
                Ok(None) => Some(path),
                Err(error) => {
                    tracing::error!(%error, "skipping unreadable intent file");
                    None
                }
            };
            obsolete.iter().try_for_each(|path| fs::remove_file(path).map_err(failed("remove", path)))?;
        }
        Ok(dir)
    }

    /// The directory itself.
    pub(crate) fn path(&self) -> &Path {
        &self.root
    }

    /// Writes an intent; not synced: a tmpfs goes with the kernel state that it describes.
    pub(crate) fn write(&self, intent: &Intent<'_>) -> Result<(), Error> {
        let subject = intent.subject();
        let path = self.intents.join(format!("{:016x}.json", u64::from_ne_bytes(entropy()?)));
        let file = File::options().write(true).create_new(true).mode(PRIVATE & 0o666).open(&path);
        let mut written = file.map_err(failed("create", &path))?.write_all(&schema::json(intent));
        if written.is_ok() {
            let mut files = self.files.lock();
            match files.get(&subject) {
                // The rename is atomic, so a crash leaves either the previous intent or the new one.
                Some(previous) => written = fs::rename(&path, previous),
                None => drop(files.insert(subject, path.clone())),
            }
        }
        written.inspect_err(|_| drop(fs::remove_file(&path))).map_err(failed("write", &path))
    }

    /// Whether an intent is there still.
    pub(crate) fn is_open(&self, subject: &Subject) -> bool {
        self.files.lock().contains_key(subject)
    }

    /// Removes an intent: the operation is complete, or nothing of it is left.
    pub(crate) fn settle(&self, subject: Subject) -> Result<(), Error> {
        let Some(path) = self.files.lock().remove(&subject) else { return Ok(()) };
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                self.files.lock().insert(subject, path.clone());
                Err(failed("remove", &path)(error))
            }
            _ => Ok(()),
        }
    }

    /// The intents that are there.
    pub(crate) fn intents(&self) -> Result<Vec<Intent<'static>>, Error> {
        self.files.lock().values().filter_map(|path| read_intent(path).transpose()).collect()
    }

    /// Where a sandbox's monitor leaves the command's exit code.
    pub(crate) fn exit_file(&self, sandbox: &SandboxId) -> PathBuf {
        self.exits.join(sandbox.as_str())
    }

    /// The exit code that a sandbox's monitor left, if it did.
    pub(crate) fn exit_code(&self, sandbox: &SandboxId) -> Option<i32> {
        fs::read_to_string(self.exit_file(sandbox)).ok()?.trim().parse().ok()
    }

    /// Forgets a sandbox's exit code.
    pub(crate) fn forget_exit(&self, sandbox: &SandboxId) {
        // A file left behind is found by nobody: identifiers are never used again.
        let _ = fs::remove_file(self.exit_file(sandbox));
    }
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error {
    let path = path.to_owned();
    move |error| Error::Intents { operation, path, reason: error.to_string() }
}

/// Reads an intent file. Returns `None` if it is empty or incomplete.
fn read_intent(path: &Path) -> Result<Option<Intent<'static>>, Error> {
    let content = fs::read(path).map_err(failed("read", path))?;
    // Earlier versions reused their files, leaving stale data after the first line.
    let Some(line) = content.split(|byte| *byte == b'\n').next().filter(|line| !line.is_empty()) else {
        return Ok(None);
    };
    let path = path.display();
    let parsed = serde_json::from_slice(line).inspect_err(|error| {
        tracing::warn!(%path, %error, "ignoring an incomplete intent record; its operation never started");
    });
    Ok(parsed.ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{NamespaceId, SandboxProcess, SandboxStatus, Timestamp};

    fn sandbox(id: u8, command: &str) -> Sandbox {
        Sandbox {
            id: SandboxId::from_entropy([id; 32]),
            name: model::Name::new(model::NameKind::Sandbox, "web").unwrap(),
            uid: 0,
            process: SandboxProcess { pid: 1, started: 2 },
            namespace: NamespaceId { device: 3, inode: 4, boot: "b".into() },
            command: vec![command.into()],
            log: None,
            remove: false,
            status: SandboxStatus::Running,
            created: Timestamp(0),
        }
    }

    #[test]
    fn intent_survives_restart_until_settled() {
        let (dir, latest) = (tempfile::tempdir().unwrap(), sandbox(1, "sh"));
        let intents = Intents::open(dir.path()).unwrap();
        intents.write(&Intent::sandbox(&sandbox(1, "a longer command"))).unwrap();
        intents.write(&Intent::sandbox(&latest)).unwrap();
        let intents = Intents::open(dir.path()).unwrap();
        assert_eq!(intents.intents().unwrap(), [Intent::sandbox(&latest)]);
        intents.settle(Subject::Sandbox(latest.id)).unwrap();
        assert_eq!(fs::read_dir(dir.path().join("intents")).unwrap().count(), 0);
    }

    #[test]
    fn open_reads_legacy_slots_and_discards_incomplete_files() {
        let dir = tempfile::tempdir().unwrap();
        let files = dir.path().join("intents");
        let json = |id| serde_json::to_string(&Intent::sandbox(&sandbox(id, "sh"))).unwrap();
        fs::create_dir(&files).unwrap();
        fs::write(files.join("1.json"), format!("{}\nrest of a longer intent\n", json(1))).unwrap();
        fs::write(files.join("2.json"), format!("\n{}\n", &json(2)[1..])).unwrap();
        fs::write(files.join("3.json"), &json(3)[..40]).unwrap();
        assert_eq!(Intents::open(dir.path()).unwrap().intents().unwrap(), [Intent::sandbox(&sandbox(1, "sh"))]);
        assert_eq!(fs::read_dir(files).unwrap().count(), 1);
    }
}
