//! Serves `GET /v1/topology`.
//!
//! The cost of a request depends on who sends it:
//!
//! | Client | Other hosts | Freshness |
//! |---|---|---|
//! | The API socket | Queried | Everything is computed for the request |
//! | A viewer token | Queried, but they send only a changed report | Cached; see `report` |
//! | Any other user | Never queried | Cached and redacted |
//!
//! All work happens in requests, so an unwatched daemon does none.

mod findings;
mod interfaces;
mod replies;
mod report;
mod services;
mod states;
mod stored;

use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
pub(crate) use report::ReportQuery;
pub(crate) use states::for_metrics as service_states;
use topology::{Inventory, Reply, Report, Sources, Topology};

use crate::app::App;
use crate::app::topology_cache::Replies;
use crate::http::document::Document;
use crate::http::redact::Redact;
use crate::http::{redact, response};

/// Minimum time between two rounds of queries for viewers, however many there are.
const VIEWER_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the current topology.
pub(crate) async fn current(State(app): State<App>) -> Response {
    response::json(StatusCode::OK, &Replies::fresh(&app).assemble(&app))
}

/// Returns the cached topology to the holder of a viewer token.
pub(crate) async fn for_viewer(State(app): State<App>, headers: HeaderMap) -> Response {
    let document = app.topology.viewer.get(0, || {
        let mut previous = app.topology.previous.lock();
        let replies = Replies::cached(&app, previous.as_ref().map(|(replies, _)| replies));
        let document = match previous.take() {
            Some((old, document)) if old == replies => document,
            _ => Document::json(&replies.assemble(&app)),
        };
        *previous = Some((replies, document.clone()));
        (document, VIEWER_INTERVAL)
    });
    document.respond(&headers)
}

/// Returns the cached, redacted topology to any user.
pub(crate) async fn for_public(State(app): State<App>, headers: HeaderMap) -> Response {
    let document = app.topology.public.get(report::event_count(&app.engine), || {
        let topology = redacted(&app);
        (Document::json(&topology), report::inventory_lifetime(topology.endpoints.len()))
    });
    document.respond(&headers)
}

/// Builds the topology only from values that have passed through [`Redact`], so that a new field cannot leak anything.
fn redacted(app: &App) -> Topology {
    let hosts = app.engine.cached_hosts().redact();
    let this = hosts.iter().find(|host| host.this);
    let networks = app.engine.networks();
    let local = app.engine.local_view().networks();
    let deadline = None;
    let services = services::list(app, &local, deadline).redact();
    let mut stored = this.map(|host| Inventory::new(&host.id, &networks.redact())).unwrap_or_default();
    services::mark_stopped(app, &mut stored);
    if let Some(this) = this
        && !stored::is_readable(app)
    {
        app.topology.last_known_public.complete(&mut stored, &this.id);
    }

    let findings = report::cached_findings(app, this.map_or(0, |host| host.endpoints)).redact();
    // These only rule out URLs that the redacted endpoints have.
    let served_urls = services::served_urls(app, &local);
    let report = Report { inventory: stored.clone(), services, served_urls, ..Report::of_findings(findings) };
    let replies = hosts.iter().map(|host| (host, if host.this { Reply::Report(&report) } else { Reply::NotQueried }));

    let topology = Topology::assemble(&Sources {
        clustered: app.is_clustered(),
        redacted: true,
        store_name: redact::store_type(app.engine.local_view().store_name()),
        store_state: app.engine.store_state().redact(),
        hosts: replies.collect(),
        stored: &stored,
    });
    app.topology.last_known_public.remember(&topology);
    topology
}
