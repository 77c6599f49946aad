//! Reads the containers' configuration from Docker's data directory.
//!
//! A DHCP lease depends on the MAC address and the driver options, which Docker sends only after it has requested the
//! address. Its API cannot provide them, because the container is locked, and at boot the API is not served. The files
//! are not a stable interface, so requests must also work if nothing is found. See `design/runtimes.md`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use model::Name;
use parking_lot::Mutex;
use rustix::fs::OFlags;

use crate::runtimes::docker::objects::ContainerDetails;

/// A file in the data directory that `dockerd` keeps open, from before it starts its first container.
const OPEN_FILE: &str = "volumes/metadata.db";

/// Finds Docker's data directory, wherever `data-root` has moved it.
#[derive(Debug, Default)]
pub(super) struct DataRoot {
    /// The process and the link in `/proc` through which the directory was found last.
    source: Mutex<Option<(u32, PathBuf)>>,
    /// The containers' names at the last look, by ID, so that a start reads only its own container's files.
    names: Mutex<BTreeMap<String, String>>,
}

/// The directory that has a subdirectory for each container.
pub(super) struct Containers(File);

impl DataRoot {
    /// Opens the containers of the running Docker. This needs no API, so it also works during the first boot after a
    /// move.
    pub(super) fn open(&self) -> Option<Containers> {
        let mut source = self.source.lock();
        if let Some((pid, link)) = &*source
            && let Some(containers) = open_through(*pid, link)
        {
            return Some(containers);
        }

        for pid in kernel::docker::daemons().ok()? {
            for link in fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten() {
                if let Some(containers) = open_through(pid, &link.path()) {
                    *source = Some((pid, link.path()));
                    return Some(containers);
                }
            }
        }
        None
    }

    /// Reads the container called `name`.
    pub(super) fn find(&self, containers: &Containers, name: &Name) -> Option<ContainerDetails> {
        let mut names = self.names.lock();
        let mut ids = containers.ids();
        names.retain(|id, _| ids.binary_search(id).is_ok());

        // A container that was known by another name is the least likely one, but may have been renamed.
        ids.sort_by_key(|id| match names.get(id) {
            Some(known) if known == name.as_str() => 0,
            None => 1,
            Some(_) => 2,
        });
        for id in ids {
            let Some(container) = containers.read(&id) else { continue };
            let current = container.name.trim_start_matches('/');
            names.insert(id, current.to_owned());
            if current == name.as_str() {
                return Some(container);
            }
        }
        None
    }
}

/// Returns the MAC address that the user gave the Docker container `id` on the network called `network`.
///
/// Docker's API omits it while the container is stopped. The result is `None` if there is no such address, or if
/// Docker's files cannot be read.
pub fn configured_mac(id: &str, network: &str) -> Option<String> {
    let mut container = DataRoot::default().open()?.read(id)?;
    let mac = container.network_settings.networks.remove(network)?.desired_mac;
    if mac.is_empty() { None } else { Some(mac) }
}

/// Opens the containers of the process `pid`, if its descriptor `link` leads to [`OPEN_FILE`].
fn open_through(pid: u32, link: &Path) -> Option<Containers> {
    let file = fs::read_link(link).ok()?;
    let root = file.to_str()?.strip_suffix(OPEN_FILE)?;
    let directory = kernel::docker::open_as(pid, &Path::new(root).join("containers"), OFlags::DIRECTORY).ok()?;
    Some(Containers(directory.into()))
}

impl Containers {
    /// Opens the containers in the data directory `root`.
    pub(super) fn at(root: &str) -> io::Result<Self> {
        File::open(Path::new(root).join("containers")).map(Self)
    }

    /// Returns the containers' IDs, in ascending order.
    pub(super) fn ids(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path()).into_iter().flatten().flatten();
        let mut ids: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        ids.sort();
        ids
    }

    /// Reads a container as of its latest start or stop.
    pub(super) fn read(&self, id: &str) -> Option<ContainerDetails> {
        let read = |file: &str| fs::read(self.path().join(id).join(file)).ok();
        let mut container: ContainerDetails = serde_json::from_slice(&read("config.v2.json")?).ok()?;
        if let Some(json) = read("hostconfig.json") {
            container.host_config = serde_json::from_slice(&json).unwrap_or_default();
        }
        Some(container)
    }

    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}
