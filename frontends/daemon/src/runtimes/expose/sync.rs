//! Makes the exposed endpoints match the runtimes' containers and the user's choices.
//!
//! It acts only after a container has started, so it can neither delay nor fail a start. Each change runs in its own
//! thread, because a DHCP server can take seconds to grant a lease.

use std::sync::Arc;
use std::thread::{self, JoinHandle, Scope};
use std::time::{Duration, Instant};
use std::{fs, io};

use expose::{Change, HostSnapshot, Target};
use model::ErrorCode;

use super::report::NAME_TIMEOUT;
use super::{Exposer, Failure, Listing, SHORT_TIMEOUT};
use crate::runtimes::docker::inventory::Inventory;

/// The interval at which stopped runtimes, lost endpoints and new sockets are looked for. No event announces those.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The most leases that are requested at once.
const MAX_JOBS: usize = 16;
/// The file that `packaging/hooks` creates in the run directory, before the removal of the package stops the daemon.
const UNINSTALLING: &str = "uninstalling";

/// The background thread, which stops when this value is dropped.
pub(crate) struct Running {
    exposer: Arc<Exposer>,
    thread: Option<JoinHandle<()>>,
}

impl Running {
    /// Gives up all addresses if the package is being removed, because nothing would renew their leases. The choices
    /// stay, so the next installation exposes the same services.
    pub(crate) fn release_if_uninstalling(&mut self) {
        if fs::remove_file(self.exposer.engine.run_dir().join(UNINSTALLING)).is_err() {
            return;
        }
        self.stop();

        let exposed = self.exposer.engine.exposed();
        let mut choices = exposed.choices().unwrap_or_default();
        let endpoints = exposed.endpoints();
        choices.remember_containers(&endpoints);
        for endpoint in &endpoints {
            if let Err(error) = exposed.detach(&endpoint.id) {
                tracing::warn!(endpoint = %endpoint.display_name(), %error, "failed to detach an exposed service");
            }
        }
        for name in choices.containers.values() {
            exposed.release(name);
        }
    }

    fn stop(&mut self) {
        self.exposer.progress.lock().is_stopping = true;
        self.exposer.wake();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("background thread panicked");
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop();
    }
}

pub(super) fn start(exposer: Arc<Exposer>) -> io::Result<Running> {
    // The file is left over if the package was removed while the daemon was not running.
    let _ = fs::remove_file(exposer.engine.run_dir().join(UNINSTALLING));

    let shared = Arc::clone(&exposer);
    let thread = thread::Builder::new().name("expose".into()).spawn(move || run(&shared))?;
    exposer.thread.get_or_init(|| thread.thread().clone());
    Ok(Running { exposer, thread: Some(thread) })
}

fn run(exposer: &Exposer) {
    let mut inventories = exposer.inventories(SHORT_TIMEOUT);
    thread::scope(|scope| {
        while !exposer.progress.lock().is_stopping {
            if let Err(error) = exposer.engine.exposed().update_given_ports() {
                tracing::debug!(%error, "failed to update the web port of a service that was exposed; will retry");
            }
            match exposer.engine.exposed().choices() {
                // A change of image can end the last choice. `check` then needs the containers to report the lost URL.
                Ok(choices) if choices.is_empty() && choices.urls.is_empty() => {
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
        // A job that ends from here on may have changed its endpoint after it was read. It wakes this thread again.
        let busy = self.progress.lock().busy.clone();
        let Some(snapshot) = self.plan(listing) else { return };
        let changes = expose::changes(&snapshot);

        let mut progress = self.progress.lock();
        let mut idle_since = std::mem::take(&mut progress.idle_since);
        for endpoint in snapshot.endpoints.iter().filter(|endpoint| snapshot.is_idle(endpoint)) {
            let since = idle_since.remove(&endpoint.id).unwrap_or_else(Instant::now);
            progress.idle_since.insert(endpoint.id.clone(), since);
        }

        progress.failures.retain(|key, _| changes.contains_key(key));
        for (key, change) in changes {
            let is_waiting = progress.failures.get(&key).is_some_and(|failure| failure.retry_at > Instant::now());
            let is_crowded = matches!(change, Change::Attach(_)) && progress.busy.len() >= MAX_JOBS;
            if is_waiting || is_crowded || busy.contains(&key) {
                continue;
            }

            let service = key.clone();
            let network = snapshot.choices.network.clone();
            let work = move || self.finish(&service, self.run_job(&network, &change));
            match thread::Builder::new().name("expose-job".into()).spawn_scoped(scope, work) {
                Ok(_) => {
                    progress.busy.insert(key);
                }
                Err(error) => tracing::warn!(%error, "failed to start a thread; will retry"),
            }
        }
    }

    /// Plans the services, and saves their names and containers.
    fn plan(&self, listing: &Listing) -> Option<HostSnapshot> {
        let exposed = self.engine.exposed();
        let _saving = self.saving.lock();
        let stored = exposed.choices().ok()?;
        let mut answered = stored.clone();
        for endpoint in exposed.endpoints() {
            if let Some((target, status)) = Target::of_endpoint(&endpoint).zip(exposed.name_status(&endpoint)) {
                answered.remember_status(&target, &status);
            }
        }
        let snapshot = self.snapshot(answered, listing);

        let mut choices = snapshot.choices.clone();
        choices.remember_containers(&snapshot.endpoints);
        choices.remember(&snapshot.services, &snapshot.lan);
        choices.containers.retain(|key, _| !snapshot.is_undone(key));
        if choices != stored
            && let Err(error) = exposed.save(&choices)
        {
            tracing::debug!(%error, "failed to save the names of exposed services; will retry");
        }
        Some(snapshot)
    }

    fn run_job(&self, network: &str, change: &Change) -> Result<(), engine::Error> {
        let exposed = self.engine.exposed();
        match change {
            Change::Attach(target) => {
                let Err(error) = exposed.attach(network, target) else { return Ok(()) };
                if error.code() == ErrorCode::DhcpNoLease && exposed.pool_seems_full(network) {
                    let _saving = self.saving.lock();
                    exposed.save(&expose::Choices { is_pool_full: true, ..exposed.choices()? })?;
                }
                Err(error)
            }
            Change::Update(endpoint, target) => exposed.update(endpoint, target),
            Change::Detach(endpoint) => exposed.detach(endpoint),
            Change::Release(endpoint, target) => {
                exposed.detach(endpoint)?;
                exposed.release(target.name());
                Ok(())
            }
        }
    }

    fn finish(&self, service: &str, result: Result<(), engine::Error>) {
        let mut progress = self.progress.lock();
        progress.busy.remove(service);
        progress.changed_at.retain(|_, at| at.elapsed() < NAME_TIMEOUT);
        progress.changed_at.insert(service.to_owned(), Instant::now());
        let earlier = progress.failures.remove(service);
        if let Err(error) = result {
            if earlier.is_none() {
                tracing::warn!(service, %error, "failed to update an exposed service; will retry");
            }
            let attempts = earlier.map_or(1, |failure| failure.attempts.saturating_add(1));
            let retry_at = Instant::now() + (POLL_INTERVAL * attempts).min(MAX_RETRY_DELAY);
            progress.failures.insert(service.to_owned(), Failure { message: error.to_string(), attempts, retry_at });
        }
        self.wake();
    }
}
