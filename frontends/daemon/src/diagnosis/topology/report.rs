//! This host's report, and the query with which hosts request it.
//!
//! An event invalidates the cached report. Changes that cause no event appear when it expires. Lifetimes grow with the
//! number of endpoints, as the cost does, so that viewers use a small and constant share of a CPU.

use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::Engine;
use model::Timestamp;
use model::view::{Event, Finding, HostView};
use serde::{Deserialize, Serialize};
use topology::{Inventory, MAX_EVENTS, Report};

use super::{interfaces, services};
use crate::app::App;
use crate::app::remote::{Incoming, Query};
use crate::app::topology_cache::{ReportCache, Versioned};
use crate::http::document;
use crate::http::response::ApiError;

/// Time after the arrival of a query at which the report stops waiting for the runtimes. It leaves a margin within the
/// calling host's timeout, so that a host whose Docker hangs does not look unreachable.
const RUNTIMES_WAIT: Duration = Duration::from_secs(1);

/// Requests a host's report. The response is `None` if the report is one of those in `known`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReportQuery {
    /// Whether a cached report is acceptable.
    pub(super) cached: bool,
    /// The digests of the cached reports that the caller already has.
    pub(super) known: Vec<u64>,
}

impl Query for ReportQuery {
    const NAME: &'static str = "topology";
    type Response = Option<Versioned>;

    fn handle(self, app: &App, incoming: &mut Incoming<'_>) -> Result<Self::Response, ApiError> {
        // Another host can also be waiting for a cached report that is being built for this one.
        let is_awaited = incoming.host().is_some() || (self.cached && app.is_clustered());
        let deadline = is_awaited.then(|| Instant::now() + RUNTIMES_WAIT);

        let this = app.engine.cached_hosts().into_iter().find(|host| host.this);
        let this = this.ok_or_else(|| {
            ApiError::new(axum::http::StatusCode::SERVICE_UNAVAILABLE, "the host has not registered with the store yet")
                .with_code(model::ErrorCode::HostNotFound)
        })?;

        let ReportCache { report, checks } = &app.topology.report;
        if !self.cached {
            // The full check reads the whole store, so only the host that serves the request runs it.
            let findings = match incoming.host() {
                None => {
                    crate::diagnosis::doctor::audit(app);
                    crate::diagnosis::doctor::review_warnings(app);
                    app.engine.diagnosis().concerns()
                }
                Some(_) => checks.findings(app, Duration::ZERO),
            };
            return Ok(Some(build(app, &this, findings, deadline)));
        }

        let findings = cached_findings(app, this.endpoints);
        let version = document::digest(&serde_json::to_vec(&(event_count(&app.engine), &findings)).unwrap_or_default());
        let cached = report
            .get(version, || (Arc::new(build(app, &this, findings, deadline)), inventory_lifetime(this.endpoints)));
        if self.known.contains(&cached.digest) {
            return Ok(None);
        }
        Ok(Some(Versioned::clone(&cached)))
    }
}

fn build(app: &App, this: &HostView, findings: Vec<Finding>, deadline: Option<Instant>) -> Versioned {
    let networks = app.engine.local_view().networks();
    let mut inventory = Inventory::new(&this.id, &networks);
    services::mark_stopped(app, &mut inventory);
    let services = services::list(app, &networks, deadline);
    let served_urls = services::served_urls(app, &networks);
    let events = app.engine.events_since(Timestamp(0));
    let recent = events.iter().skip(events.len().saturating_sub(MAX_EVENTS));
    let events = recent.map(|event| Event::clone(event)).collect();
    let interfaces = interfaces::list(app, this.vtep);
    let report = Report { inventory, services, served_urls, interfaces, events, ..Report::of_findings(findings) };

    // The host's ID keeps two hosts with identical reports from having the same digest.
    let encoded = serde_json::to_vec(&(&this.id, &report)).unwrap_or_default();
    Versioned { digest: document::digest(&encoded), report }
}

/// Returns this host's cached findings. Computing them inspects the namespace of each of the host's `endpoints`.
pub(super) fn cached_findings(app: &App, endpoints: usize) -> Vec<Finding> {
    app.topology.report.checks.findings(app, lifetime(10, 50, endpoints))
}

/// Returns the number of events since startup, which serves as the version of the cached values.
pub(super) fn event_count(engine: &Engine) -> u64 {
    engine.event_counts().values().sum()
}

/// Returns the lifetime of a cached list of `endpoints` endpoints.
pub(super) fn inventory_lifetime(endpoints: usize) -> Duration {
    lifetime(1, 10, endpoints)
}

/// Returns `seconds` plus `millis_per_endpoint` for each endpoint, up to one minute.
fn lifetime(seconds: u64, millis_per_endpoint: u64, endpoints: usize) -> Duration {
    Duration::from_millis((seconds * 1000 + endpoints as u64 * millis_per_endpoint).min(60_000))
}
