//! Handles the requests that change which services are exposed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use axum::http::StatusCode;
use expose::view::{ExposeReport, ExposeRequest};
use expose::{Choices, Decision, HostSnapshot, Lan};
use model::mdns::SUFFIX;
use model::{ErrorCode, PortProtocol};

use super::held_names::AskHosts;
use super::listeners::Listeners;
use super::taken_names::TakenName;
use super::{Exposer, Listing, SHORT_TIMEOUT, report};
use crate::http::response::ApiError;

impl Exposer {
    /// Applies `request`, and describes the services that it concerns. The runtimes get `timeout` for each response.
    pub(crate) fn change(
        &self,
        mut request: ExposeRequest,
        timeout: Duration,
        ask: AskHosts<'_>,
    ) -> Result<ExposeReport, ApiError> {
        let exposed = self.engine.exposed();
        let is_reset = request.all && request.undo;
        let listing = self.read_runtimes(if is_reset { SHORT_TIMEOUT } else { timeout });
        if request.all
            && !request.undo
            && listing.containers.is_empty()
            && let Some(problem) = listing.gaps(&[]).first()
        {
            return Err(unavailable(problem));
        }

        let _saving = self.saving.lock();
        let stored = match exposed.choices() {
            // This is the way out if the record is damaged.
            Err(_) if is_reset => Choices::default(),
            choices => choices?,
        };
        let network = request.network.take().unwrap_or_else(|| stored.network.clone());
        let network = match exposed.network(&network) {
            Ok(found) => found.name.to_string(),
            Err(_) if request.undo => stored.network.clone(),
            Err(error) if request.dry_run && error.code() == ErrorCode::NetworkNotFound => network,
            Err(error) => return Err(error.into()),
        };

        let before = self.snapshot(Choices { network, ..stored }, &listing);
        let (choices, concerned) =
            before.choices.apply(&request, &listing.containers, &before.lan).map_err(|it| rejection(&it, &listing))?;
        let mut after = self.snapshot(choices, &listing);
        if request.undo {
            return self.undo(&before, after, &listing, request.dry_run);
        }

        for TakenName { service, name, owner } in self.taken_names(&after, &concerned) {
            if request.url.name.is_some() {
                return Err(self.name_in_use(&name, owner, &after.lan, ask));
            }
            after.choices.remember_taken(&service, &name, owner);
        }
        let after = self.snapshot(after.choices, &listing);

        if !request.dry_run {
            exposed.save(&after.choices)?;
            self.progress.lock().failures.retain(|key, _| !concerned.contains(key));
            self.wake();
        }
        let mut report = self.report(&after, &listing, |key| concerned.contains(key));
        self.add_held_names(&mut report, &after.choices, ask);
        if let Some(port) = request.url.port.filter(|port| request.targets.is_empty() && !is_served(*port, &after)) {
            let hint = "check that number, or start its program";
            report.warnings.push(format!("nothing listens on port {port} of the host for the LAN; hint: {hint}"));
        }
        Ok(ExposeReport { undo: undo_arguments(&before, &after), ..report })
    }

    /// Returns the error for a `--name` that the machine at `owner` has.
    fn name_in_use(&self, name: &str, owner: IpAddr, lan: &Lan, ask: AskHosts<'_>) -> ApiError {
        let message = match self.held_names(&[(name, owner)], ask).first() {
            Some(held) => {
                let hint = format!("on {}, run `{}` to free it, and then try again", held.host, held.undo_command);
                format!("{}; hint: {hint}", held.problem())
            }
            None => {
                let owner = self.engine.exposed().describe_neighbor(lan, owner);
                format!("{name}{SUFFIX} is already in use by {owner}; hint: choose another name")
            }
        };
        ApiError::invalid(message).with_code(ErrorCode::InvalidArgument)
    }

    /// Detaches the addresses of stopped services from a `network` that is to be removed, if it has no other endpoints.
    /// Unlike `--undo`, this keeps their names and leases for a network that replaces it.
    pub(crate) fn vacate(&self, network: &str) -> Result<(), engine::Error> {
        let exposed = self.engine.exposed();
        let endpoints = exposed.sole_users_of(network);
        if endpoints.is_empty() {
            return Ok(());
        }

        let snapshot = self.snapshot(exposed.choices()?, &self.read_runtimes(SHORT_TIMEOUT));
        if endpoints.iter().all(|endpoint| snapshot.is_idle(endpoint)) {
            for endpoint in &endpoints {
                exposed.detach(&endpoint.id)?;
            }
        }
        Ok(())
    }

    /// Removes the addresses that `after` no longer has, and describes what their services had.
    fn undo(
        &self,
        before: &HostSnapshot,
        mut after: HostSnapshot,
        listing: &Listing,
        is_dry_run: bool,
    ) -> Result<ExposeReport, ApiError> {
        let exposed = self.engine.exposed();
        let chosen = chosen_keys(before);
        let was_exposed = |key: &str| chosen.contains(key) || before.endpoint(key).is_some();
        let undone = self.report(before, listing, |key| was_exposed(key) && after.is_undone(key));
        let report = ExposeReport { all: after.choices.all, ..undone };
        if is_dry_run {
            return Ok(report);
        }

        let mut released = before.choices.clone();
        released.remember_containers(&after.endpoints);
        released.containers.retain(|key, _| after.is_undone(key));
        after.choices.containers.retain(|key, _| !released.containers.contains_key(key));
        exposed.save(&after.choices)?;
        self.wake();

        for (key, name) in &released.containers {
            if let Some(endpoint) = after.endpoint(key) {
                exposed.detach(&endpoint.id)?;
            }
            exposed.release(name);
        }
        Ok(report)
    }
}

/// Returns whether a program or a container has the host's TCP `port` on the LAN.
fn is_served(port: u16, HostSnapshot { services, lan, .. }: &HostSnapshot) -> bool {
    let mut published = services.iter().flat_map(|service| &service.published);
    published.any(|ports| ports.protocol == PortProtocol::Tcp && ports.host_ports().contains(&port))
        || Listeners::of_host(lan).iter().any(|it| it.protocol == PortProtocol::Tcp && it.port == port)
}

/// Returns the services and the ports of the host that are to be exposed.
fn chosen_keys(HostSnapshot { services, choices, lan, .. }: &HostSnapshot) -> BTreeSet<String> {
    let ports = expose::named_ports(services, choices, lan).into_iter().map(|port| port.target.exposed.service);
    let chosen = services.iter().filter(|service| service.decision == Decision::Expose);
    chosen.map(|service| service.container.key()).chain(ports).collect()
}

/// Returns the arguments of `--undo` that remove what `--all` has added, and leave the earlier choices alone.
fn undo_arguments(before: &HostSnapshot, after: &HostSnapshot) -> Vec<String> {
    if before.choices.all || !after.choices.all {
        return Vec::new();
    }
    if before.choices.is_empty() {
        return vec!["--all".to_owned()];
    }
    chosen_keys(after).difference(&chosen_keys(before)).cloned().collect()
}

fn unavailable(problem: &str) -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, problem).with_code(ErrorCode::RuntimeUnavailable)
}

fn rejection(error: &expose::Error, listing: &Listing) -> ApiError {
    match (error, report::warnings(listing, &[]).first()) {
        (expose::Error::NotFound(_), Some(problem)) => unavailable(problem),
        (expose::Error::NotFound(_) | expose::Error::Mistyped { .. }, _) => {
            ApiError::new(StatusCode::NOT_FOUND, error.to_string()).with_code(ErrorCode::EndpointNotFound)
        }
        (expose::Error::Invalid(_), _) => ApiError::invalid(error.to_string()).with_code(ErrorCode::InvalidArgument),
    }
}
