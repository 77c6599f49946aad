//! Handles the CNI requests that `trunkline-cni` forwards to the daemon.

use std::time::Instant;

use ::cni::Verb;
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{FromRequest, Request, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use engine::Caller;

use crate::app::App;
use crate::http::extract;
use crate::http::response::{ApiError, ApiResult};

/// HTTP status of a response whose body is a CNI error object.
const CNI_ERROR_STATUS: StatusCode = StatusCode::UNPROCESSABLE_ENTITY;

/// Runs one CNI request and returns the output for the plugin to print.
pub(crate) async fn call(State(app): State<App>, caller: Extension<Caller>, request: Request) -> ApiResult {
    // CNI requests refer to namespaces by path, so they require root. Container runtimes run their plugins as root.
    if !caller.is_root() {
        return Err(ApiError::new(StatusCode::FORBIDDEN, "permission denied: CNI requests require root"));
    }

    // The body is read only now, so that other users cannot make the daemon buffer such large requests.
    let body = extract::bytes(Bytes::from_request(request, &app).await, api::MAX_PLUGIN_BODY)?;
    let start = Instant::now();
    let response = ::cni::call(&app.engine, &body);
    record_metrics(&app, &response, start);

    let (status, text) = match response.text {
        Ok(text) => (StatusCode::OK, text),
        Err(text) => (CNI_ERROR_STATUS, text),
    };
    Ok((status, [(header::CONTENT_TYPE, "application/json")], Body::from(text)).into_response())
}

/// Records ADD and DEL in the same metrics as the API's attach and detach requests.
fn record_metrics(app: &App, response: &cni::Response, start: Instant) {
    let histogram = match response.verb {
        Some(Verb::Add) => &app.metrics.attach,
        Some(Verb::Del) => &app.metrics.detach,
        _ => return,
    };

    if response.text.is_ok() {
        histogram.observe(start.elapsed());
    } else {
        app.metrics.failed.inc();
    }
}
