//! Keeps names current by following Docker's events.
//!
//! With socket activation, connecting to Docker's socket starts Docker. The watcher therefore connects only after
//! Docker has called the plugin or while it has endpoints without a name, so that a stopped Docker stays stopped.

use crate::docker::client::{self, Event};
use crate::docker::names::{DockerNames, Message};
use engine::BoundContainer;
use model::ErrorCode;
use model::Runtime::Docker;
use std::collections::VecDeque;
use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The watcher thread, which stops when this value is dropped.
pub(crate) struct Watcher {
    messages: mpsc::Sender<Message>,
    thread: Option<JoinHandle<()>>,
}

impl Watcher {
    pub(super) fn start(names: Arc<DockerNames>, messages: mpsc::Receiver<Message>) -> io::Result<Self> {
        let sender = names.watcher.clone();
        let run = move || {
            let should_connect = !names.engine.endpoints_of(Docker).is_empty();
            let containers = VecDeque::new();
            let (is_subscribed, should_list, warned) = (false, false, false);
            Work { names, stream: None, is_subscribed, should_connect, should_list, containers, warned }.run(&messages);
        };
        Ok(Self { messages: sender, thread: Some(thread::Builder::new().name("docker-names".into()).spawn(run)?) })
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.messages.send(Message::Stop);
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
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
    /// Whether all containers must be listed, because events may have been missed.
    should_list: bool,
    /// The IDs of the containers to inspect.
    containers: VecDeque<String>,
    /// Whether the current failure has been logged.
    warned: bool,
}

impl Work {
    fn run(mut self, messages: &mpsc::Receiver<Message>) {
        let mut backoff = MIN_BACKOFF;
        loop {
            let first = match self.update() {
                Ok(()) => {
                    // An attempt to subscribe does not count as a success until Docker responds.
                    if self.is_subscribed {
                        (backoff, self.warned) = (MIN_BACKOFF, false);
                    }
                    messages.recv().ok()
                }
                Err(error) => {
                    backoff = (backoff * 2).min(MAX_BACKOFF);
                    // A container that starts slowly causes a timeout, so the first failures are expected.
                    if backoff > 8 * MIN_BACKOFF && !std::mem::replace(&mut self.warned, true) {
                        let socket = self.names.client.socket.display();
                        tracing::warn!(%socket, %error, "failed to get names from Docker; will retry");
                    }
                    messages.recv_timeout(backoff).ok()
                }
            };
            for message in first.into_iter().chain(messages.try_iter()) {
                match message {
                    Message::DockerActive => self.should_connect = self.stream.is_none(),
                    Message::Subscribed => (self.is_subscribed, self.should_list) = (true, true),
                    Message::Event(event) => self.containers.extend(affected_container(event)),
                    Message::Unsubscribed => (self.stream, self.is_subscribed) = (None, false),
                    Message::Stop => {
                        // This ends the thread that reads the events.
                        let _ = self.stream.map(|stream| stream.shutdown(Shutdown::Both));
                        return;
                    }
                }
            }
        }
    }

    /// Does all outstanding work. After an error, the next call continues with what remains.
    fn update(&mut self) -> io::Result<()> {
        let names = Arc::clone(&self.names);
        if self.stream.is_none() {
            let is_unnamed = |bound: &BoundContainer| bound.container.id.is_none() || !bound.is_identified;
            let has_unnamed = || names.engine.endpoints_of(Docker).values().any(is_unnamed);
            if std::mem::take(&mut self.should_connect) {
                self.subscribe()?;
            } else if has_unnamed() {
                // Wait before reconnecting, in case Docker closes every connection.
                self.should_connect = true;
                return Err(io::Error::new(io::ErrorKind::NotConnected, "not connected to Docker"));
            }
        }
        if !self.is_subscribed {
            return Ok(());
        }
        if self.should_list || names.client.is_stalled() {
            let (listed, endpoints) = (names.client.containers(false)?, names.engine.endpoints_of(Docker));
            let attached = listed.into_iter().filter(|container| {
                container.network_settings.networks.values().any(|settings| endpoints.contains_key(&settings.endpoint))
            });
            self.containers.extend(attached.map(|container| container.id));
            self.should_list = false;
        }
        let networks = self.name_networks();
        while let Some(id) = self.containers.pop_front() {
            // A container that starts slowly must not hold up the others.
            names.update_container(&id).inspect_err(|_| self.containers.push_back(id.clone()))?;
        }
        networks
    }

    /// Applies the names of new networks. A network that fails does not hold up the others.
    fn name_networks(&self) -> io::Result<()> {
        let mut result = Ok(());
        for network in self.names.engine.networks_of(Docker).iter().filter(|network| network.needs_name) {
            let Some(name) = self.names.read_network_name(network)? else { continue };
            match self.names.engine.name_network(Docker, &network.id, &name) {
                // Retrying does not resolve a conflict. It is reported again whenever a container starts.
                Err(error) if error.code() == ErrorCode::NetworkMismatch => {
                    if network.name.is_none() {
                        tracing::warn!(network = %name, %error, "Docker network conflicts with another network");
                    }
                }
                named => result = result.and(named.map_err(io::Error::other)),
            }
        }
        result
    }

    /// Connects to Docker and starts a thread that forwards its events.
    fn subscribe(&mut self) -> io::Result<()> {
        let stream = UnixStream::connect(&self.names.client.socket)?;
        let (reader, watcher) = (stream.try_clone()?, self.names.watcher.clone());
        thread::Builder::new().name("docker-events".into()).spawn(move || {
            match client::events(reader) {
                Ok(events) => {
                    let mut messages = std::iter::once(Message::Subscribed).chain(events.map(Message::Event));
                    let _ = messages.try_for_each(|message| watcher.send(message));
                }
                Err(error) => tracing::debug!(%error, "failed to subscribe to Docker's events"),
            }
            let _ = watcher.send(Message::Unsubscribed);
        })?;
        self.stream = Some(stream);
        Ok(())
    }
}

/// Returns the ID of the container whose endpoints need new names after `event`.
fn affected_container(mut event: Event) -> Option<String> {
    let is_own_driver = event.actor.attributes.get("type").is_some_and(|driver| driver.starts_with("trunkline-"));
    match (event.object.as_str(), event.action.as_str()) {
        ("container", "rename") => Some(event.actor.id),
        ("network", "connect") if is_own_driver => event.actor.attributes.remove("container"),
        _ => None,
    }
}
