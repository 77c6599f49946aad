//! Asks the runtimes for the states of this host's services, without making another host wait long for that.

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use model::Runtime;
use topology::{Service, ServiceState};

use super::report;
use crate::app::App;
use crate::app::topology_cache::States;

const LIFETIME: Duration = Duration::from_secs(2);

/// Gives `services` the states that their runtimes report. Runtimes that miss the `deadline` count as silent.
pub(super) fn update(app: &App, services: &mut [Service], deadline: Option<Instant>) {
    let names: BTreeSet<String> = services.iter().map(|service| service.name.clone()).collect();
    let states = match deadline {
        Some(deadline) => cached_until(app, names, deadline).unwrap_or_else(|| unknown(app, |_| true)),
        None => cached(app, &names),
    };
    for service in services {
        service.state = states.get(&service.name).copied().unwrap_or(service.state);
    }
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
