//! Describes the exposed services to `trunkline expose` and `trunkline check`.

use std::collections::BTreeSet;
use std::time::Duration;

use explain::runtime::Silence;
use expose::view::{ExposeReport, ExposeState, ExposedService};
use expose::{Decision, HostSnapshot, NamedPort, Service, Skip, Target};
use model::mdns::SUFFIX;
use model::view::{EndpointView, Finding};
use model::{Endpoint, FindingCode, Subject};

use super::{Exposer, Listing};

/// How long an endpoint may take to get a new name. Probing takes a second (RFC 6762 section 8.1).
pub(super) const NAME_TIMEOUT: Duration = Duration::from_secs(8);

const POOL_IS_FULL: &str = "the router's DHCP pool seems to be full, so other devices cannot join the LAN either, and \
    Trunkline has stopped taking addresses; hint: enlarge the pool, or free addresses with `trunkline expose --undo \
    SERVICE`, and then run `trunkline expose` for this service again";

impl Exposer {
    /// Describes the services whose keys pass `filter`.
    pub(super) fn report(
        &self,
        snapshot: &HostSnapshot,
        listing: &Listing,
        filter: impl Fn(&str) -> bool,
    ) -> ExposeReport {
        let choices = &snapshot.choices;
        let changes = expose::changes(snapshot);
        let mut services = Vec::new();
        for (key, planned) in planned_rows(snapshot).into_iter().filter(|(key, _)| filter(key)) {
            let leader = snapshot.representative(&key).map(|service| &service.container);
            services.push(
                match leader.filter(|it| it.name != planned.container || Some(it.runtime) != planned.runtime) {
                    Some(leader) => as_replica(planned, &leader.name),
                    None => self.describe(snapshot, &key, planned, changes.contains_key(&key)),
                },
            );
        }
        services.sort_by(|a, b| (label(a), &a.container).cmp(&(label(b), &b.container)));

        let mut lost = expose::lost_urls(&snapshot.services, choices, &snapshot.lan);
        lost.retain(|url| services.iter().any(|service| service.container == url.container));

        let mut absent = Vec::new();
        for key in choices.chosen.keys().filter(|key| snapshot.endpoint(key).is_none()) {
            if !listing.containers.iter().any(|it| it.key() == *key || it.project_key().as_ref() == Some(key)) {
                absent.push(key.clone());
            }
        }
        let is_unpublished = |it: &&Service| it.pid.is_some() && it.decision == Decision::Skip(Skip::NoPorts);
        let needs_runtime = choices.ports.is_empty() || choices.all || !choices.chosen.is_empty();
        ExposeReport {
            network: choices.network.clone(),
            all: choices.all,
            services,
            unpublished: snapshot.services.iter().filter(is_unpublished).count(),
            undo: Vec::new(),
            absent,
            lost,
            warnings: if needs_runtime { warnings(listing, &snapshot.endpoints) } else { Vec::new() },
        }
    }

    /// Adds the state of the endpoint of the service `key` to its `planned` description.
    fn describe(
        &self,
        snapshot: &HostSnapshot,
        key: &str,
        planned: ExposedService,
        is_changing: bool,
    ) -> ExposedService {
        let view = snapshot.endpoint(key).and_then(|endpoint| self.engine.exposed().view(&endpoint.id));
        let is_new = view.is_none() && !snapshot.choices.containers.contains_key(key);
        let address = view.as_ref().and_then(|it| it.ips().next());
        let taken_name = label(&planned).and_then(|label| taken_name(snapshot, key, label));
        let taken_by = taken_name.as_deref().and_then(|name| self.owner_of(snapshot, key, name));
        let described = ExposedService { taken_name, taken_by, is_new, address, ..planned };
        let is_wanted = described.state == ExposeState::Pending;

        let progress = self.progress.lock();
        if is_wanted && view.is_none() && !snapshot.choices.may_take_address(key) {
            return as_failed(described, POOL_IS_FULL.to_owned());
        }
        if let Some(failure) = progress.failures.get(key) {
            return as_failed(described, failure.message.clone());
        }
        if is_changing || progress.busy.contains(key) {
            return ExposedService { state: ExposeState::Pending, ..described };
        }

        let may_be_probing = progress.changed_at.get(key).is_some_and(|at| at.elapsed() < NAME_TIMEOUT);
        match view {
            Some(view) if is_wanted => as_attached(described, &view, may_be_probing),
            _ => described,
        }
    }

    /// Describes the machine that had `name` when the service `key` asked for it.
    fn owner_of(&self, snapshot: &HostSnapshot, key: &str, name: &str) -> Option<String> {
        let address = snapshot.choices.history.get(key)?.taken.get(name.strip_suffix(SUFFIX)?)?;
        Some(self.engine.exposed().describe_neighbor(&snapshot.lan, *address))
    }

    /// Returns whether the background thread currently follows `runtime`.
    pub(crate) fn follows(&self, runtime: model::Runtime) -> bool {
        self.followed_listing().is_some_and(|listing| listing.known.contains(&runtime))
    }

    /// Returns why the background thread does not know the containers of a runtime that is in use.
    pub(crate) fn silences(&self) -> Vec<Silence> {
        let endpoints = self.engine.exposed().endpoints();
        self.followed_listing().map(|listing| listing.relevant_silences(&endpoints)).unwrap_or_default()
    }

    /// Returns the IDs of the containers that are exposed whenever they run. Does not contact the runtimes.
    pub(crate) fn chosen_containers(&self) -> BTreeSet<String> {
        let planned = self.known_snapshot().map(|snapshot| snapshot.services).unwrap_or_default();
        planned.into_iter().filter(|it| it.decision == Decision::Expose).map(|it| it.container.id).collect()
    }

    /// Reports the services that should be exposed but are not, or have lost a URL. Does not contact the runtimes.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let finding = |subject, name: &str, message| Finding::new(FindingCode::ExposeFailed, subject, name, message);
        let choices = match self.engine.exposed().choices() {
            Ok(choices) => choices,
            Err(error) => {
                let hint = "start over with `trunkline expose --undo --all`";
                let message = format!("{}; hint: {hint}", model::split_hint(&error.to_string()).0);
                return vec![finding(Subject::Check, "expose", message)];
            }
        };
        let Some(listing) = self.followed_listing() else { return Vec::new() };

        let network = &choices.network;
        if let Err(error) = self.engine.exposed().network(network) {
            let mut message = format!("services cannot be exposed: {error}");
            if error.code() == model::ErrorCode::NetworkNotFound {
                let hint = format!("run `trunkline setup --name {network}`, or `trunkline expose --undo --all`");
                message = format!("services cannot be exposed, because the network is missing; hint: {hint}");
            }
            return vec![finding(Subject::Network, network, message)];
        }

        let mut found = Vec::new();
        // A slow runtime recovers by itself, and the `containers` test already reports it. A socket stays off until the
        // user enables it, so report only that here.
        for silence in self.silences().into_iter().filter(|silence| matches!(silence, Silence::SocketOff(_))) {
            let message = format!("exposed services cannot be tested or updated: {}", silence.message());
            found.push(Finding::new(FindingCode::CheckInconclusive, Subject::Network, network, message));
        }
        for problem in &listing.problems {
            found.push(finding(Subject::Network, network, problem.clone()));
        }
        let mut report = self.report(&self.snapshot(choices.clone(), &listing), &listing, |_| true);
        for service in report.services.into_iter().filter(|service| service.state == ExposeState::Failed) {
            // If the service had a URL before its ports or labels changed, prefer the message about that loss, which
            // says how to restore it.
            let lost = report.lost.iter().position(|url| url.container == service.container && service.name.is_none());
            let message = match lost {
                Some(index) => report.lost.remove(index).message(),
                None => format!("it is not exposed: {}", service.reason.unwrap_or_default()),
            };
            found.push(finding(Subject::Endpoint, &service.container, message));
        }
        for url in &report.lost {
            found.push(Finding::new(FindingCode::UrlLost, Subject::Container, &url.container, url.message()));
        }
        found
    }
}

/// Returns the reasons that `listing` may lack containers.
pub(super) fn warnings(listing: &Listing, endpoints: &[Endpoint]) -> Vec<String> {
    let gaps = listing.gaps(endpoints);
    if !listing.known.is_empty() || !gaps.is_empty() {
        return gaps;
    }
    let hint = "start Docker or podman.socket";
    vec![format!("neither Docker nor Podman has listed its containers; hint: {hint}")]
}

/// Describes the containers, the named ports, and the endpoints that have neither, each with the key of its service.
fn planned_rows(snapshot: &HostSnapshot) -> Vec<(String, ExposedService)> {
    let HostSnapshot { services, choices, lan, endpoints, .. } = snapshot;
    let mut rows: Vec<_> = services.iter().map(|service| (service.container.key(), as_planned(service))).collect();

    for NamedPort { target, refused_by } in expose::named_ports(services, choices, lan) {
        let mut row = row(&target, ExposeState::Pending);
        if let Some(container) = refused_by {
            let hint =
                format!("run `trunkline expose --undo {0}` or, if that is gone, `trunkline expose {0}`", row.container);
            row = as_failed(row, format!("its port may belong to {container}, which was left out; hint: {hint}"));
        }
        rows.push((target.exposed.service, row));
    }

    for endpoint in endpoints {
        let Some(target) = Target::of_endpoint(endpoint) else { continue };
        match rows.iter_mut().find(|(key, _)| *key == target.exposed.service) {
            // A stopped container does not show the ports that its runtime chooses.
            Some((_, known)) if known.state == ExposeState::Ignored && snapshot.is_idle(endpoint) => {
                *known = ExposedService { container: known.container.clone(), ..row(&target, ExposeState::Stopped) };
            }
            Some(_) => {}
            None => {
                let state = if snapshot.is_idle(endpoint) { ExposeState::Removed } else { ExposeState::Pending };
                rows.push((target.exposed.service.clone(), row(&target, state)));
            }
        }
    }
    rows
}

fn row(target: &Target, state: ExposeState) -> ExposedService {
    let name = target.aliases.first().map(|name| format!("{name}{SUFFIX}"));
    ExposedService {
        container: target.name().to_owned(),
        runtime: target.exposed.runtime,
        state,
        url: target.options.web_scheme.zip(name.as_ref()).map(|(scheme, name)| format!("{scheme}://{name}")),
        name,
        taken_name: None,
        taken_by: None,
        held_name: None,
        port: target.options.web_port,
        forwards: target.exposed.forwards.clone(),
        is_new: false,
        address: None,
        behind: None,
        reason: None,
    }
}

fn label(service: &ExposedService) -> Option<&str> {
    service.name.as_ref()?.strip_suffix(SUFFIX)
}

/// Returns the name that the service `key` would have in place of `label`, if nothing else had it.
fn taken_name(snapshot: &HostSnapshot, key: &str, label: &str) -> Option<String> {
    let HostSnapshot { choices, lan, .. } = snapshot;
    let chosen = snapshot.representative(key).and_then(|service| choices.settings_of(&service.container).ok()?.name);
    let wanted = chosen.as_deref().or(choices.displaced_name(key, label, lan)).filter(|wanted| *wanted != label)?;
    Some(format!("{wanted}{SUFFIX}"))
}

fn as_failed(service: ExposedService, reason: String) -> ExposedService {
    ExposedService { state: ExposeState::Failed, reason: Some(reason), ..service }
}

/// Describes another container of the service whose URL leads to `leader`.
fn as_replica(planned: ExposedService, leader: &str) -> ExposedService {
    let is_running = matches!(planned.state, ExposeState::Pending | ExposeState::Available);
    let state = if is_running { ExposeState::Skipped } else { ExposeState::Ignored };
    let reason = Some(format!("the URL of its service leads to {leader}"));
    ExposedService { state, reason, name: None, url: None, ..planned }
}

/// Describes a service as if it had no endpoint.
fn as_planned(service: &Service) -> ExposedService {
    let container = service.container.name.clone();
    let (state, reason) = match &service.decision {
        Decision::Expose if service.pid.is_none() => (ExposeState::Stopped, None),
        Decision::Expose => (ExposeState::Pending, None),
        _ if service.pid.is_none() => (ExposeState::Ignored, Some("it is not running".to_owned())),
        Decision::Offer => (ExposeState::Available, None),
        Decision::Skip(skip) if service.is_fault => {
            let hint = format!("correct its ports or labels, or run `trunkline expose --undo {container}`");
            (ExposeState::Failed, Some(format!("{skip}; hint: {hint}")))
        }
        Decision::Skip(skip @ (Skip::NoPorts | Skip::OnlySidecars | Skip::OneOff)) => {
            (ExposeState::Ignored, Some(skip.to_string()))
        }
        Decision::Skip(skip) => {
            (ExposeState::Skipped, Some(model::join_hint(&skip.to_string(), skip.hint(&container).as_deref())))
        }
    };
    ExposedService { container, behind: service.behind.clone(), reason, ..row(&Target::of_service(service), state) }
}

/// Adds what the service's endpoint really got.
fn as_attached(planned: ExposedService, endpoint: &EndpointView, may_be_probing: bool) -> ExposedService {
    let attached = ExposedService { state: ExposeState::Exposed, ..planned };
    let name = endpoint.mdns_names.first().cloned();
    if name == attached.name {
        return attached;
    }

    if may_be_probing {
        return ExposedService { state: ExposeState::Pending, ..attached };
    }
    let wanted = attached.name.as_deref().unwrap_or_default();
    let reason = Some(format!("it did not get the name {wanted}; hint: run `trunkline check` to see why"));
    ExposedService { name, url: endpoint.url(), reason, ..attached }
}
