//! Maps the namespaces of Trunkline's endpoints and overlays to their files.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::Engine;
use explain::observation::Space;
use kernel::Namespace;
use model::view::NetworkView;
use model::{HostId, Lease};
use parking_lot::Mutex;

/// How long a listing serves the many queries of one request. Listing the networks can read the shared store.
const MAX_AGE: Duration = Duration::from_secs(10);

static LATEST: Mutex<Option<(Instant, Arc<Namespaces>)>> = Mutex::new(None);

#[derive(Debug, Default)]
pub(super) struct Namespaces(BTreeMap<Space, File>);

#[derive(Debug)]
struct File {
    path: PathBuf,
    inode: Option<u64>,
    lease: Option<Lease>,
}

/// Saves the namespaces of `networks` for the queries that follow.
pub(super) fn remember(engine: &Engine, networks: &[NetworkView], this: Option<&HostId>) -> Arc<Namespaces> {
    let mut files = BTreeMap::new();
    for network in networks {
        if let Some(path) = &network.netns {
            let file = |path| File { path, inode: None, lease: None };
            files.insert(Space::Overlay(network.id.clone()), file(path.clone()));
            files.insert(Space::Transit, file(path.with_file_name(plan::wireguard::NAMESPACE)));
        }

        for endpoint in network.endpoints.iter().filter(|endpoint| Some(&endpoint.host) == this) {
            let file = File {
                path: endpoint.path.clone(),
                inode: Some(endpoint.namespace.inode),
                lease: endpoint.lease.clone(),
            };
            files.insert(Space::Container(endpoint.id.clone()), file);
            if endpoint.is_guarded(network) {
                let file = File { path: engine.guard_path(&endpoint.id), inode: None, lease: None };
                files.insert(Space::Guard(endpoint.id.clone()), file);
            }
        }
    }

    let namespaces = Arc::new(Namespaces(files));
    *LATEST.lock() = Some((Instant::now(), namespaces.clone()));
    namespaces
}

impl Namespaces {
    /// Returns a recent listing that includes `wanted`, or else a new one.
    pub(super) fn of(engine: &Engine, wanted: &[Space]) -> Arc<Self> {
        let latest = LATEST.lock().clone();
        if let Some((listed, known)) = latest
            && listed.elapsed() < MAX_AGE
            && wanted
                .iter()
                .all(|space| matches!(space, Space::Host | Space::Unmanaged(..)) || known.0.contains_key(space))
        {
            return known;
        }

        let networks = engine.networks();
        let this = engine.cached_hosts().into_iter().find(|host| host.this).map(|host| host.id);
        remember(engine, &networks, this.as_ref())
    }

    /// Returns the latest listing, however old it is.
    pub(super) fn remembered() -> Arc<Self> {
        LATEST.lock().clone().map(|(_, known)| known).unwrap_or_default()
    }

    pub(super) fn open(&self, space: &Space) -> io::Result<Namespace> {
        if *space == Space::Host {
            return Namespace::current().map_err(io::Error::other);
        }
        match self.0.get(space) {
            Some(file) => Namespace::open(&file.path, file.inode),
            None => Err(io::Error::new(io::ErrorKind::NotFound, "the namespace is not on this host")),
        }
    }

    pub(super) fn containers(&self) -> impl Iterator<Item = Space> {
        self.0.keys().filter(|space| matches!(space, Space::Container(_))).cloned()
    }

    /// Returns the container whose namespace has this inode.
    pub(super) fn container_with(&self, inode: u64) -> Option<Space> {
        self.0.iter().find(|(_, file)| file.inode == Some(inode)).map(|(space, _)| space.clone())
    }

    /// Returns the leases of all endpoints in a container.
    pub(super) fn leases(&self, space: &Space) -> Vec<Lease> {
        let Some(inode) = self.0.get(space).and_then(|file| file.inode) else { return Vec::new() };
        self.0.values().filter(|file| file.inode == Some(inode)).filter_map(|file| file.lease.clone()).collect()
    }
}
