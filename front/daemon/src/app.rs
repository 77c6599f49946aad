//! The routes: parse, call the engine, answer.

use crate::answer::{Failure, json};
use crate::gossip::Membership;
use crate::metrics::{Histogram, Metrics};
use crate::public::{self, LastStatus, Public};
use crate::{body, checks, cni, events, export};
use api::{MAX_BODY, path};
use axum::body::Bytes;
use axum::extract::rejection::{BytesRejection, PathRejection};
use axum::extract::{DefaultBodyLimit, Path, RawQuery, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, delete, get, post};
use axum::{Extension, Router};
use engine::{Caller, Engine};
use model::NetworkSpec;
use model::request::{CheckRequest, ConnectRequest, DisconnectRequest, ExitReport, SandboxRequest};
use model::view::{Status, VersionView};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use tokio::sync::watch;

/// What every route has at hand.
#[derive(Debug, Clone)]
pub(crate) struct App {
    pub(crate) engine: Arc<Engine>,
    /// The gossip, where there is any.
    pub(crate) membership: Option<Arc<Membership>>,
    pub(crate) metrics: Arc<Metrics>,
    /// On the socket that is open to everybody; none on the API's own.
    pub(crate) public: Option<Arc<LastStatus>>,
    /// Turns true when the daemon stops: answers without an end must end.
    pub(crate) stopping: watch::Receiver<bool>,
}

type Answer = Result<Response, Failure>;
type Reference = Result<Path<String>, PathRejection>;
pub(crate) type Payload = Result<Bytes, BytesRejection>;

/// The API of `engine`, for [`crate::Server`]. Its calls block the thread that they are made on. Streams end when
/// `stopping` turns true.
pub fn router(engine: Arc<Engine>, stopping: watch::Receiver<bool>) -> Router {
    routes(App { engine, membership: None, metrics: Arc::default(), public: None, stopping })
}

/// Returns every path of the API with its handlers. A test compares this list with the OpenAPI document.
pub(crate) fn handlers() -> Vec<(&'static str, MethodRouter<App>)> {
    vec![
        (path::OPENAPI, get(openapi)),
        (path::VERSION, get(version)),
        (path::STATUS, get(status)),
        (path::NETWORKS, get(networks).post(create_network)),
        (path::PRUNE, post(prune_networks)),
        (path::NETWORK, get(network).delete(remove_network)),
        (path::CONNECT, post(connect)),
        (path::DISCONNECT, post(disconnect)),
        (path::CHECK_NETWORK, post(check_network)),
        (path::PEERS, get(peers)),
        (path::HOSTS, get(hosts)),
        (path::HOST, delete(remove_host)),
        (path::ENDPOINTS, get(endpoints)),
        (path::NAMES, get(names)),
        (path::SANDBOXES, get(sandboxes).post(create_sandbox)),
        (path::SANDBOX, get(sandbox).delete(remove_sandbox)),
        (path::EXITED, post(sandbox_exited)),
        (path::PARENTS, get(parents)),
        (path::EVENTS, get(events::stream)),
        (path::CHECK, post(check)),
        (path::CHECK_PEERS, post(check_peers)),
        (path::GC, post(gc)),
        (path::EXPORT, get(records)),
        (path::METRICS, get(metrics)),
        (path::CNI, post(cni::call)),
    ]
}

pub(crate) fn routes(app: App) -> Router {
    handlers()
        .into_iter()
        .fold(Router::new(), |router, (path, handlers)| router.route(path, handlers))
        .fallback(unknown_path)
        .method_not_allowed_fallback(wrong_method)
        .layer(DefaultBodyLimit::max(MAX_BODY))
        .with_state(app)
}

impl App {
    /// Calls the engine, which may wait for kernel and disk: the thread is its connection's own (`serve`).
    /// Once begun the call is carried through, even if the client goes away.
    fn call<T: Serialize>(&self, call: impl FnOnce(&Engine) -> Result<T, Failure>) -> Answer {
        self.call_as(StatusCode::OK, call)
    }

    /// The same for what is for everybody, in part at least.
    fn show<T: Serialize + Public>(&self, call: impl FnOnce(&Engine) -> Result<T, Failure>) -> Answer {
        if self.public.is_none() {
            return self.call(call);
        }
        self.carry_out(StatusCode::OK, |engine| call(engine).map(Public::public))
    }

    /// The same for a call that attaches or detaches: its time is measured.
    fn timed<T: Serialize>(
        &self,
        status: StatusCode,
        times: fn(&Metrics) -> &Histogram,
        call: impl FnOnce(&Engine) -> Result<T, Failure>,
    ) -> Answer {
        let begun = Instant::now();
        let answer = self.call_as(status, call);
        match &answer {
            Ok(_) => times(&self.metrics).observe(begun.elapsed()),
            Err(_) => drop(self.metrics.failed.fetch_add(1, Ordering::Relaxed)),
        }
        answer
    }

    fn call_as<T: Serialize>(&self, status: StatusCode, call: impl FnOnce(&Engine) -> Result<T, Failure>) -> Answer {
        match self.public {
            Some(_) => Err(public::refused()),
            None => self.carry_out(status, call),
        }
    }

    fn carry_out<T: Serialize>(&self, status: StatusCode, call: impl FnOnce(&Engine) -> Result<T, Failure>) -> Answer {
        // The engine's locks outlive a panic (`PoisonError::into_inner`), and so may the connection.
        match catch_unwind(AssertUnwindSafe(|| call(&self.engine))) {
            Ok(Ok(value)) => Ok(json(status, &value)),
            Ok(Err(failure)) => Err(failure),
            Err(_) => {
                tracing::error!("request handler panicked");
                Err(Failure::new(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    "internal error; hint: check the daemon log, then run `trunkline check`",
                ))
            }
        }
    }
}

/// The metrics alone, for a listener that anybody may reach.
pub(crate) fn metrics_only(app: App) -> Router {
    Router::new()
        .route(path::METRICS, get(metrics))
        .fallback(async || {
            Failure::new(StatusCode::NOT_FOUND, format!("not found; hint: this port serves only {}", path::METRICS))
        })
        .with_state(app)
}

fn reference(path: Reference) -> Result<String, Failure> {
    path.map(|Path(reference)| reference).map_err(|error| Failure::new(error.status(), error.body_text()))
}

/// A request's body, whole.
pub(crate) fn bytes(payload: Payload) -> Result<Bytes, Failure> {
    payload.map_err(|error| match error.status() {
        StatusCode::PAYLOAD_TOO_LARGE => {
            Failure::new(StatusCode::PAYLOAD_TOO_LARGE, format!("request body exceeds the limit of {MAX_BODY} bytes"))
        }
        status => Failure::new(status, error.body_text()),
    })
}

fn payload<T: DeserializeOwned>(payload: Payload) -> Result<T, Failure> {
    body::parse(&bytes(payload)?)
}

fn dry_run(query: Option<&str>) -> Result<bool, Failure> {
    body::switch(&body::query(query, &["dry_run"])?, "dry_run")
}

pub(crate) async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], crate::openapi::DOCUMENT.as_str()).into_response()
}

pub(crate) async fn version(State(app): State<App>) -> Answer {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    app.show(|engine| Ok(VersionView { version, run_dir: Some(engine.run_dir().into()) }))
}

async fn status(State(app): State<App>) -> Answer {
    app.call(|engine| {
        let members = app.membership.as_ref().map(|m| m.members()).unwrap_or_default();
        Ok(Status { members, ..engine.status() })
    })
}

pub(crate) async fn networks(State(app): State<App>) -> Answer {
    app.show(|engine| Ok(engine.networks()))
}

async fn create_network(State(app): State<App>, RawQuery(query): RawQuery, body: Payload) -> Answer {
    let (dry_run, spec) = (dry_run(query.as_deref())?, payload::<NetworkSpec>(body)?);
    if dry_run {
        app.call(|engine| Ok(engine.plan_network(&spec)?))
    } else {
        app.call_as(StatusCode::CREATED, |engine| Ok(engine.create_network(&spec)?))
    }
}

async fn prune_networks(State(app): State<App>, RawQuery(query): RawQuery) -> Answer {
    // Ignoring `dry_run`, which other routes accept, would remove networks unexpectedly.
    body::query(query.as_deref(), &[])?;
    app.call(|engine| Ok(engine.prune_networks()?))
}

pub(crate) async fn network(State(app): State<App>, path: Reference) -> Answer {
    let reference = reference(path)?;
    app.show(|engine| Ok(engine.network(&reference)?))
}

async fn remove_network(State(app): State<App>, path: Reference, RawQuery(query): RawQuery) -> Answer {
    let (reference, query) = (reference(path)?, body::query(query.as_deref(), &["force"])?);
    let force = body::switch(&query, "force")?;
    app.call(|engine| match force {
        true => Ok(engine.force_remove_network(&reference)?),
        false => Ok(engine.remove_network(&reference)?),
    })
}

async fn connect(State(app): State<App>, by: Extension<Caller>, path: Reference, body: Payload) -> Answer {
    let (reference, request) = (reference(path)?, payload::<ConnectRequest>(body)?);
    let call = |engine: &Engine| Ok(engine.connect_for(*by, &reference, &request)?);
    app.timed(StatusCode::CREATED, |m| &m.attach, call)
}

async fn disconnect(State(app): State<App>, by: Extension<Caller>, path: Reference, body: Payload) -> Answer {
    let (reference, request) = (reference(path)?, payload::<DisconnectRequest>(body)?);
    let call = |engine: &Engine| Ok(engine.disconnect_for(*by, &reference, &request.target)?);
    app.timed(StatusCode::OK, |m| &m.detach, call)
}

async fn check_network(State(app): State<App>, path: Reference, body: Payload) -> Answer {
    let (reference, request) = (reference(path)?, payload::<CheckRequest>(body)?);
    app.call(|engine| Ok(engine.check_network(&reference, &request)?))
}

async fn peers(State(app): State<App>, path: Reference) -> Answer {
    let reference = reference(path)?;
    app.call(|engine| Ok(engine.peers(&reference)?))
}

async fn hosts(State(app): State<App>) -> Answer {
    app.call(|engine| Ok(engine.hosts()))
}

async fn remove_host(State(app): State<App>, path: Reference, RawQuery(query): RawQuery) -> Answer {
    let (reference, query) = (reference(path)?, body::query(query.as_deref(), &["force"])?);
    let force = body::switch(&query, "force")?;
    app.call(|engine| {
        let removed = match force {
            true => engine.force_remove_host(&reference)?,
            false => engine.remove_host(&reference)?,
        };
        if let Some(membership) = &app.membership {
            membership.forget(&removed.name);
        }
        Ok(removed)
    })
}

pub(crate) async fn endpoints(State(app): State<App>) -> Answer {
    app.show(|engine| Ok(engine.endpoints()))
}

pub(crate) async fn names(State(app): State<App>) -> Answer {
    app.show(|engine| Ok(engine.names()))
}

async fn sandboxes(State(app): State<App>) -> Answer {
    app.call(|engine| Ok(engine.sandboxes()))
}

async fn create_sandbox(State(app): State<App>, by: Extension<Caller>, body: Payload) -> Answer {
    let request = payload::<SandboxRequest>(body)?;
    let call = |engine: &Engine| Ok(engine.create_sandbox(*by, &request)?);
    app.timed(StatusCode::CREATED, |m| &m.attach, call)
}

async fn sandbox(State(app): State<App>, path: Reference) -> Answer {
    let reference = reference(path)?;
    app.call(|engine| Ok(engine.sandbox(&reference)?))
}

async fn remove_sandbox(State(app): State<App>, by: Extension<Caller>, path: Reference) -> Answer {
    let reference = reference(path)?;
    let call = |engine: &Engine| Ok(engine.remove_sandbox(*by, &reference)?);
    app.timed(StatusCode::OK, |m| &m.detach, call)
}

async fn sandbox_exited(State(app): State<App>, by: Extension<Caller>, path: Reference, body: Payload) -> Answer {
    let (reference, report) = (reference(path)?, payload::<ExitReport>(body)?);
    app.call(|engine| Ok(engine.sandbox_exited(*by, &reference, &report)?))
}

async fn parents(State(app): State<App>) -> Answer {
    app.call(|engine| Ok(engine.parents()?))
}

async fn check(State(app): State<App>) -> Answer {
    app.call(|engine| Ok(engine.check()?))
}

async fn check_peers(State(app): State<App>) -> Answer {
    app.call(|engine| checks::peers(engine, app.membership.as_deref()))
}

async fn records(State(app): State<App>) -> Answer {
    export::records(&app.engine)
}

pub(crate) async fn metrics(State(app): State<App>) -> Response {
    let text = app.metrics.write(&app.engine, app.membership.as_deref());
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

async fn gc(State(app): State<App>, RawQuery(query): RawQuery) -> Answer {
    let dry_run = dry_run(query.as_deref())?;
    app.call(|engine| Ok(engine.gc(dry_run)?))
}

async fn unknown_path(uri: Uri) -> Failure {
    Failure::new(
        StatusCode::NOT_FOUND,
        format!("path {} not found; hint: GET /v1/openapi.json lists all API routes", uri.path()),
    )
}

async fn wrong_method(method: Method, uri: Uri) -> Failure {
    Failure::new(StatusCode::METHOD_NOT_ALLOWED, format!("method {method} is not allowed for {}", uri.path()))
}
