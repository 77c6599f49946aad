//! `POST /v1/explain`. The host that gets the request does the reasoning, and queries the hosts on the path.

pub(crate) mod host;
mod namespaces;
mod runtimes;
#[cfg(feature = "recorder")]
mod test_recorder;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use explain::query::{Action, Answer, Membership, Query};
use explain::{Error, Inventory, Observer, Report, Request};
use expose::view::{ExposeReport, ExposeRequest};
use model::update::NetworkUpdate;
use model::view::{Finding, HostState, HostView, NetworkView, StoreState};
use model::{ErrorCode, HostId, Installation, Timestamp};
use plan::nft::exposed::ExposedRules;
use tokio::sync::Semaphore;

use crate::app::{App, remote};
use crate::http::extract::Payload;
use crate::http::response::ApiError;
use crate::http::{extract, response};
use crate::runtimes::docker::client::Client;
use crate::runtimes::expose::SHORT_TIMEOUT;

/// Limits the requests that run at once.
static REQUESTS: Semaphore = Semaphore::const_new(8);

/// The time that another host gets for a query, besides the time that the query waits for packets.
const QUERY_TIMEOUT: Duration = Duration::from_secs(6);
/// The extra time for tracing a firewall, which runs several programs in each namespace.
const TRACE_TIME: Duration = Duration::from_secs(14);
/// The extra time for runtimes that respond slowly or not at all.
const RUNTIME_TIME: Duration = Duration::from_secs(4);
/// The time after which a request sends no more queries.
const TIME_LIMIT: Duration = Duration::from_secs(45);

pub(crate) async fn handle(State(app): State<App>, payload: Payload) -> Result<Response, ApiError> {
    let request: Request = extract::payload(payload)?;
    let busy = "too many paths are being explained; hint: try again in a few seconds";
    let _permit = REQUESTS.try_acquire().map_err(|_| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, busy))?;
    let needs_audit = true;
    Ok(response::json(StatusCode::OK, &explain_path(&app, &request, TIME_LIMIT, needs_audit)?))
}

/// Collects the records of the cluster that consists of `hosts`.
pub(crate) fn inventory(app: &App, hosts: &[HostView]) -> Result<Inventory, ApiError> {
    let starting = "this host has not registered yet; hint: check `trunkline status`";
    let this =
        hosts.iter().find(|host| host.this).ok_or_else(|| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, starting))?;
    let failed_hosts =
        hosts.iter().filter(|host| matches!(host.status, HostState::Failed | HostState::Stopped) && !host.this);
    Ok(Inventory {
        this: this.id.clone(),
        hosts: hosts.iter().map(|host| (host.id.clone(), host.name.clone(), host.vtep)).collect(),
        failed_hosts: failed_hosts.map(|host| host.id.clone()).collect(),
        nat: hosts
            .iter()
            .filter_map(|view| Some((view.id.clone(), app.engine.find_host(&|host| host.id == view.id)?.nat?)))
            .collect(),
        networks: app.engine.networks(),
        policies: app.engine.policies().compiled(),
    })
}

/// Explains a path for `check`, which has just audited this host. Sends no more queries after `time_limit`.
pub(crate) fn run(app: &App, request: &Request, time_limit: Duration) -> Result<Report, ApiError> {
    let needs_audit = false;
    explain_path(app, request, time_limit, needs_audit)
}

fn explain_path(app: &App, request: &Request, time_limit: Duration, needs_audit: bool) -> Result<Report, ApiError> {
    let deadline = Instant::now() + time_limit;
    let hosts = app.engine.cached_hosts();
    let before = inventory(app, &hosts)?;
    let cluster = Cluster { app, hosts, deadline, needs_audit: Cell::new(needs_audit) };
    let report = investigate(request, &before, &cluster)?;

    // The probes take seconds. A container that has moved to a new lease meanwhile would seem to have lost its address.
    if has_renumbered(&before.networks, &app.engine.networks()) {
        return investigate(request, &inventory(app, &cluster.hosts)?, &cluster);
    }
    Ok(report)
}

/// Returns whether an endpoint that is in both lists has other addresses in the second.
fn has_renumbered(before: &[NetworkView], after: &[NetworkView]) -> bool {
    let endpoints = before.iter().flat_map(|network| &network.endpoints);
    let earlier: BTreeMap<_, _> = endpoints.map(|endpoint| (&endpoint.id, &endpoint.addresses)).collect();
    let mut current = after.iter().flat_map(|network| &network.endpoints);
    current.any(|endpoint| earlier.get(&endpoint.id).is_some_and(|addresses| **addresses != endpoint.addresses))
}

fn investigate(request: &Request, inventory: &Inventory, cluster: &Cluster<'_>) -> Result<Report, ApiError> {
    let app = cluster.app;
    namespaces::remember(&app.engine, &inventory.networks, Some(&inventory.this));
    #[cfg(feature = "recorder")]
    let result = test_recorder::explain(request, inventory, cluster);
    #[cfg(not(feature = "recorder"))]
    let result = explain::explain(request, inventory, cluster);

    match result {
        Ok(report) => Ok(report),
        Err(Error::Invalid(message)) => Err(ApiError::invalid(message)),
        Err(Error::RuntimeSilent(message)) => {
            Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).with_code(ErrorCode::RuntimeUnavailable))
        }
        Err(Error::NotFound(_)) if matches!(app.engine.store_state(), StoreState::Unreachable { .. }) => {
            let hint = "run the command on the source's host";
            let message = format!("failed to find {:?} because the store is unreachable; hint: {hint}", request.source);
            Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).with_code(ErrorCode::StoreUnreachable))
        }
        Err(Error::NotFound(message)) => {
            Err(ApiError::new(StatusCode::NOT_FOUND, message).with_code(ErrorCode::EndpointNotFound))
        }
    }
}

struct Cluster<'a> {
    app: &'a App,
    hosts: Vec<HostView>,
    deadline: Instant,
    /// Whether the board may be out of date.
    needs_audit: Cell<bool>,
}

impl Observer for Cluster<'_> {
    fn ask(&self, host: &HostId, query: &Query) -> Result<Answer, String> {
        // Collecting ends a watch, so it is always worthwhile.
        if Instant::now() > self.deadline && !matches!(query, Query::Collect(_)) {
            return Ok(Answer::OutOfTime);
        }

        let extra_time = match query {
            Query::In(
                _,
                Action::Probe { .. }
                | Action::Sample(_)
                | Action::Simulate { .. }
                | Action::Echo { .. }
                | Action::Browse { .. }
                | Action::SystemLookup(_)
                | Action::DnsLiveness(_)
                | Action::Dns { .. },
            ) => probe::path::MAX_WAIT,
            Query::Containers(_) => RUNTIME_TIME,
            Query::Watch { traced, .. } if !traced.is_empty() => TRACE_TIME,
            Query::Collect(_) => TRACE_TIME,
            _ => Duration::ZERO,
        };

        let unknown = "the host is unknown";
        let view = self.hosts.iter().find(|known| known.id == *host).ok_or(unknown)?;
        let mut results = remote::call_each(self.app, vec![view.clone()], query, QUERY_TIMEOUT + extra_time);
        let (_, result) = results.pop().ok_or(unknown)?;
        result.map_err(|error| model::split_hint(&error.message).0.to_owned())
    }

    fn try_option(&self, network: &str, key: &str, value: &str) -> Result<(), String> {
        let update = NetworkUpdate { options: [(key.into(), value.into())].into(), ..NetworkUpdate::default() };
        let dry_run = true;
        self.app.engine.update_network(network, &update, dry_run).map_err(|error| error.to_string())?;
        Ok(())
    }

    fn findings(&self) -> Vec<Finding> {
        if self.needs_audit.replace(false) {
            crate::diagnosis::doctor::audit_host(self.app);
        }
        self.app.engine.diagnosis().findings()
    }

    fn membership(&self, host: &HostId) -> Membership {
        if let Some(other) = self.hosts.iter().find(|view| view.id == *host && !view.this) {
            return if other.status == HostState::Alive { Membership::Connected } else { Membership::Disconnected };
        }
        match self.app.engine.store_state() {
            _ if !self.app.is_clustered() => Membership::Standalone,
            StoreState::Reachable { .. } | StoreState::Full { .. } => Membership::Connected,
            _ => Membership::Disconnected,
        }
    }

    fn is_docker_stopped(&self) -> bool {
        let socket = self.app.managed.as_ref().and_then(|managed| managed.config.docker_socket.as_deref());
        socket.is_some_and(|socket| !Client::new(model::Runtime::Docker, socket.to_owned()).may_ask())
    }

    fn exposed(&self) -> Option<ExposeReport> {
        // No diagnosis uses the names that other hosts hold, so do not wait for those hosts.
        self.app.exposer.as_ref()?.list(SHORT_TIMEOUT, &|_| Default::default()).ok()
    }

    fn exposed_rules(&self) -> Option<ExposedRules> {
        self.app.engine.exposed().rules()
    }

    fn try_expose(&self, request: ExposeRequest) -> Result<ExposeReport, String> {
        let exposer = self.app.exposer().map_err(|error| error.message)?;
        let request = ExposeRequest { dry_run: true, ..request };
        exposer.change(request, SHORT_TIMEOUT, &|_| Default::default()).map_err(|error| error.message)
    }

    fn installation(&self) -> Installation {
        Installation::detect(Path::exists)
    }

    fn random(&self) -> u64 {
        getrandom::u64().unwrap_or_else(|_| self.now().0)
    }

    fn now(&self) -> Timestamp {
        Timestamp(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64)
    }
}
