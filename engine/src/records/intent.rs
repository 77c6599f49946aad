//! Intent files, which allow an operation to be rolled back after a crash.
//!
//! An operation writes its intent to a tmpfs before it changes the kernel, and removes it before it responds. A
//! leftover intent therefore belongs to an unacknowledged operation, and recovery removes the resources that it lists.
//!
//! The runtime directory also holds the exit codes of sandboxes that exited while the daemon was down.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use model::{Endpoint, EndpointId, Network, NetworkId, ProvisionedLink, Sandbox, SandboxId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{Error, schema, system};

/// Directory mode that keeps command lines readable only by root, regardless of the umask.
const PRIVATE_MODE: u32 = 0o700;

/// An operation in progress, with the full records of everything that it could leave behind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "object", rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "few intents exist at a time")]
pub(crate) enum Intent<'a> {
    /// A network is being created or removed, together with its parent interfaces.
    Network {
        network: Cow<'a, Network>,
        /// The managed parent interfaces, lowest in the stack first.
        parents: Cow<'a, [ProvisionedLink]>,
    },
    /// An endpoint is being attached or detached.
    Endpoint { network: Cow<'a, Network>, endpoint: Cow<'a, Endpoint> },
    /// A sandbox and its endpoints are being created.
    Sandbox { sandbox: Cow<'a, Sandbox> },
}

/// The object that an intent applies to. Each object has at most one intent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Network(NetworkId),
    Endpoint(EndpointId),
    Sandbox(SandboxId),
}

impl<'a> Intent<'a> {
    pub(crate) fn network(network: &'a Network, parents: &'a [ProvisionedLink]) -> Self {
        Self::Network { network: Cow::Borrowed(network), parents: Cow::Borrowed(parents) }
    }

    pub(crate) fn endpoint(network: &'a Network, endpoint: &'a Endpoint) -> Self {
        Self::Endpoint { network: Cow::Borrowed(network), endpoint: Cow::Borrowed(endpoint) }
    }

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
    /// Opens or creates the runtime directory and indexes its intents. Incomplete files are deleted, which is safe
    /// because an operation changes the kernel only after its intent is fully written.
    pub(crate) fn open(path: &Path) -> Result<Self, Error> {
        let dir = Self {
            root: path.to_owned(),
            intents: path.join("intents"),
            exits: path.join("exit"),
            files: Mutex::default(),
        };
        for path in [&dir.intents, &dir.exits] {
            DirBuilder::new().recursive(true).mode(PRIVATE_MODE).create(path).map_err(Error::file("create", path))?;
        }

        for entry in fs::read_dir(&dir.intents).map_err(Error::file("read", &dir.intents))? {
            let path = entry.map_err(Error::file("read", &dir.intents))?.path();
            let obsolete = match read_intent(&path) {
                // Two files for one object mean that a rewrite was interrupted. Either lists all that was created.
                Ok(Some(intent)) => dir.files.lock().insert(intent.subject(), path),
                Ok(None) => Some(path),
                Err(error) => {
                    tracing::error!(%error, "skipping unreadable intent file");
                    None
                }
            };
            if let Some(path) = &obsolete {
                fs::remove_file(path).map_err(Error::file("remove", path))?;
            }
        }
        Ok(dir)
    }

    /// Returns the path of the runtime directory.
    pub(crate) fn path(&self) -> &Path {
        &self.root
    }

    /// Writes or replaces an intent. No fsync is needed, because a reboot also clears the kernel state that it
    /// describes.
    pub(crate) fn write(&self, intent: &Intent<'_>) -> Result<(), Error> {
        let path = self.intents.join(format!("{:016x}.json", u64::from_ne_bytes(system::entropy()?)));
        let file = File::options().write(true).create_new(true).mode(PRIVATE_MODE & 0o666).open(&path);
        let file = file.map_err(Error::file("create", &path))?;

        if let Err(error) = self.install(intent, file, &path) {
            let _ = fs::remove_file(&path);
            return Err(Error::file("write", &path)(error));
        }
        Ok(())
    }

    /// Writes `intent` to the new `file` at `path`, and makes it the current intent of its subject.
    fn install(&self, intent: &Intent<'_>, mut file: File, path: &Path) -> io::Result<()> {
        file.write_all(&schema::json(intent))?;
        drop(file);

        let subject = intent.subject();
        let mut files = self.files.lock();
        if let Some(previous) = files.get(&subject) {
            // The rename is atomic, so a crash leaves either the previous intent or the new one.
            return fs::rename(path, previous);
        }
        files.insert(subject, path.to_owned());
        Ok(())
    }

    /// Returns whether `subject` has a pending intent.
    pub(crate) fn is_pending(&self, subject: &Subject) -> bool {
        self.files.lock().contains_key(subject)
    }

    /// Removes an intent after its operation has completed or been rolled back.
    pub(crate) fn clear(&self, subject: Subject) -> Result<(), Error> {
        let Some(path) = self.files.lock().remove(&subject) else { return Ok(()) };
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                self.files.lock().insert(subject, path.clone());
                Err(Error::file("remove", &path)(error))
            }
            _ => Ok(()),
        }
    }

    /// Reads all pending intents.
    pub(crate) fn intents(&self) -> Result<Vec<Intent<'static>>, Error> {
        let mut files = self.files.lock();
        // An operator may have deleted the file of an intent that could not be rolled back.
        files.retain(|_, path| path.try_exists().unwrap_or(true));

        let mut intents = Vec::new();
        for path in files.values() {
            if let Some(intent) = read_intent(path)? {
                intents.push(intent);
            }
        }
        Ok(intents)
    }

    /// Returns the file to which a sandbox's monitor process writes the exit code.
    pub(crate) fn exit_file(&self, sandbox: &SandboxId) -> PathBuf {
        self.exits.join(sandbox.as_str())
    }

    /// Reads a sandbox's exit code. Returns `None` if its monitor process has not written one.
    pub(crate) fn exit_code(&self, sandbox: &SandboxId) -> Option<i32> {
        fs::read_to_string(self.exit_file(sandbox)).ok()?.trim().parse().ok()
    }

    /// Deletes the file that holds a sandbox's exit code.
    pub(crate) fn remove_exit_file(&self, sandbox: &SandboxId) {
        // A leftover file is harmless because sandbox IDs are never reused.
        let _ = fs::remove_file(self.exit_file(sandbox));
    }
}

/// Reads an intent file. Returns `None` if it is empty or incomplete.
fn read_intent(path: &Path) -> Result<Option<Intent<'static>>, Error> {
    let content = fs::read(path).map_err(Error::file("read", path))?;
    match serde_json::from_slice(&content) {
        Ok(intent) => Ok(Some(intent)),
        Err(error) => {
            let path = path.display();
            tracing::warn!(%path, %error, "ignoring an incomplete intent record; its operation never started");
            Ok(None)
        }
    }
}

#[cfg(test)]
mod tests {
    use model::{NamespaceId, SandboxProcess, SandboxStatus, Timestamp};

    use super::*;

    fn sandbox(id: u8, command: &str) -> Sandbox {
        Sandbox {
            id: SandboxId::from_entropy([id; 32]),
            name: model::Name::new(model::NameKind::Sandbox, "web").unwrap(),
            uid: 0,
            process: SandboxProcess { pid: 1, started: 2 },
            namespace: NamespaceId { device: 3, inode: 4, boot: "b".into(), user: None },
            command: vec![command.into()],
            log: None,
            remove: false,
            status: SandboxStatus::Running,
            created: Timestamp(0),
        }
    }

    #[test]
    fn intent_survives_restart_until_cleared() {
        let dir = tempfile::tempdir().unwrap();
        let latest = sandbox(1, "sh");
        let intents = Intents::open(dir.path()).unwrap();
        intents.write(&Intent::sandbox(&sandbox(1, "a longer command"))).unwrap();
        intents.write(&Intent::sandbox(&latest)).unwrap();
        let intents = Intents::open(dir.path()).unwrap();
        assert_eq!(intents.intents().unwrap(), [Intent::sandbox(&latest)]);
        intents.clear(Subject::Sandbox(latest.id)).unwrap();
        assert_eq!(fs::read_dir(dir.path().join("intents")).unwrap().count(), 0);
    }

    #[test]
    fn open_discards_incomplete_files() {
        let dir = tempfile::tempdir().unwrap();
        let files = dir.path().join("intents");
        let json = |id| serde_json::to_string(&Intent::sandbox(&sandbox(id, "sh"))).unwrap();
        fs::create_dir(&files).unwrap();
        fs::write(files.join("1.json"), json(1)).unwrap();
        fs::write(files.join("2.json"), "").unwrap();
        fs::write(files.join("3.json"), &json(3)[..40]).unwrap();
        assert_eq!(Intents::open(dir.path()).unwrap().intents().unwrap(), [Intent::sandbox(&sandbox(1, "sh"))]);
        assert_eq!(fs::read_dir(files).unwrap().count(), 1);
    }
}
