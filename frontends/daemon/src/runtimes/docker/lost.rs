//! Connects a container again if Docker has removed a network from it.
//!
//! If a container fails to join a network, Docker 29.0 to 29.9 deletes it from its configuration (`connectToNetwork` in
//! moby), and later starts it without one. That looks just like `docker network disconnect`, and the daemon may see
//! nothing of the failure, because it or the relay was down. It therefore notes each start before Docker can fail, and
//! keeps the note until it has seen that the container still has the network.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use engine::Engine;
use model::view::Finding;
use model::{FindingCode, Subject};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::runtimes::docker::client::Client;
use crate::runtimes::docker::notes::Notes;
use crate::runtimes::docker::objects::EndpointSettings;

/// How long a start has to report its success before its container is inspected.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The delay before a failed attempt to connect a container is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

/// A container that has a network in its configuration, and is about to join it.
#[derive(Debug, Serialize, Deserialize)]
struct Start {
    /// Docker's IDs of the container and the network.
    container: String,
    network: String,
    /// What the user has configured for the container on that network, as `EndpointConfig` in Docker's API.
    settings: Value,
    began: SystemTime,
}

/// A start whose outcome is not known to be good.
#[derive(Debug)]
struct Pending {
    /// When to inspect the container.
    due: Instant,
    /// The finding for a running container that could not be connected.
    problem: Option<Finding>,
}

/// The starts that may have cost a container its network.
#[derive(Debug)]
pub(super) struct Starts {
    notes: Notes<Start>,
    /// The state of each note, by [`key`].
    pending: Mutex<BTreeMap<String, Pending>>,
}

fn key(container: &str, network: &str) -> String {
    format!("{container}-{network}")
}

impl Starts {
    /// Loads the starts that were noted in `state_dir`.
    pub(super) fn load(state_dir: &Path) -> Self {
        let notes = Notes::new(state_dir.join("docker-starts"));
        let pending = notes.keys().into_iter().map(|key| (key, Pending { due: Instant::now(), problem: None }));
        Self { pending: Mutex::new(pending.collect()), notes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.lock().is_empty()
    }

    /// Notes that Docker has created an endpoint for `container`, which has `settings` for `network`.
    pub(super) fn begin(&self, container: &str, network: &str, settings: &EndpointSettings) {
        let key = key(container, network);
        let settings = settings.to_config();
        let start = Start { container: container.into(), network: network.into(), settings, began: SystemTime::now() };

        let mut pending = self.pending.lock();
        self.notes.put(&key, &start);
        pending.insert(key, Pending { due: Instant::now() + GRACE_PERIOD, problem: None });
    }

    /// Ends the start of `container`, because it joined `network` at `time`. The event can be an earlier start's.
    pub(super) fn connected(&self, container: &str, network: &str, time: SystemTime) {
        let key = key(container, network);
        let mut pending = self.pending.lock();
        if self.notes.get(&key).is_some_and(|start| start.began <= time) {
            pending.remove(&key);
            self.notes.remove(&key);
        }
    }

    /// Inspects the containers that are due, and connects those that have lost their network.
    pub(super) fn verify(&self, engine: &Engine, client: &Client) -> io::Result<()> {
        let now = Instant::now();
        let mut due = Vec::new();
        for (key, pending) in self.pending.lock().iter().filter(|(_, pending)| pending.due <= now) {
            due.push((key.clone(), pending.due));
        }

        let mut result = Ok(());
        for (key, since) in due {
            let outcome = match self.notes.get(&key) {
                Some(start) => restore(client, &start),
                None => Ok(Outcome::Settled),
            };
            match outcome {
                Ok(outcome) => self.record(&key, since, outcome),
                // Docker does not respond while it is still starting the container.
                Err(error) => result = Err(error),
            }
        }

        let findings = self.pending.lock().values().filter_map(|start| start.problem.clone()).collect();
        engine.runtimes().set_runtime_findings(findings);
        result
    }

    /// Records the outcome of the inspection that was due at `since`, unless the container has started again.
    fn record(&self, key: &str, since: Instant, outcome: Outcome) {
        let mut pending = self.pending.lock();
        if pending.get(key).is_none_or(|start| start.due != since) {
            return;
        }

        match outcome {
            Outcome::Settled => {
                pending.remove(key);
                self.notes.remove(key);
            }
            Outcome::Refused(problem) => {
                pending.insert(key.to_owned(), Pending { due: Instant::now() + RETRY_INTERVAL, problem });
            }
        }
    }
}

enum Outcome {
    /// The container has the network or has left it on purpose, or one of them no longer exists.
    Settled,
    /// Docker did not connect the container. The finding is set if it is running.
    Refused(Option<Finding>),
}

/// Connects the container of `start` if it no longer has its network.
fn restore(client: &Client, Start { container, network, settings, began }: &Start) -> io::Result<Outcome> {
    let is_gone = |error: &io::Error| error.kind() == ErrorKind::NotFound && client.socket.exists();
    let details = match client.container(container) {
        Err(error) if is_gone(&error) => return Ok(Outcome::Settled),
        found => found?,
    };
    // Before Docker 29, a refused `connect` leaves the network in the settings of a running container.
    let mut joined: BTreeMap<_, _> = details.network_settings.networks.iter().collect();
    joined.retain(|_, settings| !details.is_running() || !settings.endpoint.is_empty());
    if joined.iter().any(|(key, settings)| *key == network || settings.network == *network) {
        return Ok(Outcome::Settled);
    }

    let network_name = match client.network(network) {
        Err(error) if is_gone(&error) => return Ok(Outcome::Settled),
        found => found?.name,
    };
    // The watcher may have missed the event of a successful start, or have yet to read it. The user has then
    // disconnected the container.
    if joined.contains_key(&network_name) || client.has_joined(container, network, *began)? {
        return Ok(Outcome::Settled);
    }

    let name = details.name.trim_start_matches('/');
    let request = json!({ "Container": container, "EndpointConfig": settings });
    let Err(error) = client.connect(network, &request) else {
        tracing::warn!(container = name, network = network_name, "restored a network that Docker had dropped");
        return Ok(Outcome::Settled);
    };

    let error = error.to_string();
    let (reason, hint) = model::split_hint(&error);
    let problem = format!(
        "the container runs without network {network_name}, which Docker removed from it after a failed start, and \
         connecting it again failed: {reason}"
    );
    let hint = hint.as_deref().unwrap_or("the daemon keeps trying; recreate the container if this persists");
    let message = model::join_hint(&problem, Some(hint));
    let finding = Finding::new(FindingCode::ContainerNetworkLost, Subject::Container, name, message);
    Ok(Outcome::Refused(details.is_running().then_some(finding)))
}
