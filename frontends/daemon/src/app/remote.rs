//! Typed queries to the hosts of the cluster.
//!
//! To add one, implement [`Query`] and list it in `routes::queries`. A query to this host runs directly, so callers
//! need no special case for it or for a standalone daemon. All functions block. `cluster::Queries` is the transport.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;
use std::{io, thread};

use axum::http::StatusCode;
use cluster::Sink;
use model::view::{HostState, HostView};
use model::{ErrorCode, HostId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::app::App;
use crate::http::response::ApiError;

/// A request that any host of the cluster can send. Its handler must validate it, and may run twice.
pub(crate) trait Query: Serialize + DeserializeOwned + Sync {
    /// The name on the wire. An incompatible change needs a new name.
    const NAME: &'static str;
    type Response: Serialize + DeserializeOwned + Send;

    /// Handles the query on the target host.
    fn handle(self, app: &App, incoming: &mut Incoming<'_>) -> Result<Self::Response, ApiError>;
}

/// The caller of a query.
pub(crate) struct Incoming<'a> {
    pub(crate) host: Option<&'a str>,
    pub(crate) sink: Sink<'a>,
}

impl Incoming<'_> {
    /// Returns the ID of the authenticated host that sent the query, or `None` if it is this host.
    pub(crate) fn host(&self) -> Option<&str> {
        self.host
    }

    /// Sends a chunk to the caller of [`stream`]. Fails once the caller has disconnected or lost its access.
    pub(crate) fn send(&mut self, chunk: &[u8]) -> io::Result<()> {
        (self.sink)(chunk)
    }
}

/// A host and its response.
pub(crate) type HostResult<Q> = (HostView, Result<<Q as Query>::Response, ApiError>);

/// Sends a query to one host, and passes the chunks that it streams to `sink`. Fails if the host is silent for
/// `idle_timeout`, so a handler with nothing to send must send empty chunks.
pub(crate) fn stream<Q: Query>(
    app: &App,
    host: &HostView,
    query: &Q,
    idle_timeout: Duration,
    sink: Sink<'_>,
) -> Result<Q::Response, ApiError> {
    send(app, host, query, idle_timeout, Some(sink))
}

/// Sends a query to `hosts` concurrently, and returns their results in the same order. `timeout` does not apply
/// to this host, whose handler runs to completion.
pub(crate) fn call_each<Q: Query>(app: &App, hosts: Vec<HostView>, query: &Q, timeout: Duration) -> Vec<HostResult<Q>> {
    let results: Vec<_> = thread::scope(|scope| {
        let mut threads = Vec::new();
        for host in &hosts {
            let builder = thread::Builder::new().name("query".into());
            threads.push(builder.spawn_scoped(scope, move || call_unless_failed(app, host, query, timeout)));
        }

        let failed = || ApiError::internal("failed to run a query's thread");
        threads.into_iter().map(|thread| thread.map_err(|_| failed())?.join().map_err(|_| failed())?).collect()
    });
    hosts.into_iter().zip(results).collect()
}

fn call_unless_failed<Q: Query>(
    app: &App,
    host: &HostView,
    query: &Q,
    timeout: Duration,
) -> Result<Q::Response, ApiError> {
    // Otherwise, every poll would wait for the timeout until the host is removed.
    if matches!(host.status, HostState::Failed | HostState::Stopped) && !host.this {
        let state = if host.status == HostState::Failed { "is unreachable from here" } else { "is shut down" };
        let message = format!("host {} {state}; hint: check `trunkline host ls`", host.name);
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message).with_code(ErrorCode::ClusterUnreachable));
    }
    send(app, host, query, timeout, None)
}

fn not_found(id: &HostId) -> ApiError {
    let message = format!("host {} not found; hint: list hosts with `trunkline host ls`", id.short());
    ApiError::new(StatusCode::NOT_FOUND, message).with_code(ErrorCode::HostNotFound)
}

fn send<Q: Query>(
    app: &App,
    host: &HostView,
    query: &Q,
    timeout: Duration,
    sink: Option<Sink<'_>>,
) -> Result<Q::Response, ApiError> {
    let body = encode(query)?;
    if host.this {
        let mut forward = sink;
        let mut sink = |chunk: &[u8]| match &mut forward {
            Some(forward) => forward(chunk),
            None => Err(io::ErrorKind::Unsupported.into()),
        };
        return run::<Q>(app, &body, &mut Incoming { host: None, sink: &mut sink });
    }

    let queries = app.managed.as_ref().and_then(|managed| managed.cluster.queries());
    let response = queries.ok_or_else(|| not_found(&host.id))?.call(&host.id, Q::NAME, &body, timeout, sink)?;
    serde_json::from_slice(&response).map_err(|_| {
        let hint = "run the same version of Trunkline on both hosts";
        let message = format!("host {} sent an invalid response to the {} query; hint: {hint}", host.name, Q::NAME);
        ApiError::new(StatusCode::BAD_GATEWAY, message).with_code(ErrorCode::InvalidResponse)
    })
}

/// Parses and handles a query.
pub(crate) fn run<Q: Query>(app: &App, body: &[u8], incoming: &mut Incoming<'_>) -> Result<Q::Response, ApiError> {
    let query: Q = serde_json::from_slice(body)
        .map_err(|error| ApiError::invalid(format!("invalid {} query: {error}", Q::NAME)))?;

    // A panic does not poison the engine's locks, so the daemon can keep serving requests.
    catch_unwind(AssertUnwindSafe(|| query.handle(app, incoming))).unwrap_or_else(|_| {
        tracing::error!(query = Q::NAME, "query handler panicked");
        Err(ApiError::internal("internal error; hint: check the daemon log"))
    })
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, ApiError> {
    serde_json::to_vec(value).map_err(|error| ApiError::internal(format!("failed to encode JSON: {error}")))
}
