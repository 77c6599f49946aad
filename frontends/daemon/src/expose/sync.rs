//! Makes the exposed endpoints match the runtimes' containers and the user's choices.
//!
//! It acts only after a container has started, so it can neither delay nor fail a start. Each change runs in its own
//! thread, because a DHCP server can take seconds to grant a lease.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle, Scope};
use std::time::{Duration, Instant};

use expose::{Choices, Decision, Service};
use model::Endpoint;

use super::{Exposer, Failure, Listing};
use crate::docker::inventory::{self, Inventory};

/// The interval at which stopped runtimes and lost endpoints are looked for. No event announces those.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The most endpoints that are changed at once.
const MAX_JOBS: usize = 16;

/// The background thread, which stops when this value is dropped.
pub(crate) struct Running {
    exposer: Arc<Exposer>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.exposer.progress.lock().is_stopping = true;
        self.exposer.wake();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("background thread panicked");
        }
    }
}

pub(super) fn start(exposer: Arc<Exposer>) -> io::Result<Running> {
    let shared = Arc::clone(&exposer);
    let thread = thread::Builder::new().name("expose".into()).spawn(move || run(&shared))?;
    exposer.thread.get_or_init(|| thread.thread().clone());
    Ok(Running { exposer, thread: Some(thread) })
}

/// The change that one container needs.
#[derive(Default)]
struct Job {
    outdated: Vec<Endpoint>,
    /// The network, the service and a process in its namespace.
    missing: Option<(String, Service, u32)>,
    /// Whether the user no longer wants the container exposed, so that its lease can go.
    is_undone: bool,
}

fn run(exposer: &Exposer) {
    let mut inventories = exposer.inventories();
    thread::scope(|scope| {
        while !exposer.progress.lock().is_stopping {
            match exposer.engine.exposed().choices() {
                Ok(choices) if choices.is_empty() => {
                    for inventory in &mut inventories {
                        inventory.unsubscribe();
                    }
                    exposer.progress.lock().listing = None;
                    if exposer.is_idle() {
                        thread::park();
                        continue;
                    }
                    exposer.start_jobs(scope, &Listing::default());
                }
                Ok(_) => exposer.start_jobs(scope, &exposer.follow(&mut inventories)),
                // `check` reports this. Without the choices, nothing proves that an endpoint should go.
                Err(error) => tracing::debug!(%error, "failed to read the list of exposed services"),
            }
            thread::park_timeout(POLL_INTERVAL);
        }
    });
}

impl Exposer {
    fn is_idle(&self) -> bool {
        let has_jobs = !self.progress.lock().busy.is_empty();
        !has_jobs && self.engine.exposed().endpoints().is_empty()
    }

    fn follow(&self, inventories: &mut [Inventory]) -> Listing {
        let mut listing = Listing::default();
        for inventory in inventories {
            let result = inventory.follow();
            listing.add(inventory, result);
        }
        self.progress.lock().listing = Some(listing.clone());
        listing
    }

    fn start_jobs<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>, listing: &Listing) {
        let Some((choices, services)) = self.plan(listing) else { return };

        // Under this lock, no job can finish between reading the endpoints and looking at `busy`.
        let mut progress = self.progress.lock();
        let jobs = self.jobs(&choices, &services, listing);
        progress.failures.retain(|id, _| jobs.contains_key(id));
        for (id, job) in jobs {
            let is_waiting = progress.failures.get(&id).is_some_and(|failure| failure.retry_at > Instant::now());
            if is_waiting || progress.busy.contains(&id) || progress.busy.len() >= MAX_JOBS {
                continue;
            }

            let container = id.clone();
            let work = move || self.finish(&container, self.run_job(&container, &job));
            match thread::Builder::new().name("expose-job".into()).spawn_scoped(scope, work) {
                Ok(_) => {
                    progress.busy.insert(id);
                }
                Err(error) => tracing::warn!(%error, "failed to start a thread; will retry"),
            }
        }
    }

    /// Plans the services, and saves the names that they get.
    fn plan(&self, listing: &Listing) -> Option<(Choices, Vec<Service>)> {
        let exposed = self.engine.exposed();
        let _saving = self.saving.lock();
        let stored = exposed.choices().ok()?;
        let services = expose::plan(&listing.containers, &stored, &exposed.lan(&stored.network));

        let mut choices = stored.clone();
        choices.remember_names(&services);
        if choices != stored
            && let Err(error) = exposed.save(&choices)
        {
            tracing::debug!(%error, "failed to save the names of exposed services; will retry");
        }
        Some((choices, services))
    }

    /// Returns the difference between the desired endpoints and the existing ones, by container ID.
    fn jobs(&self, choices: &Choices, services: &[Service], listing: &Listing) -> BTreeMap<String, Job> {
        let exposed = self.engine.exposed();
        let network = exposed.network(&choices.network).ok();
        let mut current = Vec::new();
        let mut jobs: BTreeMap<String, Job> = BTreeMap::new();
        for endpoint in exposed.endpoints() {
            let id = endpoint.container.id.as_ref().map(ToString::to_string).unwrap_or_default();
            let service = services.iter().find(|service| service.owns(&endpoint));
            let is_on_network = network.as_ref().is_none_or(|network| network.id == endpoint.network);
            // A runtime that does not respond may still be running the container.
            let is_known =
                endpoint.exposed.is_some_and(|it| listing.known.contains(&it)) && !listing.unread.contains(&id);
            let is_wanted = is_on_network && service.is_some_and(|service| service.is_served_by(&endpoint));
            if is_wanted || (!is_known && !choices.is_empty()) {
                current.push(id);
                continue;
            }

            let job = jobs.entry(id).or_default();
            job.is_undone =
                choices.is_empty() || service.is_some_and(|it| it.pid.is_some() && it.decision != Decision::Expose);
            job.outdated.push(endpoint);
        }

        for service in services.iter().filter(|service| service.decision == Decision::Expose) {
            let id = &service.container.id;
            if let Some(pid) = service.pid
                && !current.contains(id)
                && !listing.unread.contains(id)
                && inventory::is_alive(pid)
            {
                jobs.entry(id.clone()).or_default().missing = Some((choices.network.clone(), service.clone(), pid));
            }
        }
        jobs
    }

    fn run_job(&self, container: &str, job: &Job) -> Result<(), engine::Error> {
        let exposed = self.engine.exposed();
        for endpoint in &job.outdated {
            exposed.detach(&endpoint.id)?;
        }
        if job.is_undone {
            exposed.release(container);
        }

        let Some((network, service, pid)) = &job.missing else { return Ok(()) };
        // The container that this one replaces has its address, and its own job may not have finished.
        for endpoint in exposed.predecessors(service) {
            exposed.detach(&endpoint)?;
        }
        match exposed.attach(network, service, *pid) {
            Err(_) if !inventory::is_alive(*pid) => Ok(()),
            result => result,
        }
    }

    fn finish(&self, container: &str, result: Result<(), engine::Error>) {
        let mut progress = self.progress.lock();
        progress.busy.remove(container);
        let earlier = progress.failures.remove(container);
        if let Err(error) = result {
            if earlier.is_none() {
                tracing::warn!(container, %error, "failed to update an exposed container; will retry");
            }
            let attempts = earlier.map_or(1, |failure| failure.attempts.saturating_add(1));
            let retry_at = Instant::now() + (POLL_INTERVAL * attempts).min(MAX_RETRY_DELAY);
            progress.failures.insert(container.to_owned(), Failure { message: error.to_string(), attempts, retry_at });
        }
        self.wake();
    }
}
