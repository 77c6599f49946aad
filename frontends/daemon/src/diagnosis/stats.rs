//! `GET /v1/stats`: the traffic counters of this host and of others.

use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use model::ErrorCode;
use model::traffic::{HostStats, Sample, Stats};
use model::view::HostView;
use serde::{Deserialize, Serialize};

use crate::app::remote::{Incoming, Query};
use crate::app::{App, remote};
use crate::http::response::ApiError;
use crate::http::{body, redact, response};

/// The time after which another host's counters are reported as missing.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Requests a host's counters.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StatsQuery {}

impl Query for StatsQuery {
    const NAME: &'static str = "stats";
    type Response = Sample;

    fn handle(self, app: &App, _: &mut Incoming<'_>) -> Result<Sample, ApiError> {
        Ok(app.engine.traffic().sample.clone())
    }
}

pub(crate) async fn get(State(app): State<App>, RawQuery(query): RawQuery) -> Result<Response, ApiError> {
    let query = body::query(query.as_deref(), &["all", "hosts"])?;
    let all = body::flag(&query, "all")?;
    let references = query.get("hosts");

    // Any user can read this host's counters in /proc, but must not be able to put load on other hosts.
    if app.public.is_some() && (all || references.is_some()) {
        return Err(redact::permission_denied());
    }
    if all && references.is_some() {
        return Err(ApiError::invalid("query parameters all and hosts cannot be combined"));
    }

    let selected = if let Some(references) = references {
        select(app.engine.cached_hosts(), references)?
    } else if all {
        app.engine.cached_hosts()
    } else {
        Vec::new()
    };
    let includes_this = references.is_none() || selected.iter().any(|host| host.this);
    let others = selected.into_iter().filter(|host| !host.this).collect();

    let mut hosts: Vec<HostStats> = remote::call_each(&app, others, &StatsQuery {}, TIMEOUT)
        .into_iter()
        .map(|(HostView { id, name, .. }, result)| match result {
            Ok(sample) => HostStats { id, name, sample: Some(sample), error: None },
            Err(error) => HostStats { id, name, sample: None, error: Some(error.message) },
        })
        .collect();
    if includes_this {
        let engine::Traffic { host: (id, name), sample, .. } = &*app.engine.traffic();
        hosts.push(HostStats { id: id.clone(), name: name.clone(), sample: Some(sample.clone()), error: None });
    }

    hosts.sort_by(|a, b| a.name.cmp(&b.name));
    let partial = hosts.iter().any(|host| host.sample.is_none());
    Ok(response::json(StatusCode::OK, &Stats { partial, hosts }))
}

/// Returns the hosts that a comma-separated list of names, IDs and short IDs refers to.
fn select(mut hosts: Vec<HostView>, references: &str) -> Result<Vec<HostView>, ApiError> {
    if let Some(unknown) = references.split(',').find(|reference| !hosts.iter().any(|host| matches(host, reference))) {
        let message = format!("host {unknown:?} not found; hint: list hosts with `trunkline host ls`");
        return Err(ApiError::new(StatusCode::NOT_FOUND, message).with_code(ErrorCode::HostNotFound));
    }

    hosts.retain(|host| references.split(',').any(|reference| matches(host, reference)));
    Ok(hosts)
}

/// Returns whether `reference` is the host's name, ID or short ID.
fn matches(host: &HostView, reference: &str) -> bool {
    [&host.name, host.id.as_str(), host.id.short()].contains(&reference)
}
