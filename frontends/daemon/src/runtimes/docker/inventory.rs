//! Keeps a list of all containers of Docker or Podman for `trunkline expose`, by following the runtime's events.
//!
//! Unlike [`super::watch`], it cannot wait for a call to the plugin, because the runtime does not know these endpoints.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use engine::PodmanFiles;
use expose::{Container, Namespace};
use model::Runtime;

use crate::runtimes::docker::client::Client;
use crate::runtimes::docker::image_labels::{self, InheritedLabels};
use crate::runtimes::docker::objects::{ContainerDetails, Event, NetworkSummary};
use crate::runtimes::docker::{describe, events};

/// How long a Docker that has closed its event stream may take to exit. systemd kills it after 90 seconds.
const EXIT_TIMEOUT: Duration = Duration::from_secs(120);

/// The containers of one runtime.
#[derive(Debug)]
pub(crate) struct Inventory {
    pub(crate) runtime: Runtime,
    client: Client,
    inherited_labels: InheritedLabels,
    subscription: Option<Subscription>,
    podman_files: PodmanFiles,
    /// When the last subscription ended, and the Docker processes that it was made with.
    ended: Option<(Instant, Vec<u32>)>,
    should_list: bool,
    /// Whether the containers have been listed, and no event has been missed since.
    is_listed: bool,
    containers: BTreeMap<String, Container>,
    /// The IDs of the containers to inspect.
    queued: BTreeSet<String>,
}

/// A connection for events, which another thread reads until this is dropped.
#[derive(Debug)]
struct Subscription {
    stream: UnixStream,
    /// `None` comes first, when the runtime has responded.
    events: Receiver<Option<Event>>,
    daemons: Vec<u32>,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

impl Inventory {
    /// Creates an empty list. The runtime gets up to `timeout` for each response.
    pub(crate) fn new(runtime: Runtime, socket: PathBuf, state_dir: &Path, timeout: Duration) -> Self {
        Self {
            runtime,
            client: Client::with_timeout(runtime, socket, timeout),
            inherited_labels: InheritedLabels::of_runtime(runtime, state_dir),
            subscription: None,
            podman_files: PodmanFiles::default(),
            ended: None,
            should_list: false,
            is_listed: false,
            containers: BTreeMap::new(),
            queued: BTreeSet::new(),
        }
    }

    /// Returns all containers, or `None` if they are unknown.
    pub(crate) fn containers(&self) -> Option<Vec<Container>> {
        self.is_listed.then(|| self.containers.values().cloned().collect())
    }

    /// Returns the IDs of the containers whose current state could not be read.
    pub(crate) fn unread(&self) -> &BTreeSet<String> {
        &self.queued
    }

    /// Returns whether the runtime can be asked.
    pub(crate) fn is_running(&self) -> bool {
        self.client.socket.exists() && self.client.may_ask()
    }

    /// Reads all containers once.
    pub(crate) fn read_all(&mut self) -> io::Result<()> {
        self.should_list = true;
        self.read_queued()
    }

    /// Stops following events, which lets Podman's service exit.
    pub(crate) fn unsubscribe(&mut self) {
        self.subscription = None;
        self.should_list = false;
        self.is_listed = false;
        self.queued.clear();
    }

    /// Catches up with the runtime, and has the calling thread unparked by its next event. After an error, the next
    /// call continues with what remains.
    pub(crate) fn follow(&mut self) -> io::Result<()> {
        // A subscription keeps Podman's service running, so its files are watched instead while it has no containers.
        let is_empty = self.is_listed && self.containers.is_empty() && self.queued.is_empty();
        if self.runtime == Runtime::Podman && !self.podman_files.are_changing() && is_empty {
            self.subscription = None;
            return Ok(());
        }

        self.is_listed &= self.subscription.is_some();
        if self.subscription.is_none() && self.is_running() && !self.may_be_exiting() {
            self.subscribe(thread::current())?;
        }
        while let Some(subscription) = &self.subscription {
            match subscription.events.try_recv() {
                Ok(None) => self.should_list = true,
                Ok(Some(event)) => self.handle_event(event),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => {
                    self.ended = Some((Instant::now(), subscription.daemons.clone()));
                    self.unsubscribe();
                }
            }
        }
        self.read_queued()
    }

    /// Returns whether a connection could wait in systemd's socket, and start Docker again as soon as it has stopped.
    fn may_be_exiting(&self) -> bool {
        let Some((since, daemons)) = &self.ended else { return false };
        since.elapsed() < EXIT_TIMEOUT && !daemons.is_empty() && daemons.iter().all(|pid| is_alive(*pid))
    }

    fn subscribe(&mut self, follower: Thread) -> io::Result<()> {
        let socket = self.client.socket.clone();
        let stream = socket.connect()?;
        let reader = stream.try_clone()?;
        let (sender, events) = mpsc::channel();
        thread::Builder::new().name("expose-events".into()).spawn(move || {
            let Ok(received) = events::subscribe(reader, &socket) else { return };
            for event in std::iter::once(None).chain(received.map(Some)) {
                if sender.send(event).is_err() {
                    return;
                }
                follower.unpark();
            }
        })?;

        let daemons = if self.runtime == Runtime::Docker { kernel::docker::daemons() } else { Ok(Vec::new()) };
        self.subscription = Some(Subscription { stream, events, daemons: daemons.unwrap_or_default() });
        Ok(())
    }

    /// A container that stops is not inspected, because Docker may be stopping too.
    fn handle_event(&mut self, Event { object, action, mut actor, .. }: Event) {
        let id = match object.as_str() {
            // Podman names the container as the actor.
            "network" => actor.attributes.remove("container").unwrap_or(actor.id),
            _ => actor.id,
        };
        match (object.as_str(), action.as_str(), self.containers.get_mut(&id)) {
            ("container", "create" | "start" | "rename", _) => {
                self.queued.insert(id);
            }
            ("container", "destroy" | "remove", _) => {
                self.containers.remove(&id);
                self.inherited_labels.remove(&id);
            }
            ("container", "die" | "died", Some(container)) => {
                container.pid = container.pid.filter(|pid| is_alive(*pid))
            }
            ("network", "connect" | "disconnect", Some(container)) if container.pid.is_some_and(is_alive) => {
                self.queued.insert(id);
            }
            _ => {}
        }
    }

    fn read_queued(&mut self) -> io::Result<()> {
        let is_listing = self.should_list;
        if is_listing {
            let noted = self.inherited_labels.keys();
            let include_stopped = true;
            self.queued = self.client.containers(include_stopped)?.into_iter().map(|listed| listed.id).collect();
            for removed in noted.iter().filter(|id| !self.queued.contains(*id)) {
                self.inherited_labels.remove(removed);
            }
            self.containers.clear();
            self.should_list = false;
        }

        let mut result = Ok(());
        let networks = OnceCell::new();
        for id in self.queued.clone() {
            match self.inspect(&id, &networks) {
                Ok(container) => self.containers.insert(id.clone(), container),
                Err(error) if error.kind() == ErrorKind::NotFound && self.client.socket.exists() => {
                    self.containers.remove(&id)
                }
                // A container that starts slowly must not hold up the others, but a hung runtime times out for all.
                Err(error) => {
                    result = Err(error);
                    if self.client.containers(false).is_err() {
                        break;
                    }
                    continue;
                }
            };
            self.queued.remove(&id);
        }
        self.is_listed |= is_listing;
        result
    }

    /// Lists the runtime's `networks` when a container first needs them, because Podman inspects all containers for it.
    fn inspect(&self, id: &str, networks: &OnceCell<Vec<NetworkSummary>>) -> io::Result<Container> {
        let details = self.client.container(id)?;
        let labels = match self.containers.get(id) {
            Some(known) => known.labels.clone(),
            None => image_labels::marked(&details, self.inherited_labels.read(&self.client, &details)?),
        };
        let mode = details.host_config.network_mode.as_str();
        let namespace = match mode.strip_prefix("container:") {
            Some(owner) => Namespace::SharedWith(owner.to_owned()),
            None if mode == "host" => Namespace::Host,
            None => Namespace::Own,
        };

        // A pod's network belongs to the container `ID-infra`, whose hostname is the pod's name.
        let name = details.name.trim_start_matches('/');
        let is_pod = self.runtime == Runtime::Podman && explain::pod_of_infra(name).is_some();

        // Podman repeats a pod's ports for each of its containers.
        let published = if namespace == Namespace::Own { details.host_ports() } else { Vec::new() };
        let list_networks = || self.client.networks().unwrap_or_default();
        let only_lan =
            if published.is_empty() { None } else { only_lan(&details, networks.get_or_init(list_networks)) };

        Ok(Container {
            runtime: self.runtime,
            id: id.to_owned(),
            name: if is_pod { details.config.hostname.clone() } else { name.to_owned() },
            image: details.config.image.clone(),
            labels,
            pid: details.is_running().then_some(details.state.pid),
            published,
            only_lan,
            namespace,
            net_admin: details.host_config.has_net_admin(),
            networks: details.network_settings.networks.keys().cloned().collect(),
            declared: details.config.exposed_ports.keys().filter_map(|port| describe::parse_port(port)).collect(),
        })
    }
}

/// Returns the macvlan or ipvlan network of a container whose other networks are all internal. Podman lists the ports
/// of such a container as published, although it only reserves them.
fn only_lan(container: &ContainerDetails, networks: &[NetworkSummary]) -> Option<String> {
    let mut lan = None;
    for key in container.network_settings.networks.keys() {
        let network = networks.iter().find(|network| network.name == *key || network.id == *key)?;
        if network.driver.contains("macvlan") || network.driver.contains("ipvlan") {
            lan = Some(network.name.clone());
        } else if !network.internal {
            return None;
        }
    }
    lan
}

/// Returns whether the process `pid` exists. A zombie has no namespaces.
fn is_alive(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}/ns/net")).exists()
}
