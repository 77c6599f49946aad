//! Keeps the containers' states for the metrics, so that a scrape neither starts nor waits for a runtime.

use model::Runtime;
use topology::ServiceState;

use crate::app::App;
use crate::runtimes::docker::survey::Listed;

impl App {
    /// Asks the runtimes that the daemon follows for their states, unless another thread is doing that.
    pub(crate) fn refresh_states(&self) {
        let Some(_guard) = self.topology.refreshing.try_lock() else { return };
        // A request would start Podman's service, unless the daemon keeps that running by following its events.
        let has_podman = self.exposer.as_ref().is_some_and(|exposer| exposer.follows(Runtime::Podman));
        let is_requested = false;
        if let Ok(listing) = self.list_containers(is_requested, has_podman) {
            self.record_states(&listing, has_podman);
        }
    }

    /// Records the states of the containers in `listing` that are exposed or on a Trunkline network.
    pub(crate) fn record_states(&self, listing: &[Listed], has_podman: bool) {
        let networks = self.engine.local_view().networks();
        let names: Vec<&str> = networks.iter().map(|network| network.name.as_str()).collect();
        let bound = self.engine.bound_networks();
        let chosen = self.exposer.as_ref().map(|exposer| exposer.chosen_containers()).unwrap_or_default();
        let ended = self.docker.as_ref().map(|docker| docker.ended_by_itself.lock().clone()).unwrap_or_default();

        let mut found = Vec::new();
        for container in listing.iter().filter(|it| it.is_on(&bound, &names) || chosen.contains(it.id())) {
            let Some(state) = container.unusual_state().filter(|_| !container.compose().is_job()) else { continue };
            // Many programs also end with an error when they are stopped, and that must not raise an alert.
            let has_crashed = ended.get(container.id()) == Some(&true);
            if state != ServiceState::Exited
                || (has_crashed && (chosen.contains(container.id()) || container.is_service()))
            {
                found.push((container.name().to_owned(), (container.runtime, state)));
            }
        }

        let mut latest = self.topology.latest.lock();
        // Once `check` has found an unhealthy container, the background checks ask Podman until that has ended.
        latest.retain(|_, known| !has_podman && *known == (Runtime::Podman, ServiceState::Unhealthy));
        latest.extend(found);
    }
}
