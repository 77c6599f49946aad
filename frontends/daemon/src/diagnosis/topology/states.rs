//! Asks the runtimes for the states of this host's services, without making another host wait long for that.

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use model::Runtime;
use topology::{Service, ServiceState};

use super::{report, services};
use crate::app::App;
use crate::app::topology_cache::States;

const LIFETIME: Duration = Duration::from_secs(2);

/// Gives `services` the states that their runtimes report. Runtimes that miss the `deadline` count as silent.
pub(super) fn update(app: &App, services: &mut [Service], deadline: Option<Instant>) {
    let names: BTreeSet<String> = services.iter().map(|service| service.name.clone()).collect();
    let mut states = match deadline {
        Some(deadline) => cached_until(app, names, deadline).unwrap_or_else(|| unknown(app, |_| true)),
        None => cached(app, &names),
    };
    states.extend(restarting(app));
    for service in services {
        service.state = states.get(&service.name).copied().unwrap_or(service.state);
    }
}

/// Returns the state of each service for the metrics, without waiting for a runtime.
///
/// A container that is only on an overlay is no service to `status`, but it counts here while `check` would report it.
pub(crate) fn for_metrics(app: &App) -> Vec<ServiceState> {
    let mut states: States = app.topology.latest.lock().iter().map(|(name, known)| (name.clone(), known.1)).collect();
    let own = app.clone();
    // The result is for the next scrape, which also tries again if the thread cannot start.
    let _ = thread::Builder::new().name("states".into()).spawn(move || own.refresh_states());

    let silences = app.exposer.as_ref().map(|exposer| exposer.silences()).unwrap_or_default();
    states.extend(unknown(app, |runtime| silences.iter().any(|silence| silence.runtime() == runtime)));
    states.extend(restarting(app));

    let mut services = services::without_runtimes(app, &app.engine.local_view().networks());
    for service in &mut services {
        service.state = states.remove(&service.name).unwrap_or(service.state);
    }
    states.retain(|_, state| matches!(state, ServiceState::Restarting | ServiceState::Unhealthy));
    services.extend(states.into_iter().map(|(name, state)| Service::detached(name, state)));

    topology::mark_problems(&mut services, &app.engine.diagnosis().problems());
    services.iter().map(|service| service.state).collect()
}

/// Returns the crash loops that Podman's plugin has revealed. Podman's API knows nothing of those of a Quadlet.
fn restarting(app: &App) -> impl Iterator<Item = (String, ServiceState)> {
    app.engine.diagnosis().restarting_containers().into_iter().map(|name| (name, ServiceState::Restarting))
}

fn cached_until(app: &App, names: BTreeSet<String>, deadline: Instant) -> Option<States> {
    let app = app.clone();
    let (sender, receiver) = mpsc::channel();
    // If the thread cannot start, the sender is dropped and the wait ends immediately.
    let _ = thread::Builder::new().name("states".into()).spawn(move || sender.send(cached(&app, &names)));
    receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()
}

fn cached(app: &App, names: &BTreeSet<String>) -> States {
    app.topology.states.get(report::event_count(&app.engine), || (read(app, names), LIFETIME))
}

/// Asks the runtimes about the containers with `names`. `check` reports a runtime that does not respond.
fn read(app: &App, names: &BTreeSet<String>) -> States {
    let is_requested = false;
    let listing = app.containers(is_requested);
    let mut silences = app.exposer.as_ref().map(|exposer| exposer.silences()).unwrap_or_default();
    silences.extend(listing.as_ref().err());

    let mut states = unknown(app, |runtime| silences.iter().any(|silence| silence.runtime() == runtime));
    for container in listing.iter().flatten().filter(|container| names.contains(container.name())) {
        states.extend(container.unusual_state().map(|state| (container.name().to_owned(), state)));
    }
    states
}

/// Returns the exposed services of the silent runtimes. An exposed address outlasts its container, so only the runtime
/// knows whether that is running.
fn unknown(app: &App, is_silent: impl Fn(Runtime) -> bool) -> States {
    let mut states = States::new();
    for endpoint in app.engine.exposed().endpoints() {
        if endpoint.exposed.as_ref().and_then(|target| target.runtime).is_some_and(&is_silent) {
            states.insert(endpoint.display_name(), ServiceState::Unknown);
        }
    }
    states
}
