//! Copies the names of containers and networks, and the labels and health of containers, from Docker's API to the
//! engine.
//!
//! If Docker's API is absent or does not respond, containers start without their names, and [`super::watch`] adds them
//! later, from Docker's files while it boots. Only a network that may join another one needs its name first.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};

use engine::{BoundNetwork, Caller, Engine, FailedStarts};
use model::Runtime::Docker;
use model::compose::Member;
use model::{Container, ErrorCode, Name, PublishedPorts};
use parking_lot::Mutex;

use crate::runtimes::docker::aliases::{Aliases, Source};
use crate::runtimes::docker::client::Client;
use crate::runtimes::docker::configuration::{Containers, DataRoot};
use crate::runtimes::docker::image_labels::InheritedLabels;
use crate::runtimes::docker::lost::Starts;
use crate::runtimes::docker::notes::Notes;
use crate::runtimes::docker::objects::{ContainerDetails, Event};
use crate::runtimes::docker::socket::Permit;
use crate::runtimes::docker::starting::StartingContainers;

/// A message to the watcher thread.
#[derive(Debug)]
pub(super) enum Message {
    /// Docker called the plugin, so it is running.
    DockerActive(Permit),
    /// A container could not be attached. Docker emits no event for that.
    AttachFailed(Permit),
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
    pub(super) starts: Starts,
    pub(super) data_root: DataRoot,
    /// The labels that each container shares with its image, which only the API reveals, by the container's ID.
    pub(super) inherited_labels: InheritedLabels,
    /// The bridges that can publish each container's ports, by the container's ID. See [`super::host_ports`].
    pub(super) bridges: Notes<Vec<String>>,
    /// The networks on which each container lacks its service's name, by the container's ID. See [`super::aliases`].
    pub(super) project_networks: Notes<Vec<String>>,
    /// The IDs of the containers that Docker removes when they stop.
    auto_removed: Mutex<BTreeSet<String>>,
    /// The IDs of the containers with port mappings, for which it matters what other networks they are on.
    pub(super) publishing: Mutex<BTreeSet<String>>,
    /// Whether each container that has ended did so without `docker stop`, by its ID. Only Docker's events tell.
    pub(crate) ended_by_itself: Mutex<BTreeMap<String, bool>>,
}

impl DockerNames {
    /// Returns the lookups for Docker's API `socket`, and their messages to the watcher.
    pub(super) fn new(engine: Arc<Engine>, socket: PathBuf, state_dir: &Path) -> (Self, mpsc::Receiver<Message>) {
        let (watcher, messages) = mpsc::channel();
        let names = Self {
            failed_starts: FailedStarts::new(engine.run_dir(), Docker),
            engine,
            client: Client::new(Docker, socket),
            watcher,
            starting: StartingContainers::default(),
            starts: Starts::load(state_dir),
            data_root: DataRoot::default(),
            inherited_labels: InheritedLabels::of_runtime(Docker, state_dir),
            bridges: Notes::new(state_dir.join("docker-bridges")),
            project_networks: Notes::new(state_dir.join("docker-project-networks")),
            auto_removed: Mutex::default(),
            publishing: Mutex::default(),
            ended_by_itself: Mutex::default(),
        };
        (names, messages)
    }

    /// Returns whether Docker's event stream is open.
    pub(crate) fn is_subscribed(&self) -> bool {
        self.client.is_subscribed.load(Ordering::Relaxed)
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

    /// Unbinds the networks that Docker never saved, because it died or the power failed while it was creating them.
    pub(super) fn unbind_unfinished_networks(&self) -> io::Result<()> {
        for id in self.engine.runtimes().unfinished_networks() {
            // A missing socket gives the same error, but says nothing about the network.
            let is_missing = self.client.network(&id).is_err_and(|error| error.kind() == ErrorKind::NotFound);
            if is_missing && self.client.socket.exists() {
                self.engine.runtimes().unbind_network(&id).map_err(io::Error::other)?;
            }
        }
        Ok(())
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

        self.note_removal(&found);
        let container = found.describe();
        match found.attach_error() {
            Some(error) => self.failed_starts.insert(&container, error, found.network_settings.networks.is_empty()),
            None => self.failed_starts.remove(id),
        }

        let inherited = self.inherited_labels.read(&self.client, &found)?;
        let published = found.bound_ports();
        if !published.is_empty() {
            self.publishing.lock().insert(found.id.clone());
        }
        let is_lan_only = !published.is_empty() && self.has_only_internal_bridges(&found);
        self.publish_ports(&found, is_lan_only)?;

        let aliases = Aliases::read(self, &found, Source::Api)?;
        // Compose keeps a failed hook for its logs, but never starts it again, so it needs no address.
        if aliases.member().is_hook() && found.state.status.is_stopped() {
            let is_automatic = true;
            self.engine.runtimes().container_removed(id, is_automatic);
        }
        self.name_endpoints(&found, inherited.as_ref(), &aliases)
    }

    fn publish_ports(&self, found: &ContainerDetails, is_lan_only: bool) -> io::Result<()> {
        let published = found.bound_ports();
        for settings in found.network_settings.networks.values().filter(|settings| !settings.endpoint.is_empty()) {
            self.engine
                .runtimes()
                .publish_ports(&settings.endpoint, &published, is_lan_only)
                .map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Names the containers that Docker has started so far, while it boots and does not serve its API.
    ///
    /// Docker saves a container when it has started, with the IDs of its endpoints, so this is no guess.
    pub(super) fn name_from_files(&self) -> io::Result<()> {
        let mut endpoints = self.engine.runtimes().bound_containers();
        endpoints.retain(|_, bound| !bound.is_identified);
        if endpoints.is_empty() {
            return Ok(());
        }

        let Some(containers) = self.data_root.open() else { return Ok(()) };
        for id in self.inherited_labels.keys() {
            if let Some(found) = containers.read(&id)
                && found.network_settings.networks.values().any(|settings| endpoints.contains_key(&settings.endpoint))
                && let Some(inherited) = self.inherited_labels.get(&id)
            {
                let is_lan_only = false;
                self.publish_ports(&found, is_lan_only)?;
                self.name_endpoints(&found, Some(&inherited), &Aliases::read(self, &found, Source::Notes)?)?;
            }
        }
        Ok(())
    }

    /// Records a container's names, labels and health. `inherited` is `None` if its image's labels are unknown.
    fn name_endpoints(
        &self,
        found: &ContainerDetails,
        inherited: Option<&BTreeMap<String, String>>,
        aliases: &Aliases<'_>,
    ) -> io::Result<()> {
        let container = found.describe();
        let labels = model::Labels::mark_inherited(&found.config.labels, inherited);
        for (network, settings) in &found.network_settings.networks {
            if settings.endpoint.is_empty() {
                continue;
            }

            // Health comes first, so that a starting replica never has its service's name without it.
            if let Some(ready) = found.is_healthy() {
                self.set_ready(&settings.endpoint, ready)?;
            }

            let aliases = aliases.of_endpoint(network, settings);
            self.engine
                .runtimes()
                .name_endpoint(&settings.endpoint, &container, &aliases, Some(&labels))
                .map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Remembers whether a container is removed when it stops. Compose does that with a hook.
    fn note_removal(&self, found: &ContainerDetails) {
        if found.host_config.auto_remove || Member::of(&found.config.labels).is_hook() {
            self.auto_removed.lock().insert(found.id.clone());
        }
    }

    /// Reads the container `name` from Docker's files.
    fn read_container(&self, name: &Name) -> Option<ContainerDetails> {
        let containers = match self.data_root.open() {
            Some(containers) => containers,
            None => self.try_lookup(|| Containers::at(&self.client.info()?.docker_root_dir).map(Some))?,
        };
        self.data_root.find(&containers, name)
    }

    /// Completes a `container` from a listing, which lacks its sysctls.
    fn read_sysctls(&self, container: &mut Container) {
        let found = container.name.as_ref().and_then(|name| self.read_container(name));
        container.disables_ipv6 = found.map(|found| found.disables_ipv6());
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
        self.remove_notes(id);
        let is_automatic = self.auto_removed.lock().remove(id);
        self.engine.runtimes().container_removed(id, is_automatic);
    }

    /// Returns the IDs of the containers that have a note.
    pub(super) fn noted_containers(&self) -> BTreeSet<String> {
        [self.inherited_labels.keys(), self.bridges.keys(), self.project_networks.keys()]
            .into_iter()
            .flatten()
            .collect()
    }

    pub(super) fn remove_notes(&self, id: &str) {
        self.inherited_labels.remove(id);
        self.bridges.remove(id);
        self.project_networks.remove(id);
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
        let mut container = Container { id, name: Container::field(&listed.name), ..Container::default() };
        self.read_sysctls(&mut container);

        let labels = match found {
            Some(found) => Some(self.client.own_labels(&found.image, &found.labels)?),
            None => None,
        };
        self.engine.runtimes().name_endpoint(endpoint, &container, &[], labels.as_ref()).map_err(io::Error::other)
    }

    /// Tells the watcher about a call to the plugin, which proves that it may connect to Docker.
    fn report_call(&self, message: fn(Permit) -> Message) {
        if self.client.may_ask() {
            // The channel is closed only during shutdown.
            let _ = self.watcher.send(message(self.client.permit()));
        }
    }

    /// Runs `lookup` for a plugin request, unless Docker is booting or has stopped responding.
    pub(super) fn try_lookup<T: Default>(&self, lookup: impl FnOnce() -> io::Result<T>) -> T {
        let result = if self.client.is_stalled() || self.client.is_booting() { Ok(T::default()) } else { lookup() };
        self.report_call(Message::DockerActive);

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
        self.client.socket.connect().is_ok()
    }

    fn network_name(&self, network: &BoundNetwork) -> Option<Name> {
        self.try_lookup(|| self.read_network_name(network))
    }

    fn plugin_activated(&self) {
        // At boot, the ping's timeout then passes while Docker prepares its containers.
        self.client.send_ping();
        super::host_gateway::publish(&self.engine);
        self.report_call(Message::DockerActive);
    }

    fn discard_unfinished_networks(&self) {
        // Any lookup takes a moment while Docker boots. The watcher does this once Docker has finished.
        if !self.engine.runtimes().unfinished_networks().is_empty() {
            self.try_lookup(|| self.unbind_unfinished_networks());
        }
    }

    fn attach_failed(&self) {
        self.report_call(Message::AttachFailed);
    }

    fn joining(&self, name: &Name, networks: &[BoundNetwork]) {
        let [network] = networks else { return };
        let Some(found) = self.read_container(name) else { return };
        // Without the API, the note would outlive a later `docker network disconnect`.
        if let Some(settings) = found.settings_on(networks)
            && self.is_available()
        {
            self.starts.begin(&found.id, &network.id, settings);
            self.report_call(Message::DockerActive);
        }
    }

    fn is_queued(&self, name: &Name, starting: &[Container]) -> bool {
        // Compose may not have asked Docker to start the rest of the project yet.
        let project_of = |name: &Name| Member::of(&self.read_container(name)?.config.labels).project.map(str::to_owned);
        if let Some(project) = project_of(name) {
            let mut names = starting.iter().filter_map(|container| container.name.as_ref());
            if names.any(|name| project_of(name).as_ref() == Some(&project)) {
                return true;
            }
        }
        self.try_lookup(|| self.client.is_starting(name))
    }

    fn network_created(&self) {
        self.report_call(Message::DockerActive);
    }

    fn starting_containers(&self, networks: &[BoundNetwork], decides_address: bool) -> Vec<Container> {
        let mut candidates = self.try_lookup(|| self.identify(networks, decides_address));
        if let [only] = &mut candidates[..] {
            self.read_sysctls(only);
        }
        candidates
    }

    fn configuration(&self, name: &Name, networks: &[BoundNetwork]) -> Option<docker::Configuration> {
        let Some(found) = self.read_container(name) else {
            tracing::warn!(container = %name, "failed to read the container's settings from Docker's data directory");
            return None;
        };

        // A job can be gone before Docker's API has been asked about it.
        self.note_removal(&found);
        let mut configuration = docker::Configuration { container: found.describe(), ..Default::default() };
        if let Some(settings) = found.settings_on(networks) {
            configuration.mac.clone_from(&settings.desired_mac);
            configuration.options.clone_from(&settings.options);
        }
        Some(configuration)
    }

    fn published_ports(&self, name: &Name) -> Vec<PublishedPorts> {
        self.read_container(name).map(|found| found.bound_ports()).unwrap_or_default()
    }

    fn needs_bridge(&self, name: &Name) -> bool {
        self.read_container(name).is_some_and(|found| super::host_ports::needs_bridge(self, &found))
    }

    fn name_endpoint(&self, network: &str, endpoint: &str) {
        let Some(bound) = self.engine.runtimes().bound_containers().remove(endpoint) else { return };
        if bound.container.name.is_none() || bound.needs_identity {
            self.try_lookup(|| self.name_from_network(network, endpoint, bound.needs_identity));
        }
    }
}
