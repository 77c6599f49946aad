//! The API of a managed cluster. Every route requires root, because tokens and backups give access to other hosts.

use std::net::IpAddr;

use ::cluster::Token;
use api::path;
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{MethodRouter, delete, get, post};
use engine::Caller;
use model::ErrorCode;
use model::cluster::{InitRequest, JoinRequest, LeaveRequest, Outcome, RecoverRequest};

use crate::app::App;
use crate::cluster::{Managed, vtep};
use crate::http::extract::{Payload, Reference};
use crate::http::response::{ApiError, ApiResult};
use crate::http::{extract, response};

pub(crate) fn handlers() -> [(&'static str, MethodRouter<App>); 8] {
    [
        (path::CLUSTER, get(status)),
        (path::CLUSTER_INIT, post(init)),
        (path::CLUSTER_JOIN, post(join)),
        (path::CLUSTER_LEAVE, post(leave)),
        (path::CLUSTER_RECOVER, post(recover)),
        (path::CLUSTER_TOKENS, get(tokens).post(token)),
        (path::CLUSTER_TOKEN, delete(revoke_token)),
        (path::CLUSTER_BACKUP, get(backup)),
    ]
}

pub(crate) fn authorize(app: &App, caller: Extension<Caller>) -> Result<&Managed, ApiError> {
    if !caller.is_root() {
        let message = "permission denied: cluster commands require root; hint: run the command with sudo";
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }

    app.managed
        .as_deref()
        .ok_or_else(|| ApiError::invalid("this server does not manage a cluster").with_code(ErrorCode::Unsupported))
}

async fn status(State(app): State<App>, caller: Extension<Caller>) -> ApiResult {
    let managed = authorize(&app, caller)?;
    crate::diagnosis::doctor::audit_host_if_failing(&app);
    Ok(response::json(StatusCode::OK, &managed.cluster.status(&app.engine)))
}

async fn init(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    let managed = authorize(&app, caller)?;
    let request = extract::payload::<InitRequest>(body)?;
    let choice = request.advertise.as_deref();
    let chosen = choice.map(|choice| managed.choose_address(Some(choice), &[])).transpose()?;
    if managed.cluster.is_initialized(&request, chosen.map(|address| address.advertised))? {
        return Ok(response::json(StatusCode::ACCEPTED, &Outcome::default()));
    }
    managed.with_address(&app.engine, choice, &[], |own| managed.cluster.init(&request, own))
}

async fn join(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    let managed = authorize(&app, caller)?;
    let request = extract::payload::<JoinRequest>(body)?;
    let token: Token = request.token.parse()?;
    managed.with_address(&app.engine, request.advertise.as_deref(), token.addresses(), |own| {
        managed.cluster.join(&token, own)
    })
}

async fn leave(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    let managed = authorize(&app, caller)?;
    let request = extract::payload::<LeaveRequest>(body)?;
    let outcome = managed.cluster.leave(request.force)?;
    Ok(response::json(StatusCode::ACCEPTED, &outcome))
}

async fn recover(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    let managed = authorize(&app, caller)?;
    let request = extract::payload::<RecoverRequest>(body)?;
    managed.with_address(&app.engine, request.advertise.as_deref(), &[], |own| managed.cluster.recover(&request, own))
}

async fn token(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    let managed = authorize(&app, caller)?;
    let addresses: Vec<IpAddr> = vtep::candidates(&*managed.kernel)?.iter().map(|found| found.local).collect();
    let request = extract::payload(body)?;
    let token = managed.cluster.token(&request, &addresses)?;
    Ok(response::json(StatusCode::CREATED, &token))
}

async fn tokens(State(app): State<App>, caller: Extension<Caller>) -> ApiResult {
    let managed = authorize(&app, caller)?;
    let tokens = managed.cluster.tokens()?;
    Ok(response::json(StatusCode::OK, &tokens))
}

async fn revoke_token(State(app): State<App>, caller: Extension<Caller>, path: Reference) -> ApiResult {
    let id = extract::reference(path)?;
    let managed = authorize(&app, caller)?;
    let revoked = managed.cluster.revoke_token(&id)?;
    Ok(response::json(StatusCode::OK, &revoked))
}

async fn backup(State(app): State<App>, caller: Extension<Caller>) -> ApiResult {
    let managed = authorize(&app, caller)?;
    let backup = managed.cluster.backup()?;
    Ok(response::json(StatusCode::OK, &backup))
}
