//! Serves `trunkline expose`. Requests change the stored choices, and `sync` then makes the endpoints match.

mod held_names;
mod listeners;
mod report;
mod request;
mod sync;
mod taken_names;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant};

use engine::Engine;
use explain::runtime::Silence;
use expose::view::ExposeReport;
use expose::{Choices, Container, HostSnapshot};
use model::{Endpoint, EndpointId, Runtime};
use parking_lot::Mutex;

use self::held_names::AskHosts;
use self::listeners::Listeners;
use crate::runtimes::docker::describe;
use crate::runtimes::docker::inventory::Inventory;
use crate::{Config, Error};

/// How long a command waits for each response of a runtime, which can be busy unpacking an image.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the background thread and diagnoses wait, which can go on without the response.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The state that requests share with the background thread.
#[derive(Debug)]
pub(crate) struct Exposer {
    engine: Arc<Engine>,
    sockets: Vec<(Runtime, PathBuf)>,
    state_dir: PathBuf,
    /// Held while the choices are read, changed and saved.
    saving: Mutex<()>,
    progress: Mutex<Progress>,
    listeners: Mutex<Listeners>,
    thread: OnceLock<Thread>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The latest list of the background thread, while it follows the runtimes. Read it with
    /// [`Exposer::followed_listing`].
    listing: Option<Listing>,
    /// The services whose endpoint is being changed.
    busy: BTreeSet<String>,
    /// The failed attempts, by service.
    failures: BTreeMap<String, Failure>,
    /// When the endpoints that may still be probing their names were changed, by service.
    changed_at: BTreeMap<String, Instant>,
    /// Since when each endpoint has had no running container.
    idle_since: BTreeMap<EndpointId, Instant>,
    is_stopping: bool,
}

#[derive(Debug)]
struct Failure {
    message: String,
    attempts: u32,
    retry_at: Instant,
}

/// The containers of all runtimes.
#[derive(Debug, Clone, Default)]
struct Listing {
    /// The value of [`expose::Lan::open_ports`].
    open_ports: BTreeMap<String, BTreeSet<u16>>,
    containers: Vec<Container>,
    /// The runtimes that have listed their containers.
    known: BTreeSet<Runtime>,
    /// The IDs of the containers whose current state is unknown.
    unread: BTreeSet<String>,
    /// A message for each runtime that has responded with an error.
    problems: Vec<String>,
    /// The runtimes that have not responded at all.
    silences: Vec<Silence>,
    /// The runtimes that were not running when the list was made.
    stopped: BTreeSet<Runtime>,
}

impl Listing {
    fn add(&mut self, inventory: &Inventory, result: std::io::Result<()>) {
        self.unread.extend(inventory.unread().iter().cloned());
        if let Some(containers) = inventory.containers() {
            self.containers.extend(containers);
            self.known.insert(inventory.runtime);
            return;
        }

        let runtime = inventory.runtime;
        let is_running = inventory.is_running();
        if !is_running {
            self.stopped.insert(runtime);
        }
        match result {
            Err(error) if error.kind() != ErrorKind::ConnectionRefused && !describe::is_timeout(&error) => {
                let hint = format!("check that `{runtime} ps` works");
                self.problems
                    .push(format!("failed to list {}'s containers: {error}; hint: {hint}", runtime.product_name()));
            }
            Err(error) if describe::is_timeout(&error) => self.silences.push(Silence::Slow(runtime)),
            // The runtime is running, but has not confirmed the subscription to its events yet.
            Ok(()) if is_running => self.silences.push(Silence::Slow(runtime)),
            _ => self.silences.push(Silence::SocketOff(runtime)),
        }
    }

    /// Replaces what is known about a runtime's containers with the reason that they are unknown.
    fn mark_silent(&mut self, silence: Silence) {
        let runtime = silence.runtime();
        self.containers.retain(|container| container.runtime != runtime);
        self.known.remove(&runtime);
        self.silences.retain(|earlier| earlier.runtime() != runtime);
        self.silences.push(silence);
    }

    /// Returns the unresponsive runtimes that are worth reporting. The socket of an unused runtime is often off, so
    /// that counts only if one of the exposed `endpoints` belongs to the runtime.
    fn relevant_silences(&self, endpoints: &[Endpoint]) -> Vec<Silence> {
        let used: BTreeSet<Runtime> = endpoints.iter().filter_map(|it| it.exposed.as_ref()?.runtime).collect();
        let mut silences = self.silences.clone();
        silences.retain(|silence| matches!(silence, Silence::Slow(_)) || used.contains(&silence.runtime()));
        silences
    }

    /// Returns a message for each runtime that has failed, or whose silence is [relevant](Self::relevant_silences).
    fn gaps(&self, endpoints: &[Endpoint]) -> Vec<String> {
        let silences = self.relevant_silences(endpoints).into_iter().map(Silence::message);
        self.problems.iter().cloned().chain(silences).collect()
    }
}

/// Starts following the runtimes. That ends when the second value is dropped.
pub(crate) fn start(engine: Arc<Engine>, config: &Config) -> Result<(Arc<Exposer>, sync::Running), Error> {
    let mut sockets = Vec::new();
    for (runtime, socket) in [(Runtime::Docker, &config.docker_socket), (Runtime::Podman, &config.podman_socket)] {
        sockets.extend(socket.clone().map(|socket| (runtime, socket)));
    }

    let exposer = Exposer {
        engine,
        sockets,
        state_dir: config.state_dir.clone(),
        saving: Mutex::default(),
        progress: Mutex::default(),
        listeners: Mutex::default(),
        thread: OnceLock::new(),
    };
    let exposer = Arc::new(exposer);
    let running = sync::start(Arc::clone(&exposer)).map_err(crate::system::process::server_error("start a thread"))?;
    Ok((exposer, running))
}

impl Exposer {
    /// Describes all containers. Asks the runtimes only if the background thread does not follow them, and then waits
    /// up to `timeout` for each response.
    pub(crate) fn list(&self, timeout: Duration, ask: AskHosts<'_>) -> Result<ExposeReport, engine::Error> {
        let is_complete = |listing: &Listing| {
            self.inventories(timeout).iter().all(|it| listing.known.contains(&it.runtime) || !it.is_running())
        };
        let listing = self.followed_listing().filter(is_complete).unwrap_or_else(|| self.read_runtimes(timeout));
        let snapshot = self.snapshot(self.engine.exposed().choices()?, &listing);
        let mut report = self.report(&snapshot, &listing, |_| true);
        self.add_held_names(&mut report, &snapshot.choices, ask);
        Ok(report)
    }

    /// Describes all containers if the background thread follows them.
    pub(crate) fn followed(&self) -> Option<ExposeReport> {
        let listing = self.followed_listing()?;
        Some(self.report(&self.snapshot(self.engine.exposed().choices().ok()?, &listing), &listing, |_| true))
    }

    /// Returns the snapshot as the background thread knows it, without contacting the runtimes.
    pub(crate) fn known_snapshot(&self) -> Option<HostSnapshot> {
        let listing = self.followed_listing()?;
        Some(self.snapshot(self.engine.exposed().choices().ok()?, &listing))
    }

    /// Returns the background thread's latest list, if it follows the runtimes. Does not contact them.
    ///
    /// The thread notices only at its next poll that a runtime has stopped or started. Until then, `check` would find
    /// no problem with a stopped Docker, or advise starting one that runs, so the list is corrected here.
    fn followed_listing(&self) -> Option<Listing> {
        let mut listing = self.progress.lock().listing.clone()?;
        for inventory in self.inventories(SHORT_TIMEOUT) {
            if !inventory.is_running() {
                listing.mark_silent(Silence::SocketOff(inventory.runtime));
            } else if listing.stopped.contains(&inventory.runtime) {
                listing.mark_silent(Silence::Slow(inventory.runtime));
            }
        }
        Some(listing)
    }

    /// Plans the services of `listing` under `choices`.
    fn snapshot(&self, mut choices: Choices, listing: &Listing) -> HostSnapshot {
        choices.follow_moves(&listing.containers);

        let exposed = self.engine.exposed();
        let idle: BTreeMap<_, _> =
            self.progress.lock().idle_since.iter().map(|(id, since)| (id.clone(), since.elapsed())).collect();
        let mut lan = exposed.lan(&choices.network);
        lan.open_ports.clone_from(&listing.open_ports);
        lan.listeners = self.listeners.lock().current(&listing.containers, &lan, !idle.is_empty());

        HostSnapshot {
            services: expose::plan(&listing.containers, &choices, &lan),
            endpoints: exposed.endpoints(),
            known: listing.known.clone(),
            unread: listing.unread.clone(),
            choices,
            lan,
            idle,
        }
    }

    fn inventories(&self, timeout: Duration) -> Vec<Inventory> {
        self.sockets
            .iter()
            .map(|(runtime, socket)| Inventory::new(*runtime, socket.clone(), &self.state_dir, timeout))
            .collect()
    }

    fn read_runtimes(&self, timeout: Duration) -> Listing {
        let mut listing = Listing::default();
        for mut inventory in self.inventories(timeout) {
            let result = if inventory.is_running() { inventory.read_all() } else { Ok(()) };
            listing.add(&inventory, result);
        }
        listing.open_ports = listeners::open_ports(&listing.containers);
        listing
    }

    fn wake(&self) {
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }
}
