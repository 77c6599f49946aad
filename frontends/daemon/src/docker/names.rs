//! Copies the names of containers and networks, and the labels and health of containers, from Docker's API to the
//! engine.
//!
//! If Docker's API is absent or does not respond, containers start without their names, and [`super::watch`] adds them
//! later. Only a network that may join another one needs its name first.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use engine::{BoundNetwork, Caller, Engine, FailedStarts, UnjoinedEndpoint};
use model::Runtime::Docker;
use model::{Container, ErrorCode, Name};
use parking_lot::Mutex;

use crate::docker::client::Client;
use crate::docker::configuration::DataRoot;
use crate::docker::objects::{ContainerDetails, Event};
use crate::docker::starting::StartingContainers;

/// A message to the watcher thread.
#[derive(Debug)]
pub(super) enum Message {
    /// Docker called the plugin, so it is running.
    DockerActive,
    /// A container could not be attached. Docker emits no event for that.
    AttachFailed,
    /// Docker deleted an endpoint that its container may never have joined.
    Unjoined(Box<UnjoinedEndpoint>),
    /// The event stream was opened. Earlier events were missed.
    Subscribed,
    Event(Event),
    /// The event stream ended or could not be opened.
    Unsubscribed,
    Stop,
}

/// Looks up names for plugin requests and for the watcher thread.
#[derive(Debug)]
pub(crate) struct DockerNames {
    pub(super) engine: Arc<Engine>,
    pub(super) client: Client,
    pub(super) watcher: mpsc::Sender<Message>,
    pub(super) failed_starts: FailedStarts,
    starting: StartingContainers,
    data_root: DataRoot,
    /// The IDs of the containers that Docker removes when they stop.
    auto_removed: Mutex<BTreeSet<String>>,
    /// The IDs of the containers with port mappings, for which it matters what other networks they are on.
    pub(super) publishing: Mutex<BTreeSet<String>>,
}

impl DockerNames {
    /// Returns the lookups for Docker's API `socket`, and their messages to the watcher.
    pub(super) fn new(engine: Arc<Engine>, socket: PathBuf, state_dir: &Path) -> (Self, mpsc::Receiver<Message>) {
        let (watcher, messages) = mpsc::channel();
        let client = Client::new(socket);
        let failed_starts = FailedStarts::new(engine.run_dir(), Docker);
        let starting = StartingContainers::default();
        let auto_removed = Mutex::default();
        let publishing = Mutex::default();
        let data_root = DataRoot { record: state_dir.join("docker-root") };
        (Self { engine, client, watcher, failed_starts, starting, data_root, auto_removed, publishing }, messages)
    }

    /// Returns Docker's name of `network`, or `None` if it is unusable or Docker does not have the network.
    pub(super) fn read_network_name(&self, network: &BoundNetwork) -> io::Result<Option<Name>> {
        if network.name.is_some() {
            return Ok(network.name.clone());
        }

        match self.client.network(&network.id) {
            Ok(found) => Ok(Container::sanitized_field(&found.name)),
            // The network, or Docker's socket, does not exist.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Records the names, labels, ports and health of the container `id`, or why it is stopped. Waits for its start.
    pub(super) fn update_container(&self, id: &str) -> io::Result<()> {
        let found = match self.client.container(id) {
            // A missing socket must be retried, because policies isolate the container until it is identified.
            Err(error) if error.kind() == ErrorKind::NotFound && self.client.socket.exists() => {
                self.failed_starts.remove(id);
                return Ok(());
            }
            found => found?,
        };

        if found.host_config.auto_remove {
            self.auto_removed.lock().insert(found.id.clone());
        }
        let container = found.describe();
        match found.attach_error() {
            Some(error) => self.failed_starts.insert(&container, error, found.network_settings.networks.is_empty()),
            None => self.failed_starts.remove(id),
        }

        let labels = self.client.own_labels(&found.image, &found.config.labels)?;
        let published = found.host_config.published_ports();
        if !published.is_empty() {
            self.publishing.lock().insert(found.id.clone());
        }
        let is_lan_only = !published.is_empty() && self.has_only_internal_bridges(&found);
        for settings in found.network_settings.networks.values().filter(|settings| !settings.endpoint.is_empty()) {
            // Health comes first, so that a starting replica never has its service's name without it.
            if let Some(ready) = found.is_healthy() {
                self.set_ready(&settings.endpoint, ready)?;
            }

            self.engine.publish_ports(&settings.endpoint, &published, is_lan_only).map_err(io::Error::other)?;

            let aliases: Vec<String> =
                settings.aliases.iter().filter(|alias| !found.is_short_id(alias)).cloned().collect();
            self.engine
                .name_endpoint(&settings.endpoint, &container, &aliases, Some(&labels))
                .map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Returns whether all of a container's bridges and overlays are internal, so that Docker publishes no port.
    fn has_only_internal_bridges(&self, container: &ContainerDetails) -> bool {
        let joined = &container.network_settings.networks;
        if joined.len() < 2 {
            return false;
        }

        // The answer only affects a warning, so a failure must not delay the container's names.
        let Ok(mut networks) = self.client.networks() else { return false };
        networks.retain(|network| joined.contains_key(&network.name) || joined.contains_key(&network.id));
        networks
            .iter()
            .all(|network| network.internal || !(network.driver == "bridge" || network.driver.contains("overlay")))
    }

    fn set_ready(&self, endpoint: &str, ready: bool) -> io::Result<()> {
        match self.engine.set_ready(Caller::ROOT, endpoint, ready) {
            // An endpoint that is not found belongs to another driver.
            Err(error) if error.code() != ErrorCode::EndpointNotFound => Err(io::Error::other(error)),
            _ => Ok(()),
        }
    }

    /// Reports that Docker has removed the container `id`.
    pub(super) fn container_removed(&self, id: &str) {
        self.publishing.lock().remove(id);
        let is_automatic = self.auto_removed.lock().remove(id);
        self.engine.container_removed(id, is_automatic);
    }

    fn identify(&self, networks: &[BoundNetwork], decides_address: bool) -> io::Result<Vec<Container>> {
        let mut named = Vec::new();
        for network in networks {
            let Some(name) = self.read_network_name(network)? else { continue };
            named.push(BoundNetwork { name: Some(name), ..network.clone() });
        }
        if named.is_empty() { Ok(Vec::new()) } else { self.starting.find(&self.client, &named, decides_address) }
    }

    /// Finds an endpoint's container in listings, which Docker serves even while it has locked the container.
    fn name_from_network(&self, network: &str, endpoint: &str, with_labels: bool) -> io::Result<()> {
        let inspected = self.client.network(network)?;
        let listed = inspected.containers.into_values().find(|found| found.endpoint == endpoint);
        let Some(listed) = listed else { return Ok(()) };

        let include_stopped = true;
        let containers = if with_labels { self.client.containers(include_stopped)? } else { Vec::new() };
        let found = containers.iter().find(|container| container.name() == Some(listed.name.as_str()));
        let id = found.and_then(|found| Container::field(&found.id));
        let container = Container { id, name: Container::field(&listed.name), ..Container::default() };

        let labels = match found {
            Some(found) => Some(self.client.own_labels(&found.image, &found.labels)?),
            None => None,
        };
        self.engine.name_endpoint(endpoint, &container, &[], labels.as_ref()).map_err(io::Error::other)
    }

    /// Runs `lookup` for a plugin request, unless Docker is booting or has stopped responding.
    fn try_lookup<T: Default>(&self, lookup: impl FnOnce() -> io::Result<T>) -> T {
        let result = if self.client.is_stalled() || self.client.is_booting() { Ok(T::default()) } else { lookup() };
        // The channel is closed only during shutdown.
        let _ = self.watcher.send(Message::DockerActive);

        match result {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(%error, "failed to look up a name in Docker");
                T::default()
            }
        }
    }
}

impl docker::Lookup for DockerNames {
    fn is_available(&self) -> bool {
        UnixStream::connect(&self.client.socket).is_ok()
    }

    fn network_name(&self, network: &BoundNetwork) -> Option<Name> {
        self.try_lookup(|| self.read_network_name(network))
    }

    fn plugin_activated(&self) {
        // At boot, the ping's timeout then passes while Docker prepares its containers.
        self.client.send_ping();
        let _ = self.watcher.send(Message::DockerActive);
    }

    fn attach_failed(&self) {
        let _ = self.watcher.send(Message::AttachFailed);
    }

    fn deleting_endpoint(&self, endpoint: &str) {
        if let Some(unjoined) = self.engine.unjoined_endpoint(endpoint) {
            let _ = self.watcher.send(Message::Unjoined(Box::new(unjoined)));
        }
    }

    fn network_created(&self) {
        let _ = self.watcher.send(Message::DockerActive);
    }

    fn starting_containers(&self, networks: &[BoundNetwork], decides_address: bool) -> Vec<Container> {
        self.try_lookup(|| self.identify(networks, decides_address))
    }

    fn configuration(&self, name: &Name, networks: &[BoundNetwork]) -> Option<docker::Configuration> {
        if let Some(configuration) = self.data_root.find(name, networks) {
            return Some(configuration);
        }
        self.try_lookup(|| {
            self.data_root.locate(&self.client)?;
            Ok(self.data_root.find(name, networks))
        })
    }

    fn name_endpoint(&self, network: &str, endpoint: &str) {
        let Some(bound) = self.engine.bound_containers().remove(endpoint) else { return };
        if bound.container.name.is_none() || bound.needs_identity {
            self.try_lookup(|| self.name_from_network(network, endpoint, bound.needs_identity));
        }
    }
}
