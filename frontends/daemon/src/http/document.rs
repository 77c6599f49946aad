//! Cached JSON responses that clients can poll cheaply with `If-None-Match` (RFC 9110 section 13.1.2).

use std::hash::{DefaultHasher, Hasher};

use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

/// A serialized response and its entity tag. Cloning does not copy the body.
#[derive(Debug, Clone)]
pub(crate) struct Document {
    etag: String,
    body: Bytes,
}

impl Document {
    /// Creates a document from serialized JSON.
    pub(crate) fn new(body: Bytes) -> Self {
        Self { etag: format!("\"{:016x}\"", digest(&body)), body }
    }

    /// Serializes `value`, which cannot fail for the API's types.
    pub(crate) fn json(value: &impl Serialize) -> Self {
        Self::new(serde_json::to_vec(value).unwrap_or_default().into())
    }

    /// Returns the document, or 304 Not Modified if the request's headers show that the client has it.
    pub(crate) fn respond(self, request: &HeaderMap) -> Response {
        if request.get(header::IF_NONE_MATCH).is_some_and(|etag| etag.as_bytes() == self.etag.as_bytes()) {
            return (StatusCode::NOT_MODIFIED, [(header::ETAG, self.etag)]).into_response();
        }
        ([(header::CONTENT_TYPE, "application/json".to_owned()), (header::ETAG, self.etag)], self.body).into_response()
    }
}

/// Returns a hash for detecting changes. It is not cryptographic.
pub(crate) fn digest(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}
