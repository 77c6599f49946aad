//! Runs the tests whose results are on the engine's board. See `design/diagnosis.md`.
//!
//! `suite` has one file per test, and `schedule` decides when each runs. `context` has the state that one run shares.
//! Those that probe from a `container` use a `sender`, and have `confirm` diagnose their failures. Those between hosts
//! use `peer`. `coverage` reports what a check has not tested.

mod confirm;
mod container;
mod context;
mod coverage;
pub(crate) mod peer;
pub(crate) mod schedule;
mod sender;
mod suite;

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use engine::test_names;
use model::ErrorCode;
use model::view::CheckReport;
use parking_lot::Mutex;

use crate::app::App;
use crate::diagnosis::doctor::context::{RunContext, Scope};
use crate::diagnosis::doctor::coverage::Coverage;
use crate::http::response::{ApiError, ApiResult};

/// The number of endpoints above which a recent audit is reused. It takes up to a millisecond per endpoint.
const CROWDED_HOST: usize = 100;
/// The time for which a crowded host reuses its audit.
const AUDIT_REUSE: Duration = Duration::from_secs(60);

/// Serves `POST /v1/check`.
pub(crate) async fn check(State(app): State<App>) -> ApiResult {
    app.call(|_| report(&app, Scope::Check))
}

/// Serves `POST /v1/check/peers`.
pub(crate) async fn check_peers(State(app): State<App>) -> ApiResult {
    app.call(|engine| {
        if engine.watched_revision().is_none() {
            let message = "testing other hosts requires a shared store; hint: start the daemon with --store \
                           etcd://HOST:PORT or consul://HOST:PORT";
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).with_code(ErrorCode::Unsupported));
        }
        report(&app, Scope::Peers)
    })
}

/// Runs the tests, and reports what is known by the deadline. Those that end later still update the board.
fn report(app: &App, scope: Scope) -> Result<CheckReport, ApiError> {
    let mut coverage = Coverage::default();
    coverage.unfinished.extend(suite::all().map(|test| test.name.to_owned()));
    let coverage = Arc::new(Mutex::new(coverage));

    let (running, ended) = mpsc::channel::<()>();
    let own_app = app.clone();
    let own_coverage = Arc::clone(&coverage);
    let run = move || {
        let mut cx = RunContext::new(&own_app, scope);
        cx.coverage = own_coverage;
        schedule::run_now(&cx);
        drop(running);
    };
    thread::Builder::new()
        .name("check".into())
        .spawn(run)
        .map_err(|_| ApiError::internal("failed to start a thread"))?;
    // The coverage shows whether the run has ended.
    let _ = ended.recv_timeout(scope.time_limit());

    // The lock comes first, so that a test that counts as finished has its findings in the report.
    let coverage = coverage.lock();
    Ok(coverage.report(app.engine.diagnosis().findings()))
}

/// Audits this host and the store, without probing from any container.
pub(crate) fn audit(app: &App) {
    schedule::run_now(&RunContext::new(app, Scope::Store));
}

/// Audits only this host, which reads nothing from the shared store.
pub(crate) fn audit_host(app: &App) {
    schedule::run_now(&RunContext::new(app, Scope::Host));
}

/// Works like [`audit_host`], unless the host is crowded and has a recent audit.
pub(crate) fn audit_host_if_due(app: &App) {
    let diagnosis = app.engine.diagnosis();
    let is_recent = diagnosis.age(test_names::CONFIGURATION, "").is_some_and(|age| age < AUDIT_REUSE);
    if !is_recent || diagnosis.endpoint_count() <= CROWDED_HOST {
        audit_host(app);
    }
}

/// Repeats the audit if the board has problems, so that a list of hosts does not show one that has been fixed.
pub(crate) fn audit_host_if_failing(app: &App) {
    if !app.engine.diagnosis().problems().is_empty() {
        audit_host_if_due(app);
    }
}

/// Reviews the warnings of an earlier `check` without probing from any container, for a view that shows them.
pub(crate) fn review_warnings(app: &App) {
    schedule::review_warnings(&RunContext::new(app, Scope::Host));
}
