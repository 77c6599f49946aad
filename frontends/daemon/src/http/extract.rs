//! Reads the parts of a request, and turns their faults into API errors.

use api::MAX_BODY;
use axum::body::Bytes;
use axum::extract::Path;
use axum::extract::rejection::{BytesRejection, PathRejection};
use axum::http::{StatusCode, Uri};
use serde::de::DeserializeOwned;

use crate::http::body;
use crate::http::response::ApiError;

pub(crate) type Reference = Result<Path<String>, PathRejection>;
pub(crate) type Payload = Result<Bytes, BytesRejection>;

pub(crate) fn reference(path: Reference) -> Result<String, ApiError> {
    path.map(|Path(reference)| reference).map_err(|error| ApiError::new(error.status(), error.body_text()))
}

/// Returns the request body, or an API error if it could not be read or has exceeded its route's `limit` in bytes.
pub(crate) fn bytes(payload: Payload, limit: usize) -> Result<Bytes, ApiError> {
    payload.map_err(|error| match error.status() {
        StatusCode::PAYLOAD_TOO_LARGE => {
            ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, format!("request body exceeds the limit of {limit} bytes"))
        }
        status => ApiError::new(status, error.body_text()),
    })
}

pub(crate) fn payload<T: DeserializeOwned>(payload: Payload) -> Result<T, ApiError> {
    let bytes = bytes(payload, MAX_BODY)?;
    body::parse(&bytes)
}

/// Reads the boolean query parameter `key`, and rejects all others.
pub(crate) fn flag(uri: &Uri, key: &'static str) -> Result<bool, ApiError> {
    let query = body::query(uri.query(), &[key])?;
    body::flag(&query, key)
}
