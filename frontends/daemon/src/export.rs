//! Exports the shared records through the API, because the embedded store is locked while the daemon runs.

use crate::response::ApiError;
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use engine::Engine;

/// Returns the shared records in the format that `trunkline store import` reads.
pub(crate) fn records(engine: &Engine) -> Result<Response, ApiError> {
    let mut lines = Vec::new();
    engine.export(&mut lines)?;
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], Body::from(lines)).into_response())
}
