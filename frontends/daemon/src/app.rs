//! The API's routes and their handlers.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use api::{MAX_BODY, path};
use axum::body::Bytes;
use axum::extract::rejection::{BytesRejection, PathRejection};
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, delete, get, patch, post};
use axum::{Extension, Router};
use engine::{Caller, Engine};
use model::encryption::EncryptionSettings;
use model::request::{CheckRequest, ConnectRequest, DisconnectRequest, EndpointUpdate, ExitReport, SandboxRequest};
use model::view::{Status, VersionView};
use model::{NetworkId, NetworkSpec};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::expose::Exposer;
use crate::gossip::Membership;
use crate::metrics::{Format, Latency, Metrics};
use crate::public::{self, Redact, StatusCache};
use crate::response::{ApiError, ApiResult};
use crate::{body, cluster, cni, doctor, events, removal, response};

/// State shared by all request handlers.
#[derive(Debug, Clone)]
pub(crate) struct App {
    pub(crate) engine: Arc<Engine>,
    /// The gossip membership, or `None` unless the store is an external one.
    pub(crate) membership: Option<Arc<Membership>>,
    /// The managed cluster, or `None` if the router is used without the daemon.
    pub(crate) managed: Option<Arc<cluster::Managed>>,
    /// The state of `trunkline expose`, or `None` if the router is used without the daemon.
    pub(crate) exposer: Option<Arc<Exposer>>,
    /// The lookups in Docker, or `None` if they are disabled.
    pub(crate) docker: Option<Arc<crate::docker::names::DockerNames>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) topology: Arc<crate::topology::Cache>,
    pub(crate) responders: Arc<Mutex<Responders>>,
    /// The status cache, which is set only on the public socket. When it is set, responses are redacted.
    pub(crate) public: Option<Arc<StatusCache>>,
    /// Becomes true on shutdown, which ends streaming responses.
    pub(crate) stopping: watch::Receiver<bool>,
}

/// The gateways and DNS servers that have responded to `check`, each with its network and role.
type Responders = BTreeSet<(NetworkId, &'static str, IpAddr)>;

pub(crate) type Reference = Result<Path<String>, PathRejection>;
pub(crate) type Payload = Result<Bytes, BytesRejection>;

/// Returns the API router for `engine`. Its handlers block, so serve it with [`crate::Server`]. Event streams end when
/// `stopping` becomes true.
pub fn router(engine: Arc<Engine>, stopping: watch::Receiver<bool>) -> Router {
    routes(App::new(engine, stopping))
}

/// Returns every path of the API with its handlers. A test compares this list with the OpenAPI document.
pub(crate) fn handlers() -> Vec<(&'static str, MethodRouter<App>)> {
    let mut handlers = vec![
        (path::OPENAPI, get(openapi)),
        (path::VERSION, get(version)),
        (path::STATUS, get(status)),
        (path::TOPOLOGY, get(crate::topology::current)),
        (path::VIEWER_TOKEN, post(crate::viewer::issue_token)),
        (path::NETWORKS, get(networks).post(create_network)),
        (path::PRUNE, post(prune_networks)),
        (path::NETWORK, get(network).patch(update_network).put(define_network).delete(remove_network)),
        (path::CONNECT, post(connect)),
        (path::DISCONNECT, post(disconnect)),
        (path::CHECK_NETWORK, post(check_network)),
        (path::CAPTURE, post(crate::capture::start)),
        (path::PEERS, get(peers)),
        (path::POLICIES, get(crate::policies::list).post(crate::policies::apply)),
        (path::REMOVE_POLICIES, post(crate::policies::remove)),
        (path::HOSTS, get(hosts)),
        (path::HOST, delete(remove_host)),
        (path::ENCRYPTION, get(encryption).put(set_encryption)),
        (path::ROTATE_KEY, post(rotate_key)),
        (path::ENDPOINTS, get(endpoints)),
        (path::ENDPOINT, patch(update_endpoint)),
        (path::EXPOSE, get(crate::expose::list).post(crate::expose::change)),
        (path::NAMES, get(names)),
        (path::SANDBOXES, get(sandboxes).post(create_sandbox)),
        (path::SANDBOX, get(sandbox).delete(remove_sandbox)),
        (path::EXITED, post(sandbox_exited)),
        (path::PARENTS, get(parents)),
        (path::EVENTS, get(events::stream)),
        (path::CHECK, post(doctor::check)),
        (path::CHECK_PEERS, post(doctor::check_peers)),
        (path::EXPLAIN, post(crate::explain::handle)),
        (path::GC, post(gc)),
        (path::EXPORT, get(records)),
        (path::METRICS, get(metrics)),
        (path::STATS, get(crate::stats::get)),
        (path::CNI, post(cni::call)),
    ];
    handlers.extend(cluster::handlers());
    handlers
}

pub(crate) fn routes(app: App) -> Router {
    let mut router = Router::new();
    for (path, handlers) in handlers() {
        router = router.route(path, handlers);
    }

    router
        .fallback(unknown_path)
        .method_not_allowed_fallback(wrong_method)
        .layer(DefaultBodyLimit::max(MAX_BODY))
        .with_state(app)
}

impl App {
    /// Creates the state for a standalone engine, without the parts that only the daemon has.
    pub(crate) fn new(engine: Arc<Engine>, stopping: watch::Receiver<bool>) -> Self {
        Self {
            engine,
            membership: None,
            managed: None,
            exposer: None,
            docker: None,
            metrics: Arc::default(),
            topology: Arc::default(),
            responders: Arc::default(),
            public: None,
            stopping,
        }
    }

    /// Returns whether this host has a shared store.
    pub(crate) fn is_clustered(&self) -> bool {
        self.engine.watched_revision().is_some()
    }

    /// Runs a privileged engine call and returns its result as JSON. The call blocks, and completes even if the client
    /// disconnects.
    pub(crate) fn call<T: Serialize>(&self, call: impl FnOnce(&Engine) -> Result<T, ApiError>) -> ApiResult {
        self.call_with_status(StatusCode::OK, call)
    }

    /// Runs a read-only engine call, and redacts the result if the request came from the public socket.
    fn call_redacted<T: Serialize + Redact>(&self, call: impl FnOnce(&Engine) -> Result<T, ApiError>) -> ApiResult {
        if self.public.is_none() {
            return self.call(call);
        }
        self.execute(StatusCode::OK, |engine| call(engine).map(Redact::redact))
    }

    /// Runs an attach or detach, and records its duration or its failure in the metrics.
    fn timed<T: Serialize>(
        &self,
        status: StatusCode,
        histogram: &Latency,
        call: impl FnOnce(&Engine) -> Result<T, ApiError>,
    ) -> ApiResult {
        let start = Instant::now();
        let response = self.call_with_status(status, call);
        if response.is_ok() {
            histogram.observe(start.elapsed());
        } else {
            self.metrics.failed.inc();
        }
        response
    }

    fn call_with_status<T: Serialize>(
        &self,
        status: StatusCode,
        call: impl FnOnce(&Engine) -> Result<T, ApiError>,
    ) -> ApiResult {
        if self.public.is_some() {
            return Err(public::permission_denied());
        }
        self.execute(status, call)
    }

    fn execute<T: Serialize>(
        &self,
        status: StatusCode,
        call: impl FnOnce(&Engine) -> Result<T, ApiError>,
    ) -> ApiResult {
        // A panic does not poison the engine's locks, so the daemon can keep serving requests.
        let outcome = catch_unwind(AssertUnwindSafe(|| call(&self.engine))).map_err(|_| {
            tracing::error!("request handler panicked");
            ApiError::internal("internal error; hint: check the daemon log, then run `trunkline check`")
        })?;
        outcome.map(|value| response::json(status, &value))
    }
}

pub(crate) fn reference(path: Reference) -> Result<String, ApiError> {
    path.map(|Path(reference)| reference).map_err(|error| ApiError::new(error.status(), error.body_text()))
}

/// Returns the request body, or an API error if it is too large or could not be read.
pub(crate) fn bytes(payload: Payload) -> Result<Bytes, ApiError> {
    payload.map_err(|error| match error.status() {
        StatusCode::PAYLOAD_TOO_LARGE => {
            ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, format!("request body exceeds the limit of {MAX_BODY} bytes"))
        }
        status => ApiError::new(status, error.body_text()),
    })
}

pub(crate) fn payload<T: DeserializeOwned>(payload: Payload) -> Result<T, ApiError> {
    let bytes = bytes(payload)?;
    body::parse(&bytes)
}

/// Reads the boolean query parameter `key`, and rejects all others.
pub(crate) fn flag(uri: &Uri, key: &'static str) -> Result<bool, ApiError> {
    let query = body::query(uri.query(), &[key])?;
    body::flag(&query, key)
}

pub(crate) async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], crate::openapi::DOCUMENT.as_str()).into_response()
}

pub(crate) async fn version(State(app): State<App>) -> ApiResult {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    app.call_redacted(|engine| Ok(VersionView { version, run_dir: Some(engine.run_dir().into()) }))
}

async fn status(State(app): State<App>) -> ApiResult {
    app.call(|engine| {
        let members = app.membership.as_ref().map(|m| m.members()).unwrap_or_default();
        doctor::audit(&app);
        Ok(Status { members, ..engine.status() })
    })
}

pub(crate) async fn networks(State(app): State<App>) -> ApiResult {
    app.call_redacted(|engine| Ok(engine.networks()))
}

async fn create_network(State(app): State<App>, uri: Uri, body: Payload) -> ApiResult {
    let dry_run = flag(&uri, "dry_run")?;
    let spec = payload::<NetworkSpec>(body)?;
    if dry_run {
        app.call(|engine| Ok(engine.plan_network(&spec)?))
    } else {
        app.call_with_status(StatusCode::CREATED, |engine| Ok(engine.create_network(&spec)?))
    }
}

async fn prune_networks(State(app): State<App>, uri: Uri) -> ApiResult {
    // Ignoring `dry_run`, which other routes accept, would remove networks unexpectedly.
    body::query(uri.query(), &[])?;
    app.call(|engine| Ok(engine.prune_networks()?))
}

pub(crate) async fn network(State(app): State<App>, path: Reference) -> ApiResult {
    let reference = reference(path)?;
    app.call_redacted(|engine| Ok(engine.network(&reference)?))
}

async fn update_network(State(app): State<App>, path: Reference, uri: Uri, body: Payload) -> ApiResult {
    let reference = reference(path)?;
    let dry_run = flag(&uri, "dry_run")?;
    let update = payload(body)?;
    app.call(|engine| Ok(engine.update_network(&reference, &update, dry_run)?))
}

async fn define_network(State(app): State<App>, path: Reference, uri: Uri, body: Payload) -> ApiResult {
    // Ignoring `dry_run`, which PATCH accepts, would change the network unexpectedly.
    body::query(uri.query(), &[])?;
    let name = reference(path)?;
    let spec = payload(body)?;
    app.call(|engine| Ok(engine.define_network(&name, &spec)?))
}

async fn remove_network(State(app): State<App>, path: Reference, uri: Uri) -> ApiResult {
    let reference = reference(path)?;
    let force = flag(&uri, "force")?;
    if force {
        app.call(|engine| Ok(engine.force_remove_network(&reference)?))
    } else {
        app.call(|engine| Ok(engine.remove_network(&reference)?))
    }
}

async fn connect(State(app): State<App>, caller: Extension<Caller>, path: Reference, body: Payload) -> ApiResult {
    let reference = reference(path)?;
    let request = payload::<ConnectRequest>(body)?;
    app.timed(StatusCode::CREATED, &app.metrics.attach, |engine| Ok(engine.connect_for(*caller, &reference, &request)?))
}

async fn disconnect(State(app): State<App>, caller: Extension<Caller>, path: Reference, body: Payload) -> ApiResult {
    let reference = reference(path)?;
    let request = payload::<DisconnectRequest>(body)?;
    app.timed(StatusCode::OK, &app.metrics.detach, |engine| {
        Ok(engine.disconnect_for(*caller, &reference, &request.target)?)
    })
}

async fn check_network(State(app): State<App>, path: Reference, body: Payload) -> ApiResult {
    let reference = reference(path)?;
    let request = payload::<CheckRequest>(body)?;
    app.call(|engine| Ok(engine.check_network(&reference, &request)?))
}

async fn peers(State(app): State<App>, path: Reference) -> ApiResult {
    let reference = reference(path)?;
    app.call(|engine| Ok(engine.peers(&reference)?))
}

async fn hosts(State(app): State<App>) -> ApiResult {
    app.call(|engine| Ok(engine.hosts()))
}

async fn remove_host(State(app): State<App>, caller: Extension<Caller>, path: Reference, uri: Uri) -> ApiResult {
    let reference = reference(path)?;
    let force = flag(&uri, "force")?;
    app.call(|_| removal::remove_host(&app, caller, &reference, force))
}

async fn encryption(State(app): State<App>) -> ApiResult {
    app.call(|engine| Ok(engine.encryption().view()))
}

async fn set_encryption(State(app): State<App>, body: Payload) -> ApiResult {
    let settings = payload::<EncryptionSettings>(body)?;
    app.call(|engine| Ok(engine.encryption().set_default(settings.default)?))
}

async fn rotate_key(State(app): State<App>, uri: Uri) -> ApiResult {
    let force = flag(&uri, "force")?;
    app.call(|engine| Ok(engine.encryption().rotate_key(force)?))
}

pub(crate) async fn endpoints(State(app): State<App>) -> ApiResult {
    app.call_redacted(|engine| Ok(engine.endpoints()))
}

async fn update_endpoint(
    State(app): State<App>,
    caller: Extension<Caller>,
    path: Reference,
    body: Payload,
) -> ApiResult {
    let reference = reference(path)?;
    let update = payload::<EndpointUpdate>(body)?;
    app.call(|engine| Ok(engine.set_ready(*caller, &reference, update.ready)?))
}

pub(crate) async fn names(State(app): State<App>) -> ApiResult {
    app.call_redacted(|engine| Ok(engine.names()))
}

async fn sandboxes(State(app): State<App>) -> ApiResult {
    app.call(|engine| Ok(engine.sandboxes()))
}

async fn create_sandbox(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    let request = payload::<SandboxRequest>(body)?;
    app.timed(StatusCode::CREATED, &app.metrics.attach, |engine| Ok(engine.create_sandbox(*caller, &request)?))
}

async fn sandbox(State(app): State<App>, path: Reference) -> ApiResult {
    let reference = reference(path)?;
    app.call(|engine| Ok(engine.sandbox(&reference)?))
}

async fn remove_sandbox(State(app): State<App>, caller: Extension<Caller>, path: Reference) -> ApiResult {
    let reference = reference(path)?;
    app.timed(StatusCode::OK, &app.metrics.detach, |engine| Ok(engine.remove_sandbox(*caller, &reference)?))
}

async fn sandbox_exited(
    State(app): State<App>,
    caller: Extension<Caller>,
    path: Reference,
    body: Payload,
) -> ApiResult {
    let reference = reference(path)?;
    let report = payload::<ExitReport>(body)?;
    app.call(|engine| Ok(engine.sandbox_exited(*caller, &reference, &report)?))
}

async fn parents(State(app): State<App>) -> ApiResult {
    app.call(|engine| Ok(engine.parents()?))
}

/// Exports the shared records for `trunkline store import`, because the embedded store is locked while the daemon runs.
async fn records(State(app): State<App>) -> ApiResult {
    let mut lines = Vec::new();
    app.engine.export(&mut lines)?;
    Ok(response::ndjson(lines.into()))
}

pub(crate) async fn metrics(State(app): State<App>, headers: HeaderMap) -> ApiResult {
    let format = Format::negotiate(&headers);
    doctor::audit_host_if_due(&app);
    let text = app.metrics.encode(&app.engine, app.membership.as_deref(), format);
    let text = text.map_err(|_| ApiError::internal("failed to encode the metrics"))?;
    Ok(([(header::CONTENT_TYPE, format.content_type())], text).into_response())
}

async fn gc(State(app): State<App>, uri: Uri) -> ApiResult {
    let dry_run = flag(&uri, "dry_run")?;
    app.call(|engine| Ok(engine.gc(dry_run)?))
}

async fn unknown_path(uri: Uri) -> ApiError {
    ApiError::new(
        StatusCode::NOT_FOUND,
        format!("path {} not found; hint: GET /v1/openapi.json lists all API routes", uri.path()),
    )
}

async fn wrong_method(method: Method, uri: Uri) -> ApiError {
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, format!("method {method} is not allowed for {}", uri.path()))
}
