//! The handlers that make one call to the engine.

use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use engine::Caller;
use model::NetworkSpec;
use model::encryption::EncryptionSettings;
use model::request::{CheckRequest, ConnectRequest, DisconnectRequest, EndpointUpdate, ExitReport, SandboxRequest};
use model::update::NetworkMove;
use model::view::{Status, VersionView};

use crate::app::App;
use crate::diagnosis::doctor;
use crate::http::extract::{Payload, Reference, flag, payload, reference};
use crate::http::response::{ApiError, ApiResult};
use crate::http::{body, response};
use crate::metrics::Format;
use crate::routes::removal;
use crate::runtimes::expose::COMMAND_TIMEOUT;

pub(super) async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], crate::routes::openapi::DOCUMENT.as_str()).into_response()
}

pub(super) async fn version(State(app): State<App>) -> ApiResult {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    app.call_redacted(|engine| Ok(VersionView { version, run_dir: Some(engine.run_dir().into()) }))
}

pub(super) async fn status(State(app): State<App>) -> ApiResult {
    app.call(|engine| {
        let members = app.membership.as_ref().map(|m| m.members()).unwrap_or_default();
        doctor::audit(&app);
        Ok(Status { members, ..engine.status() })
    })
}

pub(super) async fn networks(State(app): State<App>) -> ApiResult {
    app.call_redacted(|engine| Ok(engine.networks()))
}

pub(super) async fn create_network(State(app): State<App>, uri: Uri, body: Payload) -> ApiResult {
    let dry_run = flag(&uri, "dry_run")?;
    let spec = payload::<NetworkSpec>(body)?;
    if dry_run {
        app.call(|engine| Ok(engine.plan_network(&spec)?))
    } else {
        app.call_with_status(StatusCode::CREATED, |engine| Ok(engine.create_network(&spec)?))
    }
}

pub(super) async fn prune_networks(State(app): State<App>, uri: Uri) -> ApiResult {
    // Ignoring `dry_run`, which other routes accept, would remove networks unexpectedly.
    body::query(uri.query(), &[])?;
    app.call(|engine| Ok(engine.prune_networks()?))
}

pub(super) async fn network(State(app): State<App>, path: Reference) -> ApiResult {
    let reference = reference(path)?;
    app.call_redacted(|engine| Ok(engine.network(&reference)?))
}

pub(super) async fn update_network(State(app): State<App>, path: Reference, uri: Uri, body: Payload) -> ApiResult {
    let reference = reference(path)?;
    let dry_run = flag(&uri, "dry_run")?;
    let update = payload(body)?;
    app.call(|engine| Ok(engine.update_network(&reference, &update, dry_run)?))
}

pub(super) async fn move_network(State(app): State<App>, path: Reference, uri: Uri, body: Payload) -> ApiResult {
    let reference = reference(path)?;
    let dry_run = flag(&uri, "dry_run")?;
    let request = payload::<NetworkMove>(body)?;
    app.call(|engine| Ok(engine.move_network(&reference, &request.parent, dry_run)?))
}

pub(super) async fn define_network(State(app): State<App>, path: Reference, uri: Uri, body: Payload) -> ApiResult {
    // Ignoring `dry_run`, which PATCH accepts, would change the network unexpectedly.
    body::query(uri.query(), &[])?;
    let name = reference(path)?;
    let spec = payload(body)?;
    app.call(|engine| Ok(engine.define_network(&name, &spec)?))
}

pub(super) async fn remove_network(State(app): State<App>, path: Reference, uri: Uri) -> ApiResult {
    let reference = reference(path)?;
    let force = flag(&uri, "force")?;
    app.call(|engine| {
        if let Some(exposer) = &app.exposer {
            exposer.vacate(&reference)?;
        }
        Ok(if force { engine.force_remove_network(&reference) } else { engine.remove_network(&reference) }?)
    })
}

pub(super) async fn connect(
    State(app): State<App>,
    caller: Extension<Caller>,
    path: Reference,
    body: Payload,
) -> ApiResult {
    let reference = reference(path)?;
    let request = payload::<ConnectRequest>(body)?;
    app.timed(StatusCode::CREATED, &app.metrics.attach, |engine| Ok(engine.connect_for(*caller, &reference, &request)?))
}

pub(super) async fn disconnect(
    State(app): State<App>,
    caller: Extension<Caller>,
    path: Reference,
    body: Payload,
) -> ApiResult {
    let reference = reference(path)?;
    let request = payload::<DisconnectRequest>(body)?;
    app.timed(StatusCode::OK, &app.metrics.detach, |engine| Ok(engine.disconnect_for(*caller, &reference, &request)?))
}

pub(super) async fn check_network(State(app): State<App>, path: Reference, body: Payload) -> ApiResult {
    let reference = reference(path)?;
    let request = payload::<CheckRequest>(body)?;
    app.call(|engine| Ok(engine.check_network(&reference, &request)?))
}

pub(super) async fn peers(State(app): State<App>, path: Reference) -> ApiResult {
    let reference = reference(path)?;
    app.call(|engine| Ok(engine.peers(&reference)?))
}

pub(super) async fn hosts(State(app): State<App>) -> ApiResult {
    app.call(|engine| {
        crate::diagnosis::doctor::audit_host_if_failing(&app);
        Ok(engine.hosts())
    })
}

pub(super) async fn remove_host(
    State(app): State<App>,
    caller: Extension<Caller>,
    path: Reference,
    uri: Uri,
) -> ApiResult {
    let reference = reference(path)?;
    let force = flag(&uri, "force")?;
    app.call(|_| removal::remove_host(&app, caller, &reference, force))
}

pub(super) async fn encryption(State(app): State<App>) -> ApiResult {
    app.call(|engine| Ok(engine.encryption().view()))
}

pub(super) async fn set_encryption(State(app): State<App>, body: Payload) -> ApiResult {
    let settings = payload::<EncryptionSettings>(body)?;
    app.call(|engine| Ok(engine.encryption().set_default(settings.default)?))
}

pub(super) async fn rotate_key(State(app): State<App>, uri: Uri) -> ApiResult {
    let force = flag(&uri, "force")?;
    app.call(|engine| Ok(engine.encryption().rotate_key(force)?))
}

pub(super) async fn endpoints(State(app): State<App>) -> ApiResult {
    app.call_redacted(|engine| Ok(engine.endpoints()))
}

pub(super) async fn update_endpoint(
    State(app): State<App>,
    caller: Extension<Caller>,
    path: Reference,
    body: Payload,
) -> ApiResult {
    let reference = reference(path)?;
    let update = payload::<EndpointUpdate>(body)?;
    app.call(|engine| Ok(engine.set_ready(*caller, &reference, update.ready)?))
}

pub(super) async fn names(State(app): State<App>) -> ApiResult {
    app.call_redacted(|engine| Ok(engine.names()))
}

pub(super) async fn sandboxes(State(app): State<App>) -> ApiResult {
    app.call(|engine| Ok(engine.sandboxes()))
}

pub(super) async fn create_sandbox(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    let request = payload::<SandboxRequest>(body)?;
    app.timed(StatusCode::CREATED, &app.metrics.attach, |engine| Ok(engine.create_sandbox(*caller, &request)?))
}

pub(super) async fn sandbox(State(app): State<App>, path: Reference) -> ApiResult {
    let reference = reference(path)?;
    app.call(|engine| Ok(engine.sandbox(&reference)?))
}

pub(super) async fn remove_sandbox(State(app): State<App>, caller: Extension<Caller>, path: Reference) -> ApiResult {
    let reference = reference(path)?;
    app.timed(StatusCode::OK, &app.metrics.detach, |engine| Ok(engine.remove_sandbox(*caller, &reference)?))
}

pub(super) async fn sandbox_exited(
    State(app): State<App>,
    caller: Extension<Caller>,
    path: Reference,
    body: Payload,
) -> ApiResult {
    let reference = reference(path)?;
    let report = payload::<ExitReport>(body)?;
    app.call(|engine| Ok(engine.sandbox_exited(*caller, &reference, &report)?))
}

pub(super) async fn parents(State(app): State<App>) -> ApiResult {
    app.call(|engine| Ok(engine.parents()?))
}

/// Exports the shared records for `trunkline store import`, because the embedded store is locked while the daemon runs.
pub(super) async fn records(State(app): State<App>) -> ApiResult {
    let mut lines = Vec::new();
    app.engine.export(&mut lines)?;
    Ok(response::ndjson(lines.into()))
}

pub(super) async fn metrics(State(app): State<App>, headers: HeaderMap) -> ApiResult {
    let format = Format::negotiate(&headers);
    doctor::audit_host_if_due(&app);
    let services = crate::diagnosis::topology::service_states(&app);
    let text = app.metrics.encode(&app.engine, app.membership.as_deref(), &services, format);
    let text = text.map_err(|_| ApiError::internal("failed to encode the metrics"))?;
    Ok(([(header::CONTENT_TYPE, format.content_type())], text).into_response())
}

pub(super) async fn gc(State(app): State<App>, uri: Uri) -> ApiResult {
    let dry_run = flag(&uri, "dry_run")?;
    app.call(|engine| Ok(engine.gc(dry_run)?))
}

pub(super) async fn exposed(State(app): State<App>) -> ApiResult {
    app.call(|_| Ok(app.exposer()?.list(COMMAND_TIMEOUT, &|hosts| app.idle_services(hosts))?))
}

pub(super) async fn expose(State(app): State<App>, body: Payload) -> ApiResult {
    app.call(|_| app.exposer()?.change(payload(body)?, COMMAND_TIMEOUT, &|hosts| app.idle_services(hosts)))
}
