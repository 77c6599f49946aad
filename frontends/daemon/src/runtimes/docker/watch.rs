//! Keeps names, health, failed starts and lost networks current by following Docker's events.
//!
//! With socket activation, connecting to Docker's socket starts Docker. The watcher therefore connects only after
//! Docker has called the plugin, if it was running when the daemon started, or while it has endpoints without a name,
//! so that a stopped Docker stays stopped.

use std::collections::BTreeSet;
use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, UNIX_EPOCH};

use model::ErrorCode;
use model::compose::Member;

use crate::runtimes::docker::directory::Directory;
use crate::runtimes::docker::names::{DockerNames, Message};
use crate::runtimes::docker::objects::Event;
use crate::runtimes::docker::socket::Permit;
use crate::runtimes::docker::{events, lost, objects};

const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// Interval between searches for endpoints that Docker has abandoned.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between looks at Docker's files while it boots.
const BOOT_INTERVAL: Duration = Duration::from_millis(250);

/// The watcher thread, which stops when this value is dropped.
pub(crate) struct Watcher {
    messages: mpsc::Sender<Message>,
    thread: Option<JoinHandle<()>>,
}

impl Watcher {
    pub(super) fn start(names: Arc<DockerNames>, messages: mpsc::Receiver<Message>) -> io::Result<Self> {
        let sender = names.watcher.clone();
        let work = Work::new(names);
        let thread = thread::Builder::new().name("docker-names".into()).spawn(move || work.run(&messages))?;
        Ok(Self { messages: sender, thread: Some(thread) })
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.messages.send(Message::Stop);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("Docker name watcher panicked");
        }
    }
}

/// The state of the watcher thread.
struct Work {
    names: Arc<DockerNames>,
    /// The connection for events, which another thread reads.
    stream: Option<UnixStream>,
    /// Whether Docker has responded on `stream`.
    is_subscribed: bool,
    should_connect: bool,
    /// Held from a call to the plugin until the events end.
    permit: Option<Permit>,
    /// Whether all containers must be listed, because events may have been missed.
    should_list: bool,
    /// The IDs of the containers to inspect.
    containers: BTreeSet<String>,
    /// The IDs of the networks whose ranges have yet to be compared with Docker's.
    networks: BTreeSet<String>,
    directory: Directory,
    /// When the last search for abandoned endpoints ran.
    last_sweep: Instant,
    /// The endpoints that Docker did not list in that search.
    unlisted: BTreeSet<String>,
    /// Whether the current failure has been logged.
    warned: bool,
}

impl Work {
    fn new(names: Arc<DockerNames>) -> Self {
        let has_containers = !names.engine.runtimes().bound_containers().is_empty()
            || !names.failed_starts.ids().is_empty()
            || !names.starts.is_empty();
        let is_used = has_containers || !names.engine.bound_networks().is_empty();
        // A Docker that starts later announces itself with a call to a plugin.
        let should_connect = is_used && names.client.may_ask();

        // The DNS server replaces its directory as soon as it connects.
        let mut directory = Directory::default();
        if has_containers || should_connect {
            directory.update_from_files(&names);
        }

        Self {
            names,
            stream: None,
            is_subscribed: false,
            should_connect,
            permit: None,
            should_list: false,
            containers: BTreeSet::new(),
            networks: BTreeSet::new(),
            directory,
            last_sweep: Instant::now(),
            unlisted: BTreeSet::new(),
            warned: false,
        }
    }

    fn run(mut self, messages: &mpsc::Receiver<Message>) {
        let mut backoff = MIN_BACKOFF;
        loop {
            let mut next = match self.update() {
                Ok(()) if self.is_subscribed => {
                    backoff = MIN_BACKOFF;
                    self.warned = false;
                    let interval = if self.names.starts.is_empty() { SWEEP_INTERVAL } else { lost::GRACE_PERIOD };
                    messages.recv_timeout(interval).ok()
                }
                // An attempt to subscribe does not count as a success until Docker responds.
                Ok(()) if self.stream.is_some() => messages.recv_timeout(BOOT_INTERVAL).ok(),
                Ok(()) => messages.recv().ok(),
                Err(error) => {
                    backoff = (backoff * 2).min(MAX_BACKOFF);
                    // A container that starts slowly causes a timeout, so the first failures are expected.
                    if backoff > 8 * MIN_BACKOFF && !self.warned {
                        self.warned = true;
                        let socket = self.names.client.socket.display();
                        tracing::warn!(%socket, %error, "failed to get names from Docker; will retry");
                    }
                    messages.recv_timeout(backoff).ok()
                }
            };

            while let Some(message) = next.take().or_else(|| messages.try_recv().ok()) {
                match message {
                    Message::DockerActive(permit) => {
                        self.permit = Some(permit);
                        self.should_connect = self.stream.is_none();
                    }
                    Message::AttachFailed(permit) => {
                        self.permit = Some(permit);
                        self.should_connect = self.stream.is_none();
                        self.should_list = true;
                    }
                    Message::Subscribed => {
                        self.is_subscribed = true;
                        self.networks.extend(self.names.engine.bound_networks().into_iter().map(|network| network.id));
                        self.should_list = true;
                    }
                    Message::Event(event) => self.handle_event(event),
                    Message::Unsubscribed => self.forget_docker(),
                    Message::Stop => {
                        // This ends the thread that reads the events.
                        if let Some(stream) = self.stream.take() {
                            let _ = stream.shutdown(Shutdown::Both);
                        }
                        return;
                    }
                }
            }
        }
    }

    /// Does all outstanding work. After an error, the next call continues with what remains.
    fn update(&mut self) -> io::Result<()> {
        if self.stream.is_none() {
            self.connect_if_needed()?;
        }
        if !self.is_subscribed {
            let named = self.names.name_from_files();
            if self.stream.is_some() {
                self.directory.update_from_files(&self.names);
            }
            return named;
        }

        if self.should_list || self.names.client.is_stalled() {
            self.list_containers()?;
        }
        let discarded = self.names.unbind_unfinished_networks();
        // The ranges come first, because they decide whether a network joins the one that has its name.
        let corrected = self.correct_ranges();
        let mut result = self.name_networks().and(corrected).and(discarded);
        // A container that starts slowly must not hold up the others.
        for id in std::mem::take(&mut self.containers) {
            if let Err(error) = self.names.update_container(&id) {
                self.containers.insert(id);
                result = Err(error);
            }
        }
        if let Err(error) = self.directory.update(&self.names) {
            result = Err(error);
        }
        if let Err(error) = self.names.starts.verify(&self.names.engine, &self.names.client) {
            result = Err(error);
        }

        if self.last_sweep.elapsed() >= SWEEP_INTERVAL {
            self.remove_abandoned_endpoints();
        }
        result
    }

    fn connect_if_needed(&mut self) -> io::Result<()> {
        if self.should_connect {
            self.should_connect = false;
            let result = self.subscribe();
            if result.is_err() {
                self.forget_docker();
            }
            return result;
        }

        let endpoints = self.names.engine.runtimes().bound_containers();
        if endpoints.values().any(|bound| bound.container.id.is_none() || !bound.is_identified) {
            // Wait before reconnecting, in case Docker closes every connection.
            self.should_connect = self.names.client.may_ask();
            return Err(io::Error::new(io::ErrorKind::NotConnected, "not connected to Docker"));
        }
        Ok(())
    }

    /// Queues the containers that have an endpoint or may have failed to get one, and catches up on removals.
    fn list_containers(&mut self) -> io::Result<()> {
        let mut removed = self.names.engine.runtimes().stopped_containers();
        let mut noted = self.names.noted_containers();
        let include_stopped = true;
        let listed = self.names.client.containers(include_stopped)?;
        let endpoints = self.names.engine.runtimes().bound_containers();
        for container in listed {
            removed.remove(&container.id);
            noted.remove(&container.id);
            let networks = &container.network_settings.networks;
            let has_endpoint = networks.values().any(|settings| endpoints.contains_key(&settings.endpoint));
            let has_custom_network = networks.keys().any(|name| objects::is_user_defined(name));
            let may_have_failed = container.state.is_stopped() && (networks.is_empty() || has_custom_network);
            if has_custom_network {
                self.directory.queue(&container.id);
            }
            if has_endpoint || may_have_failed {
                self.containers.insert(container.id);
            }
        }

        self.directory.queue_published();
        self.names.engine.runtimes().containers_missing(&removed);
        for id in &noted {
            self.names.remove_notes(id);
        }

        self.containers.extend(self.names.failed_starts.ids());
        self.should_list = false;
        Ok(())
    }

    fn handle_event(&mut self, mut event: Event) {
        self.directory.handle_event(&event);
        // Docker reports `stop` and `die` in either order.
        match event.action.as_str() {
            "die" => _ = self.names.ended_by_itself.lock().entry(event.actor.id.clone()).or_insert(true),
            "stop" => _ = self.names.ended_by_itself.lock().insert(event.actor.id.clone(), false),
            "start" | "destroy" => _ = self.names.ended_by_itself.lock().remove(&event.actor.id),
            _ => {}
        }

        let is_own_driver = event.actor.attributes.get("type").is_some_and(|driver| driver.starts_with("trunkline-"));
        // Health events have the form `health_status: STATUS`.
        match (event.object.as_str(), event.action.split(':').next().unwrap_or_default()) {
            ("container", "rename" | "update" | "health_status") => {
                self.containers.insert(event.actor.id);
            }
            ("container", "die") if Member::of(&event.actor.attributes).is_hook() => {
                self.containers.insert(event.actor.id);
            }
            ("container", "start") => self.names.failed_starts.remove(&event.actor.id),
            ("container", "destroy") => {
                self.names.failed_starts.remove(&event.actor.id);
                self.names.container_removed(&event.actor.id);
            }
            ("network", "create") if is_own_driver => {
                self.networks.insert(event.actor.id);
            }
            ("network", "connect") if is_own_driver => {
                if let Some(id) = event.actor.attributes.remove("container") {
                    self.names.starts.connected(&id, &event.actor.id, UNIX_EPOCH + Duration::from_nanos(event.time));
                    self.containers.insert(id);
                }
            }
            ("network", "connect" | "disconnect") if !is_own_driver => {
                if let Some(id) = event.actor.attributes.remove("container")
                    && self.names.publishing.lock().contains(&id)
                {
                    self.containers.insert(id);
                }
            }
            _ => {}
        }
    }

    /// Forgets what only a running Docker can confirm. It starts its containers again when it returns.
    ///
    /// The directory stays, because with live-restore, the containers keep running and resolving names.
    fn forget_docker(&mut self) {
        self.stream = None;
        self.permit = None;
        self.is_subscribed = false;
        self.names.engine.runtimes().set_runtime_findings(Vec::new());
        for id in &self.names.failed_starts.ids() {
            self.names.failed_starts.remove(id);
        }
    }

    /// Deletes the unused endpoints that Docker's network does not have, because Docker lost a response or crashed.
    ///
    /// Docker lists an endpoint only once it has processed the response, so it must be missing twice in a row.
    fn remove_abandoned_endpoints(&mut self) {
        let DockerNames { engine, client, .. } = &*self.names;
        let mut unlisted = BTreeSet::new();
        for (id, bound) in engine.runtimes().bound_containers() {
            let Some(network) = &bound.pending_on else { continue };
            let Ok(network) = client.network(network) else { continue };
            if network.containers.values().all(|listed| listed.endpoint != id) {
                unlisted.insert(id);
            }
        }

        for endpoint in unlisted.intersection(&self.unlisted) {
            match engine.runtimes().delete_endpoint(endpoint) {
                Ok(()) => tracing::info!(endpoint, "removed an endpoint that Docker does not have"),
                Err(error) => tracing::warn!(endpoint, %error, "failed to remove an abandoned endpoint; will retry"),
            }
        }
        self.last_sweep = Instant::now();
        self.unlisted = unlisted;
    }

    /// Gives the queued networks the ranges that Docker has for them. A network that fails stays in the queue.
    fn correct_ranges(&mut self) -> io::Result<()> {
        let mut result = Ok(());
        for id in self.networks.clone() {
            let corrected = match self.names.client.network(&id) {
                Ok(found) => self.names.engine.runtimes().correct_ranges(&id, &found.ranges()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                Err(error) => return Err(error),
            };
            match corrected {
                Ok(()) => {
                    self.networks.remove(&id);
                }
                Err(error) => result = Err(io::Error::other(error)),
            }
        }
        result
    }

    /// Applies the names of new networks. A network that fails does not hold up the others.
    fn name_networks(&self) -> io::Result<()> {
        let mut result = Ok(());
        for network in self.names.engine.bound_networks().iter().filter(|network| network.needs_name) {
            let Some(name) = self.names.read_network_name(network)? else { continue };
            let Err(error) = self.names.engine.runtimes().name_network(&network.id, &name) else { continue };

            if error.code() == ErrorCode::NetworkMismatch {
                // Retrying does not resolve a conflict. It is reported again whenever a container starts.
                if network.name.is_none() {
                    tracing::warn!(network = %name, %error, "Docker network conflicts with another network");
                }
            } else if result.is_ok() {
                result = Err(io::Error::other(error));
            }
        }
        result
    }

    /// Connects to Docker and starts a thread that forwards its events.
    fn subscribe(&mut self) -> io::Result<()> {
        let socket = self.names.client.socket.clone();
        let stream = socket.connect()?;
        let reader = stream.try_clone()?;
        let watcher = self.names.watcher.clone();
        // This thread is not joined, so it must not keep the engine alive.
        let is_subscribed = Arc::clone(&self.names.client.is_subscribed);

        thread::Builder::new().name("docker-events".into()).spawn(move || {
            match events::subscribe(reader, &socket) {
                Ok(events) => {
                    is_subscribed.store(true, Ordering::Relaxed);
                    for message in std::iter::once(Message::Subscribed).chain(events.map(Message::Event)) {
                        if watcher.send(message).is_err() {
                            break;
                        }
                    }
                }
                Err(error) => tracing::debug!(%error, "failed to subscribe to Docker's events"),
            }
            is_subscribed.store(false, Ordering::Relaxed);
            let _ = watcher.send(Message::Unsubscribed);
        })?;
        self.stream = Some(stream);
        Ok(())
    }
}
