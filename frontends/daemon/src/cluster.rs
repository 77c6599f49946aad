//! The API of a managed cluster. Every route requires root, because tokens and backups give access to other hosts.

use crate::app::{App, Payload, bytes};
use crate::config::{Config, Setting, parse_advertise};
use crate::response::{ApiError, json};
use crate::{Error, body, vtep};
use ::cluster::{Advertised, Cluster, ManagedStore, STORE_PORT, Token};
use api::path;
use axum::Extension;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{MethodRouter, delete, get, post};
use engine::Caller;
use kernel::Kernel;
use model::ErrorCode;
use model::cluster::{InitRequest, JoinRequest, LeaveRequest, RecoverRequest};
use serde::de::DeserializeOwned;
use std::net::IpAddr;
use std::sync::Arc;

type ApiResult = Result<Response, ApiError>;

/// The cluster, and what is needed to choose this host's address in it.
pub(crate) struct Managed {
    pub(crate) cluster: Cluster,
    /// The configuration as it was loaded, without the settings of a managed cluster.
    pub(crate) config: Config,
    pub(crate) kernel: Arc<dyn Kernel>,
}

impl std::fmt::Debug for Managed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.cluster.fmt(f)
    }
}

impl Managed {
    /// Returns the configuration with which the engine uses a managed store.
    pub(crate) fn configure(&self, store: &ManagedStore) -> Config {
        let mut config = self.config.clone();
        config.store.address = store.address.clone();
        // The daemon must still start after the host has been renumbered, so that it can leave or recover.
        let is_usable = |saved: &Setting<_>| {
            let resolved = vtep::resolve_advertise(saved, &*self.kernel);
            resolved.inspect_err(|error| tracing::warn!(%error, "detecting this host's address instead")).is_ok()
        };
        let saved = || store.advertise.as_deref().and_then(|choice| choice_setting(choice).ok()).filter(is_usable);
        config.advertise = config.advertise.or_else(saved);
        config
    }

    /// Chooses this host's address: the operator's `choice`, the configured one, or the one that reaches `peers`.
    fn advertised(&self, choice: Option<&str>, peers: &[IpAddr]) -> Result<Advertised, ApiError> {
        let resolve = |setting: &Setting<_>| vtep::resolve_advertise(setting, &*self.kernel);
        let chosen = choice.map(|choice| resolve(&choice_setting(choice)?)).transpose()?;
        let address = match (chosen, self.config.advertise.as_ref().map(resolve).transpose()?) {
            (Some(chosen), Some(configured)) if chosen != configured => {
                let message = format!("the daemon is configured to advertise {configured}; hint: omit --advertise");
                return Err(ApiError::invalid(message).with_code(ErrorCode::InvalidConfig));
            }
            (Some(address), _) | (_, Some(address)) => address,
            (None, None) => {
                let peers: Vec<_> = peers.iter().map(|peer| (peer.to_string(), STORE_PORT)).collect();
                vtep::detect(&peers).map_or_else(|| vtep::only_address(&*self.kernel), Ok)?
            }
        };
        Ok(Advertised { address, choice: choice.map(str::to_owned) })
    }
}

fn choice_setting(choice: &str) -> Result<Setting<crate::config::Advertise>, Error> {
    let place = "the cluster command";
    let value = parse_advertise(choice).map_err(|reason| crate::config::setting("advertise", place, reason))?;
    Ok(Setting { value, place: place.to_owned() })
}

impl From<::cluster::Error> for ApiError {
    fn from(error: ::cluster::Error) -> Self {
        use ErrorCode::*;

        let status = match error.code {
            InvalidArgument | InvalidRequest | InvalidToken => StatusCode::BAD_REQUEST,
            PermissionDenied => StatusCode::FORBIDDEN,
            HostNotFound | EndpointNotFound | NetworkNotFound => StatusCode::NOT_FOUND,
            Busy | ClusterUnreachable | LimitExceeded | StoreUnreachable => StatusCode::SERVICE_UNAVAILABLE,
            Internal | IoError => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::CONFLICT,
        };
        Self { status, message: error.message, code: error.code }
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        Self::invalid(error.to_string()).with_code(error.code())
    }
}

pub(crate) fn handlers() -> [(&'static str, MethodRouter<App>); 9] {
    [
        (path::CLUSTER, get(status)),
        (path::CLUSTER_INIT, post(init)),
        (path::CLUSTER_JOIN, post(join)),
        (path::CLUSTER_LEAVE, post(leave)),
        (path::CLUSTER_RECOVER, post(recover)),
        (path::CLUSTER_TOKENS, get(tokens).post(token)),
        (path::CLUSTER_TOKEN, delete(revoke_token)),
        (path::CLUSTER_BACKUP, get(backup)),
        (path::CLUSTER_HOST, delete(remove)),
    ]
}

fn authorize(app: &App, caller: Extension<Caller>) -> Result<&Managed, ApiError> {
    if !caller.is_root() {
        let message = "permission denied: cluster commands require root; hint: run the command with sudo";
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }
    let unsupported = || ApiError::invalid("this server does not manage a cluster").with_code(ErrorCode::Unsupported);
    app.managed.as_deref().ok_or_else(unsupported)
}

fn parse<T: DeserializeOwned>(payload: Payload) -> Result<T, ApiError> {
    body::parse(&bytes(payload)?)
}

async fn status(State(app): State<App>, caller: Extension<Caller>) -> ApiResult {
    Ok(json(StatusCode::OK, &authorize(&app, caller)?.cluster.status(&app.engine)))
}

async fn init(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    let (managed, request) = (authorize(&app, caller)?, parse::<InitRequest>(body)?);
    let advertised = managed.advertised(request.advertise.as_deref(), &[])?;
    Ok(json(StatusCode::ACCEPTED, &managed.cluster.init(advertised, request.cert_expiry_seconds)?))
}

async fn join(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    let (managed, request) = (authorize(&app, caller)?, parse::<JoinRequest>(body)?);
    let token: Token = request.token.parse()?;
    let advertised = managed.advertised(request.advertise.as_deref(), token.addresses())?;
    Ok(json(StatusCode::ACCEPTED, &managed.cluster.join(&token, advertised)?))
}

async fn leave(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    let (managed, request) = (authorize(&app, caller)?, parse::<LeaveRequest>(body)?);
    Ok(json(StatusCode::ACCEPTED, &managed.cluster.leave(request.force)?))
}

async fn recover(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    let (managed, request) = (authorize(&app, caller)?, parse::<RecoverRequest>(body)?);
    // The route to this host's own address selects that address.
    let advertised = managed.advertised(request.advertise.as_deref(), app.engine.vtep().as_slice())?;
    Ok(json(StatusCode::ACCEPTED, &managed.cluster.recover(&request, advertised)?))
}

async fn token(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    Ok(json(StatusCode::CREATED, &authorize(&app, caller)?.cluster.token(&parse(body)?)?))
}

async fn tokens(State(app): State<App>, caller: Extension<Caller>) -> ApiResult {
    Ok(json(StatusCode::OK, &authorize(&app, caller)?.cluster.tokens()?))
}

async fn revoke_token(
    State(app): State<App>,
    caller: Extension<Caller>,
    path: Result<Path<String>, PathRejection>,
) -> ApiResult {
    let Path(id) = path.map_err(|error| ApiError::new(error.status(), error.body_text()))?;
    Ok(json(StatusCode::OK, &authorize(&app, caller)?.cluster.revoke_token(&id)?))
}

async fn backup(State(app): State<App>, caller: Extension<Caller>) -> ApiResult {
    Ok(json(StatusCode::OK, &authorize(&app, caller)?.cluster.backup()?))
}

async fn remove(
    State(app): State<App>,
    caller: Extension<Caller>,
    path: Result<Path<String>, PathRejection>,
    RawQuery(query): RawQuery,
) -> ApiResult {
    let Path(reference) = path.map_err(|error| ApiError::new(error.status(), error.body_text()))?;
    let force = body::flag(&body::query(query.as_deref(), &["force"])?, "force")?;
    Ok(json(StatusCode::OK, &authorize(&app, caller)?.cluster.remove(&reference, force)?))
}
