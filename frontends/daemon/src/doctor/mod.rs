//! Runs the tests whose results are on the engine's board. See `design/diagnosis.md`.
//!
//! `suite` has one file per test, and `schedule` decides when each runs. A `round` is what the tests of one run share.
//! Those that probe from a `container` use a `sender`, and have `confirm` diagnose their failures. Those between hosts
//! use `peer`.

mod confirm;
mod container;
mod coverage;
pub(crate) mod peer;
mod round;
pub(crate) mod schedule;
mod sender;
mod suite;

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use engine::test_names;
use model::ErrorCode;
use model::view::CheckReport;

use crate::app::App;
use crate::doctor::round::{Round, Scope};
use crate::response::{ApiError, ApiResult};

/// The number of endpoints above which a recent audit is reused. It takes up to a millisecond per endpoint.
const CROWDED_HOST: usize = 100;
/// The time for which a crowded host reuses its audit.
const AUDIT_REUSE: Duration = Duration::from_secs(60);

/// Serves `POST /v1/check`.
pub(crate) async fn check(State(app): State<App>) -> ApiResult {
    app.call(|_| Ok(report(&app, Scope::Check)))
}

/// Serves `POST /v1/check/peers`.
pub(crate) async fn check_peers(State(app): State<App>) -> ApiResult {
    app.call(|engine| {
        if engine.watched_revision().is_none() {
            let message = "testing other hosts requires a shared store; hint: start the daemon with --store \
                           etcd://HOST:PORT or consul://HOST:PORT";
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).with_code(ErrorCode::Unsupported));
        }
        Ok(report(&app, Scope::Peers))
    })
}

fn report(app: &App, scope: Scope) -> CheckReport {
    let round = Round::new(app, scope);
    schedule::run_now(&round);
    round.into_coverage().into_report(app.engine.diagnosis().findings())
}

/// Audits this host and the store, without probing from any container.
pub(crate) fn audit(app: &App) {
    schedule::run_now(&Round::new(app, Scope::Store));
}

/// Audits only this host, which reads nothing from the shared store.
pub(crate) fn audit_host(app: &App) {
    schedule::run_now(&Round::new(app, Scope::Host));
}

/// Works like [`audit_host`], unless the host is crowded and has a recent audit.
pub(crate) fn audit_host_if_due(app: &App) {
    let diagnosis = app.engine.diagnosis();
    let is_recent = diagnosis.age(test_names::CONFIGURATION, "").is_some_and(|age| age < AUDIT_REUSE);
    if !is_recent || diagnosis.endpoint_count() <= CROWDED_HOST {
        audit_host(app);
    }
}
