//! The socket for rootless Podman, which every local user can open. It has three of the API's routes.

use api::path;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Extension, Router};
use engine::Caller;
use model::request::{ConnectRequest, DisconnectRequest};
use model::rootless::Account;
use serde::de::DeserializeOwned;

use crate::app::App;
use crate::http::extract;
use crate::http::extract::{Payload, Reference};
use crate::http::redact::Redact;
use crate::http::response::{ApiError, ApiResult};
use crate::system::listen;
use crate::system::listen::Socket;
use crate::{Config, Error};

/// The maximum size of a request's body, in bytes. Podman's have about 600.
const MAX_BODY: usize = 16 << 10;

/// Looks up a user by ID.
pub(crate) type Accounts = fn(u32) -> Result<Account, ApiError>;

/// Creates the socket if the host has grants, or else removes one that an earlier daemon left.
pub(crate) fn bind(config: &Config) -> Result<Option<Socket>, Error> {
    let path = config.run_dir.join(api::ROOTLESS_SOCKET);
    if config.rootless.is_empty() {
        listen::remove_stale(&path, listen::ensure_not_in_use)?;
        return Ok(None);
    }
    listen::bind(&path, listen::WORLD_MODE).map(Some)
}

pub(crate) fn routes(app: App, accounts: Accounts) -> Router {
    let denied =
        async || ApiError::new(StatusCode::FORBIDDEN, "permission denied: this socket serves only rootless Podman");
    Router::new()
        .route(path::NETWORK, get(network))
        .route(path::CONNECT, post(connect))
        .route(path::DISCONNECT, post(disconnect))
        .fallback(denied)
        .method_not_allowed_fallback(denied)
        .layer(DefaultBodyLimit::max(MAX_BODY))
        .with_state((app, accounts))
}

type Served = State<(App, Accounts)>;

fn small_payload<T: DeserializeOwned>(body: Payload) -> Result<T, ApiError> {
    extract::payload(body).map_err(|error| match error.status {
        StatusCode::PAYLOAD_TOO_LARGE => ApiError::new(error.status, format!("request body exceeds {MAX_BODY} bytes")),
        _ => error,
    })
}

async fn network(State((app, accounts)): Served, caller: Extension<Caller>, path: Reference) -> ApiResult {
    let name = extract::reference(path)?;
    let account = accounts(caller.uid)?;
    app.call(|engine| Ok(engine.rootless(&account).network(&name)?.redact()))
}

async fn connect(
    State((app, accounts)): Served,
    caller: Extension<Caller>,
    path: Reference,
    body: Payload,
) -> ApiResult {
    let name = extract::reference(path)?;
    let request = small_payload::<ConnectRequest>(body)?;
    let account = accounts(caller.uid)?;
    app.call(|engine| Ok(engine.rootless(&account).connect(&name, &request)?))
}

async fn disconnect(State((app, _)): Served, caller: Extension<Caller>, path: Reference, body: Payload) -> ApiResult {
    let name = extract::reference(path)?;
    let request = small_payload::<DisconnectRequest>(body)?;
    let account = Account { uid: caller.uid, ..Account::default() };
    app.call(|engine| Ok(engine.rootless(&account).disconnect(&name, &request)?))
}
