//! Describes the exposed services to `trunkline expose` and `trunkline check`.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use expose::view::{ExposeReport, ExposeState, ExposedService};
use expose::{Choices, Decision, Service, Skip};
use model::mdns::SUFFIX;
use model::view::{EndpointView, Finding};
use model::{Endpoint, FindingCode, Subject};

use super::{Exposer, Listing};

/// How long a new endpoint may take to get its name. Probing takes a second (RFC 6762 section 8.1).
const NAME_TIMEOUT: Duration = Duration::from_secs(8);

impl Exposer {
    /// Describes the services that pass `filter`, as they are under `choices`.
    pub(super) fn report(
        &self,
        choices: &Choices,
        listing: &Listing,
        filter: impl Fn(&Service) -> bool,
    ) -> ExposeReport {
        let exposed = self.engine.exposed();
        let planned = expose::plan(&listing.containers, choices, &exposed.lan(&choices.network));
        let endpoints = exposed.endpoints();

        let mut services = Vec::new();
        for service in planned.iter().filter(|service| filter(service)) {
            services.push(self.describe(service, choices, endpoints.iter().find(|endpoint| service.owns(endpoint))));
        }
        services.sort_by(|a, b| (&a.name, &a.container).cmp(&(&b.name, &b.container)));

        let mut absent = Vec::new();
        for key in choices.chosen.keys() {
            if !listing.containers.iter().any(|it| it.key() == *key || it.project_key().as_ref() == Some(key)) {
                absent.push(key.clone());
            }
        }
        ExposeReport {
            network: choices.network.clone(),
            all: choices.all,
            services,
            absent,
            warnings: warnings(listing),
        }
    }

    fn describe(&self, service: &Service, choices: &Choices, endpoint: Option<&Endpoint>) -> ExposedService {
        let mut described = as_planned(service);
        let current = endpoint.filter(|endpoint| service.is_served_by(endpoint));
        let view = current.and_then(|endpoint| self.engine.exposed().view(&endpoint.id));
        if let Some(view) = view.filter(|view| view.network == choices.network) {
            return as_attached(described, &view);
        }

        let progress = self.progress.lock();
        if let Some(failure) = progress.failures.get(&service.container.id) {
            described.state = ExposeState::Failed;
            described.reason = Some(failure.message.clone());
        } else if endpoint.is_some() || progress.busy.contains(&service.container.id) {
            described.state = ExposeState::Pending;
        }
        described
    }

    /// Returns whether the background thread currently follows `runtime`.
    pub(crate) fn follows(&self, runtime: model::Runtime) -> bool {
        self.progress.lock().listing.as_ref().is_some_and(|listing| listing.known.contains(&runtime))
    }

    /// Returns the IDs of the containers that are exposed whenever they run. Does not contact the runtimes.
    pub(crate) fn chosen_containers(&self) -> BTreeSet<String> {
        let exposed = self.engine.exposed();
        let listing = self.progress.lock().listing.clone();
        let Some((listing, choices)) = listing.zip(exposed.choices().ok()) else { return BTreeSet::new() };

        let planned = expose::plan(&listing.containers, &choices, &exposed.lan(&choices.network));
        planned.into_iter().filter(|it| it.decision == Decision::Expose).map(|it| it.container.id).collect()
    }

    /// Reports the services that should be exposed, but are not. Does not contact the runtimes.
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
        let Some(listing) = self.progress.lock().listing.clone() else { return Vec::new() };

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
        for problem in &listing.problems {
            found.push(finding(Subject::Network, network, problem.clone()));
        }
        for service in self.report(&choices, &listing, |_| true).services {
            if service.state == ExposeState::Failed {
                let message = format!("it is not exposed: {}", service.reason.unwrap_or_default());
                found.push(finding(Subject::Endpoint, &service.container, message));
            }
        }
        found
    }
}

/// Returns the reasons that `listing` may lack containers.
pub(super) fn warnings(listing: &Listing) -> Vec<String> {
    if !listing.known.is_empty() || !listing.problems.is_empty() {
        return listing.problems.clone();
    }
    let hint = "start Docker, or run `systemctl enable --now podman.socket`";
    vec![format!("neither Docker nor Podman has listed its containers; hint: {hint}")]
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
        Decision::Skip(skip) => (ExposeState::Skipped, Some(skip.to_string())),
    };

    let name = service.names.first().map(|name| format!("{name}{SUFFIX}"));
    ExposedService {
        container,
        runtime: service.container.runtime,
        state,
        url: service.web.zip(name.as_ref()).map(|(web, name)| format!("{}://{name}", web.scheme)),
        name,
        port: service.web.map(|web| web.port),
        published: service.published.clone(),
        address: None,
        behind: service.behind.clone(),
        reason,
    }
}

/// Adds what the service's endpoint really got.
fn as_attached(planned: ExposedService, endpoint: &EndpointView) -> ExposedService {
    let attached = ExposedService { address: endpoint.ips().next(), state: ExposeState::Exposed, ..planned };
    let name = endpoint.mdns_names.first().cloned();
    if name == attached.name {
        return attached;
    }

    let created = UNIX_EPOCH + Duration::from_millis(endpoint.created.0);
    if SystemTime::now().duration_since(created).is_ok_and(|age| age < NAME_TIMEOUT) {
        return ExposedService { state: ExposeState::Pending, ..attached };
    }
    let wanted = attached.name.as_deref().unwrap_or_default();
    let reason = Some(format!("it did not get the name {wanted}; hint: run `trunkline check` to see why"));
    ExposedService { name, url: endpoint.url(), reason, ..attached }
}
