//! Serves `trunkline expose`. Requests change only the stored choices, and `sync` then makes the endpoints match.

mod report;
mod sync;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::Instant;

use axum::extract::State;
use axum::http::StatusCode;
use engine::Engine;
use expose::view::{ExposeReport, ExposeRequest};
use expose::{Container, Decision};
use model::{ErrorCode, Runtime};
use parking_lot::Mutex;

use crate::app::{self, App, Payload};
use crate::docker::inventory::Inventory;
use crate::response::{ApiError, ApiResult};
use crate::{Config, Error};

/// The state that requests share with the background thread.
#[derive(Debug)]
pub(crate) struct Exposer {
    engine: Arc<Engine>,
    sockets: Vec<(Runtime, PathBuf)>,
    /// Held while the choices are read, changed and saved.
    saving: Mutex<()>,
    progress: Mutex<Progress>,
    thread: OnceLock<Thread>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The latest list of the background thread, while it follows the runtimes.
    listing: Option<Listing>,
    /// The IDs of the containers whose endpoint is being changed.
    busy: BTreeSet<String>,
    /// The failed attempts, by container ID.
    failures: BTreeMap<String, Failure>,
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
    containers: Vec<Container>,
    /// The runtimes that have listed their containers.
    known: BTreeSet<Runtime>,
    /// The IDs of the containers whose current state is unknown.
    unread: BTreeSet<String>,
    /// A message for each running runtime that has not.
    problems: Vec<String>,
}

impl Listing {
    fn add(&mut self, inventory: &Inventory, result: std::io::Result<()>) {
        self.unread.extend(inventory.unread().iter().cloned());
        if let Some(containers) = inventory.containers() {
            self.containers.extend(containers);
            self.known.insert(inventory.runtime);
        } else if let Err(error) = result
            && error.kind() != std::io::ErrorKind::ConnectionRefused
        {
            let runtime = inventory.runtime;
            let hint = format!("check that `{runtime} ps` works");
            self.problems
                .push(format!("failed to list {}'s containers: {error}; hint: {hint}", runtime.product_name()));
        }
    }
}

/// Starts following the runtimes. That ends when the second value is dropped.
pub(crate) fn start(engine: Arc<Engine>, config: &Config) -> Result<(Arc<Exposer>, sync::Running), Error> {
    let mut sockets = Vec::new();
    for (runtime, socket) in [(Runtime::Docker, &config.docker_socket), (Runtime::Podman, &config.podman_socket)] {
        sockets.extend(socket.clone().map(|socket| (runtime, socket)));
    }

    let exposer =
        Exposer { engine, sockets, saving: Mutex::default(), progress: Mutex::default(), thread: OnceLock::new() };
    let exposer = Arc::new(exposer);
    let running = sync::start(Arc::clone(&exposer)).map_err(crate::service::server_error("start a thread"))?;
    Ok((exposer, running))
}

/// Serves `GET /v1/expose`.
pub(crate) async fn list(State(app): State<App>) -> ApiResult {
    app.call(|_| Ok(exposer(&app)?.list()?))
}

/// Serves `POST /v1/expose`.
pub(crate) async fn change(State(app): State<App>, payload: Payload) -> ApiResult {
    app.call(|_| exposer(&app)?.change(app::payload(payload)?))
}

pub(crate) fn exposer(app: &App) -> Result<&Exposer, ApiError> {
    let unavailable = || ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "this server has no container runtimes");
    app.exposer.as_deref().ok_or_else(|| unavailable().with_code(ErrorCode::RuntimeUnavailable))
}

impl Exposer {
    /// Describes all containers. Asks the runtimes only if the background thread does not follow them.
    pub(crate) fn list(&self) -> Result<ExposeReport, engine::Error> {
        let followed = self.progress.lock().listing.clone();
        let listing = followed.unwrap_or_else(|| self.read_runtimes());
        let choices = self.engine.exposed().choices()?;
        Ok(self.report(&choices, &listing, |_| true))
    }

    /// Describes all containers if the background thread follows them.
    pub(crate) fn followed(&self) -> Option<ExposeReport> {
        let listing = self.progress.lock().listing.clone()?;
        Some(self.report(&self.engine.exposed().choices().ok()?, &listing, |_| true))
    }

    pub(crate) fn change(&self, mut request: ExposeRequest) -> Result<ExposeReport, ApiError> {
        let exposed = self.engine.exposed();
        let listing = self.read_runtimes();

        let _saving = self.saving.lock();
        let before = match exposed.choices() {
            // This is the way out if the record is damaged.
            Err(_) if request.all && request.undo => expose::Choices::default(),
            choices => choices?,
        };
        let network = request.network.take().unwrap_or_else(|| before.network.clone());
        let network = match exposed.network(&network) {
            Ok(found) => found.name.to_string(),
            Err(_) if request.undo => before.network.clone(),
            Err(error) if request.dry_run && error.code() == ErrorCode::NetworkNotFound => network,
            Err(error) => return Err(error.into()),
        };
        let lan = exposed.lan(&network);
        request.network = Some(network);

        let (after, concerned) =
            before.apply(&request, &listing.containers, &lan).map_err(|it| rejection(&it, &listing))?;
        let is_concerned = |service: &expose::Service| concerned.contains(&service.container.id);
        // The response to an undo describes what the services had.
        let undone = self.report(&before, &listing, |it| is_concerned(it) && it.decision == Decision::Expose);
        if !request.dry_run {
            exposed.save(&after)?;
            self.progress.lock().failures.retain(|id, _| !concerned.contains(id));
            self.wake();
        }
        if request.undo && !request.dry_run {
            // The background thread does this for the containers that are running.
            for id in exposed.stopped().keys().filter(|id| request.all || concerned.contains(*id)) {
                exposed.release(id);
            }
        }
        Ok(if request.undo {
            ExposeReport { all: after.all, ..undone }
        } else {
            self.report(&after, &listing, is_concerned)
        })
    }

    fn inventories(&self) -> Vec<Inventory> {
        self.sockets.iter().map(|(runtime, socket)| Inventory::new(*runtime, socket.clone())).collect()
    }

    fn read_runtimes(&self) -> Listing {
        let mut listing = Listing::default();
        for mut inventory in self.inventories().into_iter().filter(Inventory::is_running) {
            let result = inventory.read_all();
            listing.add(&inventory, result);
        }
        listing
    }

    fn wake(&self) {
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }
}

fn rejection(error: &expose::Error, listing: &Listing) -> ApiError {
    match (error, report::warnings(listing).first()) {
        (expose::Error::NotFound(_), Some(problem)) => {
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, problem).with_code(ErrorCode::RuntimeUnavailable)
        }
        (expose::Error::NotFound(_), None) => {
            let has_podman = listing.known.contains(&Runtime::Podman);
            let podman = if has_podman { "" } else { "; those of Podman need `systemctl enable --now podman.socket`" };
            ApiError::new(StatusCode::NOT_FOUND, format!("{error}{podman}")).with_code(ErrorCode::EndpointNotFound)
        }
        (expose::Error::Invalid(_), _) => ApiError::invalid(error.to_string()).with_code(ErrorCode::InvalidArgument),
    }
}
