//! Lists this host's services, and finds the URLs that have a listener.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use expose::view::{ExposeReport, ExposeState};
use kernel::Namespace;
use model::view::{KeptFor, NetworkView};
use model::{DriverKind, EndpointId, FindingCode};
use topology::{Inventory, Service, ServiceState};

use super::{report, states};
use crate::app::App;
use crate::app::topology_cache::Listeners;

const LISTENERS_LIFETIME: Duration = Duration::from_secs(5);
/// The most containers whose sockets are read. For each, the kernel walks its whole connection table.
const MAX_INSPECTED: usize = 64;

/// Returns the services on `networks`, which must have only this host's endpoints. Waits for the runtimes at most until
/// `deadline`.
pub(super) fn list(app: &App, networks: &[NetworkView], deadline: Option<Instant>) -> Vec<Service> {
    let mut services = without_runtimes(app, networks);
    if !services.is_empty() {
        states::update(app, &mut services, deadline);
    }
    services
}

/// Works like [`list`], but leaves out the states that only a request to a runtime reveals.
pub(super) fn without_runtimes(app: &App, networks: &[NetworkView]) -> Vec<Service> {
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
    services
}

/// Returns the URLs that lead to a listener. `networks` must have only this host's endpoints.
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

/// Marks the exposed addresses whose containers are not running.
pub(super) fn mark_stopped(app: &App, inventory: &mut Inventory) {
    let Some(snapshot) = app.exposer.as_ref().and_then(|exposer| exposer.known_snapshot()) else { return };
    for endpoint in &mut inventory.endpoints {
        endpoint.stopped = snapshot.idle.contains_key(&endpoint.id);
    }
}

/// Reads the sockets of the containers whose URL depends on them, such as a Pi-hole without `ports`.
fn read_listeners(lans: &[&NetworkView]) -> Listeners {
    let mut uncertain: Vec<_> = lans.iter().flat_map(|network| &network.endpoints).collect();
    uncertain.retain(|it| it.exposed.is_none() && (it.web_port.is_none() || it.published.len() > 1));
    // A container with neither a name nor a published port is the least likely to have a web page.
    uncertain.sort_by_key(|it| {
        (it.mdns_names.is_empty() && it.published.is_empty(), it.web_port.is_some(), it.mdns_names.is_empty())
    });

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
    // The networks also list the addresses that are kept by hosts that are down.
    let all_kept = || lans.iter().flat_map(|network| &network.kept_addresses).filter(|kept| kept.host.is_none());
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
