//! Lists the services of a standalone host, and finds the URLs that have a listener on any host.

use std::collections::BTreeMap;
use std::time::Duration;

use expose::view::{ExposeReport, ExposeState};
use kernel::Namespace;
use model::view::{KeptFor, NetworkView};
use model::{DriverKind, EndpointId, FindingCode};
use topology::{Inventory, Service, ServiceState};

use super::report;
use crate::app::App;
use crate::app::topology_cache::{Listeners, States};

const STATES_LIFETIME: Duration = Duration::from_secs(2);
const LISTENERS_LIFETIME: Duration = Duration::from_secs(5);
/// The most containers whose sockets are read. For each, the kernel walks its whole connection table.
const MAX_INSPECTED: usize = 64;

/// Returns the services on `networks`, or none in a cluster.
pub(super) fn list(app: &App, networks: &[NetworkView]) -> Vec<Service> {
    if app.is_clustered() {
        return Vec::new();
    }
    let lans = lans(networks);
    let listeners = cached_listeners(app, &lans);

    let mut services = Vec::new();
    let exposed = app.exposer.as_ref().and_then(|exposer| exposer.followed());
    let mut detached = detached(app, &lans, exposed.as_ref());
    for network in lans {
        for endpoint in network.endpoints.iter().filter(|endpoint| !endpoint.labels.compose().is_hook()) {
            let own = listeners.get(&endpoint.id).map(Vec::as_slice).unwrap_or_default();
            let service = Service::attached(network, endpoint, own);
            // An exposed address outlasts its container, so the runtime's list decides.
            let mut rows = exposed.iter().flat_map(|report| &report.services);
            match rows.find(|row| endpoint.exposed.is_some() && row.address == service.address).map(|row| row.state) {
                Some(ExposeState::Stopped | ExposeState::Removed) => {
                    services.push(Service { state: ServiceState::Stopped, open: Vec::new(), ..service })
                }
                _ => services.push(service),
            }
            detached.remove(&endpoint.name);
        }
    }
    services.extend(detached.into_values());
    mark_url_warnings(app, exposed.as_ref(), &mut services);

    if !services.is_empty() {
        let version = report::event_count(&app.engine);
        let states = app.topology.states.get(version, || (read_states(app, &services), STATES_LIFETIME));
        for service in &mut services {
            service.state = states.get(&service.name).copied().unwrap_or(service.state);
        }
    }
    services
}

/// Returns the URLs that lead to a listener, also in a cluster. `networks` must have only this host's endpoints.
pub(super) fn served_urls(app: &App, networks: &[NetworkView]) -> BTreeMap<EndpointId, Vec<String>> {
    let lans = lans(networks);
    let listeners = cached_listeners(app, &lans);

    let mut served = BTreeMap::new();
    for endpoint in lans.iter().flat_map(|network| &network.endpoints) {
        if let Some(urls) = listeners.get(&endpoint.id).and_then(|own| topology::served_urls(endpoint, own)) {
            served.insert(endpoint.id.clone(), urls);
        }
    }
    served
}

fn cached_listeners(app: &App, lans: &[&NetworkView]) -> Listeners {
    app.topology.listeners.get(report::event_count(&app.engine), || (read_listeners(lans), LISTENERS_LIFETIME))
}

fn lans(networks: &[NetworkView]) -> Vec<&NetworkView> {
    networks.iter().filter(|it| it.driver != DriverKind::Overlay && !it.internal).collect()
}

/// Marks the running services whose URL `check` warns about.
fn mark_url_warnings(app: &App, exposed: Option<&ExposeReport>, services: &mut Vec<Service>) {
    let mut findings = app.engine.diagnosis().findings();
    findings.retain(|finding| matches!(finding.code, FindingCode::PageFailed | FindingCode::ExposeBlocked));
    let lost = exposed.map(|report| report.lost.as_slice()).unwrap_or_default();

    for service in services.iter_mut().filter(|service| service.state == ServiceState::Running) {
        let has_lost_url = lost.iter().any(|url| url.container == service.name);
        if has_lost_url || findings.iter().any(|finding| finding.name == service.name) {
            service.state = ServiceState::Warning;
        }
    }

    // A service that no longer publishes a port has lost its address too, so nothing else lists it.
    for url in lost {
        if services.iter().all(|service| service.name != url.container) {
            services.push(Service::detached(url.container.clone(), ServiceState::Warning));
        }
    }
}

/// Marks the exposed addresses whose containers are not running. A cluster has no list of services to show that.
pub(super) fn mark_stopped(app: &App, inventory: &mut Inventory) {
    let Some(snapshot) = app.exposer.as_ref().and_then(|exposer| exposer.known_snapshot()) else { return };
    for endpoint in &mut inventory.endpoints {
        endpoint.stopped = snapshot.idle.contains_key(&endpoint.id);
    }
}

/// Asks the runtimes about `services`. `check` reports one that does not respond.
fn read_states(app: &App, services: &[Service]) -> States {
    let is_requested = false;
    let listing = app.containers(is_requested);
    let mut silences = app.exposer.as_ref().map(|exposer| exposer.silences()).unwrap_or_default();
    silences.extend(listing.as_ref().err());

    let mut states = States::new();
    // An exposed address outlasts its container, so only the runtime knows whether that is running.
    for endpoint in app.engine.exposed().endpoints() {
        let runtime = endpoint.exposed.as_ref().and_then(|target| target.runtime);
        if silences.iter().any(|silence| Some(silence.runtime()) == runtime) {
            states.insert(endpoint.display_name(), ServiceState::Unknown);
        }
    }
    for container in listing.iter().flatten().filter(|it| services.iter().any(|service| service.name == it.name())) {
        states.extend(container.unusual_state().map(|state| (container.name().to_owned(), state)));
    }
    states
}

/// Reads the sockets of the containers whose URL depends on them, such as a Pi-hole without `ports`.
fn read_listeners(lans: &[&NetworkView]) -> Listeners {
    let mut uncertain: Vec<_> = lans.iter().flat_map(|network| &network.endpoints).collect();
    uncertain.retain(|it| it.exposed.is_none() && (!it.mdns_names.is_empty() || !it.published.is_empty()));
    uncertain.retain(|it| it.web_port.is_none() || it.published.len() > 1);
    uncertain.sort_by_key(|it| (it.web_port.is_some(), it.mdns_names.is_empty()));

    let mut listeners = Listeners::new();
    for endpoint in uncertain.into_iter().take(MAX_INSPECTED) {
        if let Ok(namespace) = Namespace::open(&endpoint.path, Some(endpoint.namespace.inode))
            && let Ok(sockets) = probe::path::liveness::tcp_listeners(&namespace)
        {
            listeners.insert(endpoint.id.clone(), sockets);
        }
    }
    listeners
}

/// Returns the containers for which an address is kept, and those that are waiting to be exposed, by name.
fn detached(app: &App, lans: &[&NetworkView], exposed: Option<&ExposeReport>) -> BTreeMap<String, Service> {
    let mut services = BTreeMap::new();
    let all_kept = || lans.iter().flat_map(|network| &network.kept_addresses);
    for kept in all_kept() {
        if let (KeptFor::Stopped, Some(name)) = (kept.reason, &kept.name) {
            let service = Service::detached(name.clone(), ServiceState::Stopped);
            services.insert(name.clone(), Service { address: Some(kept.address), ..service });
        }
    }

    let Some(report) = exposed.filter(|report| report.warnings.is_empty()) else { return services };

    // The address of an exposed container is kept after its removal too, so the runtime's list decides.
    for name in app.engine.exposed().choices().unwrap_or_default().containers.values() {
        services.remove(name);
    }
    for chosen in report.services.iter().filter(|row| row.address.is_none()).cloned() {
        let state = match chosen.state {
            ExposeState::Stopped => ServiceState::Stopped,
            ExposeState::Pending => ServiceState::NotReady,
            ExposeState::Failed => ServiceState::Problem,
            _ => continue,
        };
        let address = all_kept().find(|kept| kept.name.as_ref() == Some(&chosen.container)).map(|kept| kept.address);
        let service = Service::detached(chosen.container.clone(), state);
        services.insert(chosen.container, Service { lan_name: chosen.name, url: chosen.url, address, ..service });
    }
    services
}
